package commands

import (
	"leat/commands/internal/access"
	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/configure"
	"leat/commands/internal/deliver"
	"leat/commands/internal/policy"
	"leat/commands/internal/publish"
	"leat/commands/internal/telemetry"
)

// The types of internal packages that callers of Broker name. Their comments are at their definitions.
//
//nolint:revive // documented at their definitions
type (
	Secret = access.Secret

	AlterChannel   = catalog.AlterChannel
	Change         = catalog.Change
	Changed        = catalog.Changed
	Channel        = catalog.Channel
	ChannelSpec    = catalog.ChannelSpec
	Declarations   = catalog.Declarations
	DeclareChannel = catalog.DeclareChannel
	DeclareLink    = catalog.DeclareLink
	DeleteChannel  = catalog.DeleteChannel
	Link           = catalog.Link
	LinkPatch      = catalog.LinkPatch
	MirrorSpec     = catalog.MirrorSpec
	MirrorTarget   = catalog.MirrorTarget
	Precondition   = catalog.Precondition
	RelaySpec      = catalog.RelaySpec
	RequireVHost   = catalog.RequireVHost
	ScheduleSpec   = catalog.ScheduleSpec
	TokenSpec      = catalog.TokenSpec
	UserPatch      = catalog.UserPatch
	UserSpec       = catalog.UserSpec

	ConfigureRequest = configure.Request

	ConsumeRequest = deliver.ConsumeRequest
	Consumer       = deliver.Consumer
	Delivery       = deliver.Delivery
	ExtendRequest  = deliver.ExtendRequest
	FailedReceipt  = deliver.FailedReceipt
	NackRequest    = deliver.NackRequest
	PollRequest    = deliver.PollRequest
	PollResult     = deliver.PollResult
	RelieveRequest = deliver.RelieveRequest
	RelieveResult  = deliver.RelieveResult
	Revocation     = deliver.Revocation
	SettleRequest  = deliver.SettleRequest
	SettleResult   = deliver.SettleResult

	Circuit        = policy.Circuit
	CircuitPatch   = policy.CircuitPatch
	Limit          = policy.Limit
	LimitPatch     = policy.LimitPatch
	Policy         = policy.Policy
	PolicyPatch    = policy.Patch
	Retention      = policy.Retention
	RetentionPatch = policy.RetentionPatch
	Retry          = policy.Retry
	RetryPatch     = policy.RetryPatch

	DurableAppend  = publish.DurableAppend
	DurableSpec    = publish.DurableSpec
	DurableState   = publish.DurableState
	Message        = publish.Message
	PublishRequest = publish.PublishRequest
	PublishResult  = publish.PublishResult
	Published      = publish.Published

	Received = telemetry.Received
	Traces   = telemetry.Traces
)

// The constants of internal packages that callers name.
const (
	MirrorVariable = catalog.MirrorVariable

	MaxMessageIDs = check.MaxMessageIDs

	DeadLetterAction = deliver.DeadLetterAction
	DiscardAction    = deliver.DiscardAction
	RetryAction      = deliver.RetryAction

	JSON = publish.JSON
)
