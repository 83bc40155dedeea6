package commands

import (
	"leat/commands/internal/policy"
	"leat/eventstore/spec"
)

// Retry strategies.
const (
	Exponential = "exponential" // baseDelay, doubled at each attempt, up to maxDelay
	Fixed       = "fixed"       // baseDelay each time
)

// What a full queue does.
const (
	Reject           = "reject"           // a full queue refuses publishes
	DeadLetterOldest = "deadLetterOldest" // a full queue dead-letters its oldest messages; not for FIFO queues
	DropOldest       = "dropOldest"       // a full queue drops its oldest messages, or sends them to DeadLetterTo; not for FIFO
)

// Policy says how a channel treats its messages. docs/reference/settings.md describes the fields and their
// defaults.
//
// Fields:
//
//	Lease               time.Duration // lease of a delivery, unless the poll names another one
//	MaxDeliveries       int           // number of failed attempts after which a message becomes a dead letter; 0: never
//	Retry               Retry
//	NonRetryable        []string      // error classes that dead-letter a message without a retry
//	DeadLetterExpired   bool          // whether expired messages become dead letters
//	DedupWindow         time.Duration // deduplication window: how long the channel remembers a dedupId
//	PriorityAgeing      time.Duration // priority ageing: a waiting message gains one priority level per interval; 0s: never
//	MaxPriority         int           // maximum priority in a standard queue; higher ones are capped
//	MessageTTL          time.Duration // message TTL, counted from arrival in the queue; an earlier expiry wins; 0s: never
//	DeleteAfter         time.Duration // the queue or stream is deleted after this time without use; 0s: never
//	DeadLetterTo        string        // channel that gets copies of new dead letters; "": no channel
//	DeadLetterKey       string        // routing key of the copies in deadLetterTo; "": they keep theirs
//	DeadLetterKeep      bool          // whether a dead letter stays in the queue when deadLetterTo has a copy of it
//	DeadLetterRetention time.Duration // how long the queue keeps dead letters; 0s: forever
//	Circuit             Circuit       // circuit breakers of a FIFO queue
//	Audited             bool          // whether non-consuming reads are logged as access.read events; only operators may change this
//	Paused              string        // reason for pausing delivery; "": not paused
//	Retention           Retention     // limits of a stream; the oldest messages that exceed a limit are removed
//	Versioned           bool          // whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off
//	Limit               Limit         // limits on the messages that wait in a queue
//	Producers           []string      // names that may publish to the channel: users, or else names that clients give themselves; none: everybody
//	PublishRate         float64       // rate limit: messages per second that each producer may publish to the channel; 0: no limit
//	DeliveryRate        float64       // rate limit: messages per second that a queue delivers; 0: no limit
//	KeyConcurrency      int           // messages of one routing key that a standard queue has in flight at once; 0: no limit
//	ProcessingTimeout   time.Duration // time after which an attempt fails, however often its lease was extended; 0s: never
//	ExpectedAlerts      []string      // alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire
//	ExpectedWait        time.Duration // how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds
//
// Methods:
//
//	// Patch returns a patch that sets each field of a queue to its value in the policy. It omits ExpectedAlerts and ExpectedWait while they are unset.
//	Patch() (patch Patch)
//
//	// Spec returns the JSON form of the policy, with the fields that a channel of this kind and mode has.
//	Spec(kind, mode string) *spec.Policy
type Policy = policy.Policy

// PolicyPatch sets fields of a Policy. A nil field keeps its current value or default.
//
// Fields:
//
//	Lease               *time.Duration
//	MaxDeliveries       *int
//	Retry               RetryPatch
//	NonRetryable        *[]string
//	DeadLetterExpired   *bool
//	DedupWindow         *time.Duration
//	PriorityAgeing      *time.Duration
//	MaxPriority         *int
//	MessageTTL          *time.Duration
//	DeleteAfter         *time.Duration
//	DeadLetterTo        *string
//	DeadLetterKey       *string
//	DeadLetterKeep      *bool
//	DeadLetterRetention *time.Duration
//	Circuit             CircuitPatch
//	Audited             *bool
//	Paused              *string
//	Retention           RetentionPatch
//	Versioned           *bool
//	Limit               LimitPatch
//	Producers           *[]string
//	PublishRate         *float64
//	DeliveryRate        *float64
//	KeyConcurrency      *int
//	ProcessingTimeout   *time.Duration
//	ExpectedAlerts      *[]string
//	ExpectedWait        *time.Duration
type PolicyPatch = policy.Patch

// Circuit is a group of fields in a Policy.
//
// Fields:
//
//	Enabled     bool          // whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key
//	CoolDown    time.Duration // time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later
//	Threshold   int           // number of dead letters in a row that open the circuit of a routing key
//	SkipExpired bool          // with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later
type Circuit = policy.Circuit

// CircuitPatch is a group of fields in a Patch.
//
// Fields:
//
//	Enabled     *bool
//	CoolDown    *time.Duration
//	Threshold   *int
//	SkipExpired *bool
type CircuitPatch = policy.CircuitPatch

// Limit is a group of fields in a Policy.
//
// Fields:
//
//	Messages int64  // how many messages may wait in a queue; 0: no limit
//	Bytes    int64  // how many bytes of payloads may wait in a queue; 0: no limit
//	Overflow string // what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo
type Limit = policy.Limit

// LimitPatch is a group of fields in a Patch.
//
// Fields:
//
//	Messages *int64
//	Bytes    *int64
//	Overflow *string
type LimitPatch = policy.LimitPatch

// Retention is a group of fields in a Policy.
//
// Fields:
//
//	Age      time.Duration // how long a stream keeps messages; 0s: forever
//	Bytes    int64         // how many bytes of payloads a stream keeps; 0: no limit
//	Messages int64         // how many messages a stream keeps; 0: no limit
type Retention = policy.Retention

// RetentionPatch is a group of fields in a Patch.
//
// Fields:
//
//	Age      *time.Duration
//	Bytes    *int64
//	Messages *int64
type RetentionPatch = policy.RetentionPatch

// Retry is a group of fields in a Policy.
//
// Fields:
//
//	Strategy  string        // retry backoff: exponential doubles the delay after each attempt, fixed keeps it
//	BaseDelay time.Duration // backoff before the first retry
//	MaxDelay  time.Duration // maximum backoff before a retry
//	Jitter    float64       // fraction of the backoff that is random, from 0 to 1
type Retry = policy.Retry

// RetryPatch is a group of fields in a Patch.
//
// Fields:
//
//	Strategy  *string
//	BaseDelay *time.Duration
//	MaxDelay  *time.Duration
//	Jitter    *float64
type RetryPatch = policy.RetryPatch

// PolicyPatchOf converts the JSON form of a patch.
func PolicyPatchOf(p spec.PolicyPatch) PolicyPatch { return policy.PatchOf(p) }
