package commands

import (
	"go.opentelemetry.io/otel/trace"

	"leat/commands/internal/backlog"
	"leat/commands/internal/check"
	"leat/commands/internal/deadletter"
	"leat/commands/internal/deliver"
	"leat/commands/internal/erase"
	"leat/commands/internal/publish"
	"leat/commands/internal/relay"
	"leat/commands/internal/republish"
	"leat/commands/internal/telemetry"
	"leat/commands/internal/usage"
)

// Publishing.
//
//nolint:revive // documented at their definitions
type (
	DurableAppend  = publish.DurableAppend
	DurableState   = publish.DurableState
	DurableSpec    = publish.DurableSpec
	Message        = publish.Message
	PublishRequest = publish.PublishRequest
	Published      = publish.Published
	PublishResult  = publish.PublishResult
)

// Constants of publishing.
const (
	JSON = publish.JSON
)

// Delivery and settlement.
//
//nolint:revive // documented at their definitions
type (
	ConsumeRequest = deliver.ConsumeRequest
	Consumer       = deliver.Consumer
	ExtendRequest  = deliver.ExtendRequest
	NackRequest    = deliver.NackRequest
	PollRequest    = deliver.PollRequest
	Delivery       = deliver.Delivery
	SettleRequest  = deliver.SettleRequest
	SettleResult   = deliver.SettleResult
	FailedReceipt  = deliver.FailedReceipt
)

// Constants of delivery and settlement.
const (
	RetryAction      = deliver.RetryAction
	DeadLetterAction = deliver.DeadLetterAction
	DiscardAction    = deliver.DiscardAction
)

// Dead letters and circuits.
//
//nolint:revive // documented at their definitions
type (
	CircuitRequest    = deadletter.CircuitRequest
	CircuitResult     = deadletter.CircuitResult
	DeadLetters       = deadletter.DeadLetters
	DeadLettersFilter = deadletter.DeadLettersFilter
	DeadLettersResult = deadletter.DeadLettersResult
	FailedMessage     = deadletter.FailedMessage
	RecoverRequest    = deadletter.RecoverRequest
)

// Waiting messages.
//
//nolint:revive // documented at their definitions
type (
	Sweeper        = backlog.Sweeper
	MessagePatch   = backlog.MessagePatch
	WaitingMessage = backlog.WaitingMessage
)

// Republishing.
//
//nolint:revive // documented at their definitions
type (
	RepublishRequest = republish.RepublishRequest
	ResumeRequest    = republish.ResumeRequest
)

// Erasure.
//
//nolint:revive // documented at their definitions
type (
	EraseRequest = erase.EraseRequest
	Erasure      = erase.Erasure
	Remains      = erase.Remains
	Remnant      = erase.Remnant
)

// Channel lookups.
//
//nolint:revive // documented at their definitions
type (
	Declared = usage.Declared
)

// Relays.
//
//nolint:revive // documented at their definitions
type (
	Relayer = relay.Relayer
)

// Tracing.
//
//nolint:revive // documented at their definitions
type (
	Traces   = telemetry.Traces
	Received = telemetry.Received
)

// MaxMessageIDs is how many ids a recovery, purge or erasure may have.
const MaxMessageIDs = check.MaxMessageIDs

// NewTraces makes a Traces.
func NewTraces(tracer trace.Tracer) *Traces { return telemetry.NewTraces(tracer) }
