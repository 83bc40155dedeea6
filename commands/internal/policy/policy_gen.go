// Code generated from eventstore/spec/policy.go by TestGeneratedPolicy. DO NOT EDIT.

package policy

import (
	"time"

	"leat/eventstore/spec"
)

// Policy says how a channel treats its messages.
type Policy struct {
	Lease               time.Duration // lease of a delivery, unless the poll names another one
	MaxDeliveries       int           // number of failed attempts after which a message becomes a dead letter; 0: never
	Retry               Retry
	NonRetryable        []string      // error classes that dead-letter a message without a retry
	DeadLetterExpired   bool          // whether expired messages become dead letters
	DedupWindow         time.Duration // deduplication window: how long the channel remembers a dedupId, whatever its cause or key
	PriorityAgeing      time.Duration // priority ageing: a waiting message gains one priority level per interval; 0s: never
	MaxPriority         int           // maximum priority in a standard queue; higher ones are capped
	MessageTTL          time.Duration // message TTL, counted from arrival in the queue; an earlier expiry wins; 0s: never
	DeleteAfter         time.Duration // the queue or stream is deleted after this time without use; 0s: never
	DeadLetterTo        string        // channel that gets copies of new dead letters; "": no channel
	DeadLetterKey       string        // routing key of the copies in deadLetterTo; "": they keep theirs
	DeadLetterKeep      bool          // whether a dead letter stays in the queue when deadLetterTo has a copy of it
	DeadLetterRetention time.Duration // how long the queue keeps dead letters; 0s: forever
	Circuit             Circuit       // circuit breakers of a FIFO queue
	Audited             bool          // whether non-consuming reads are logged as access.read events; only operators may change this
	Paused              string        // reason for pausing delivery; "": not paused
	Retention           Retention     // limits of a stream; the oldest messages that exceed a limit are removed
	Versioned           bool          // whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off
	Limit               Limit         // limits on the messages that wait in a queue
	Producers           []string      // names that may publish to the channel: users, or else names that clients give themselves; none: everybody
	PublishRate         float64       // rate limit: messages per second that each producer may publish to the channel; 0: no limit
	DeliveryRate        float64       // rate limit: messages per second that a queue delivers; 0: no limit
	KeyConcurrency      int           // messages of one routing key that a standard queue has in flight at once; 0: no limit
	ProcessingTimeout   time.Duration // time after which an attempt fails, however often its lease was extended; 0s: never
	ExpectedAlerts      []string      // alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire
	ExpectedWait        time.Duration // how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds
}

// Patch sets fields of a Policy. A nil field keeps its current value or default.
type Patch struct {
	Lease               *time.Duration
	MaxDeliveries       *int
	Retry               RetryPatch
	NonRetryable        *[]string
	DeadLetterExpired   *bool
	DedupWindow         *time.Duration
	PriorityAgeing      *time.Duration
	MaxPriority         *int
	MessageTTL          *time.Duration
	DeleteAfter         *time.Duration
	DeadLetterTo        *string
	DeadLetterKey       *string
	DeadLetterKeep      *bool
	DeadLetterRetention *time.Duration
	Circuit             CircuitPatch
	Audited             *bool
	Paused              *string
	Retention           RetentionPatch
	Versioned           *bool
	Limit               LimitPatch
	Producers           *[]string
	PublishRate         *float64
	DeliveryRate        *float64
	KeyConcurrency      *int
	ProcessingTimeout   *time.Duration
	ExpectedAlerts      *[]string
	ExpectedWait        *time.Duration
}

// Retry is a group of fields in a Policy.
type Retry struct {
	Strategy  string        // retry backoff: exponential doubles the delay after each attempt, fixed keeps it
	BaseDelay time.Duration // backoff before the first retry; given alone, it raises a lower maxDelay
	MaxDelay  time.Duration // maximum backoff before a retry
	Jitter    float64       // fraction of the backoff that is random, from 0 to 1
}

// RetryPatch is a group of fields in a Patch.
type RetryPatch struct {
	Strategy  *string
	BaseDelay *time.Duration
	MaxDelay  *time.Duration
	Jitter    *float64
}

// Circuit is a group of fields in a Policy.
type Circuit struct {
	Enabled     bool          // whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key
	CoolDown    time.Duration // time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later
	Threshold   int           // number of dead letters in a row that open the circuit of a routing key
	SkipExpired bool          // with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later
}

// CircuitPatch is a group of fields in a Patch.
type CircuitPatch struct {
	Enabled     *bool
	CoolDown    *time.Duration
	Threshold   *int
	SkipExpired *bool
}

// Retention is a group of fields in a Policy.
type Retention struct {
	Age      time.Duration // how long a stream keeps messages; 0s: forever
	Bytes    int64         // how many bytes of payloads a stream keeps; 0: no limit
	Messages int64         // how many messages a stream keeps; 0: no limit
}

// RetentionPatch is a group of fields in a Patch.
type RetentionPatch struct {
	Age      *time.Duration
	Bytes    *int64
	Messages *int64
}

// Limit is a group of fields in a Policy.
type Limit struct {
	Messages int64  // how many messages may wait in a queue; 0: no limit
	Bytes    int64  // how many bytes of payloads may wait in a queue; 0: no limit
	Overflow string // what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo
}

// LimitPatch is a group of fields in a Patch.
type LimitPatch struct {
	Messages *int64
	Bytes    *int64
	Overflow *string
}

// SelectList selects the policy from the row c of leat.channels.
const SelectList = `c.lease,
    c.max_deliveries,
    c.retry_strategy,
    c.base_delay,
    c.max_delay,
    c.jitter,
    c.non_retryable,
    c.dead_letter_expired,
    c.dedup_window,
    c.priority_ageing,
    c.max_priority,
    c.message_ttl,
    c.delete_after,
    coalesce((select t.name from leat.channels t where t.id = c.dead_letter_to), ''),
    coalesce(c.dead_letter_key, ''),
    c.dead_letter_keep,
    c.dead_letter_retention,
    case when c.mode = 'fifo' then c.circuit else '0' end,
    case when c.mode = 'fifo' then c.circuit_cool_down else '0' end,
    case when c.mode = 'fifo' then c.circuit_threshold else '0' end,
    case when c.mode = 'fifo' then c.circuit_skip_expired else '0' end,
    c.audited,
    c.paused,
    c.retention_age,
    c.retention_bytes,
    c.retention_messages,
    c.versioned,
    c.limit_messages,
    c.limit_bytes,
    c.overflow,
    c.producers,
    c.publish_rate,
    c.delivery_rate,
    c.key_concurrency,
    c.processing_timeout,
    nullif(c.expected_alerts, '{}'),
    c.expected_wait`

// Targets returns the scan targets for SelectList.
func Targets(p *Policy) []any {
	return []any{
		&p.Lease,
		&p.MaxDeliveries,
		&p.Retry.Strategy,
		&p.Retry.BaseDelay,
		&p.Retry.MaxDelay,
		&p.Retry.Jitter,
		&p.NonRetryable,
		&p.DeadLetterExpired,
		&p.DedupWindow,
		&p.PriorityAgeing,
		&p.MaxPriority,
		&p.MessageTTL,
		&p.DeleteAfter,
		&p.DeadLetterTo,
		&p.DeadLetterKey,
		&p.DeadLetterKeep,
		&p.DeadLetterRetention,
		&p.Circuit.Enabled,
		&p.Circuit.CoolDown,
		&p.Circuit.Threshold,
		&p.Circuit.SkipExpired,
		&p.Audited,
		&p.Paused,
		&p.Retention.Age,
		&p.Retention.Bytes,
		&p.Retention.Messages,
		&p.Versioned,
		&p.Limit.Messages,
		&p.Limit.Bytes,
		&p.Limit.Overflow,
		&p.Producers,
		&p.PublishRate,
		&p.DeliveryRate,
		&p.KeyConcurrency,
		&p.ProcessingTimeout,
		&p.ExpectedAlerts,
		&p.ExpectedWait,
	}
}

// fieldPointers returns the fields in the order of spec.PolicyFields.
func (p Patch) fieldPointers() []any {
	return []any{
		p.Lease,
		p.MaxDeliveries,
		p.Retry.Strategy,
		p.Retry.BaseDelay,
		p.Retry.MaxDelay,
		p.Retry.Jitter,
		p.NonRetryable,
		p.DeadLetterExpired,
		p.DedupWindow,
		p.PriorityAgeing,
		p.MaxPriority,
		p.MessageTTL,
		p.DeleteAfter,
		p.DeadLetterTo,
		p.DeadLetterKey,
		p.DeadLetterKeep,
		p.DeadLetterRetention,
		p.Circuit.Enabled,
		p.Circuit.CoolDown,
		p.Circuit.Threshold,
		p.Circuit.SkipExpired,
		p.Audited,
		p.Paused,
		p.Retention.Age,
		p.Retention.Bytes,
		p.Retention.Messages,
		p.Versioned,
		p.Limit.Messages,
		p.Limit.Bytes,
		p.Limit.Overflow,
		p.Producers,
		p.PublishRate,
		p.DeliveryRate,
		p.KeyConcurrency,
		p.ProcessingTimeout,
		p.ExpectedAlerts,
		p.ExpectedWait,
	}
}

// PatchOf converts the JSON form of a patch.
func PatchOf(s spec.PolicyPatch) (p Patch) {
	p.Lease = (*time.Duration)(s.Lease)
	p.MaxDeliveries = s.MaxDeliveries
	p.Retry.Strategy = s.Retry.Strategy
	p.Retry.BaseDelay = (*time.Duration)(s.Retry.BaseDelay)
	p.Retry.MaxDelay = (*time.Duration)(s.Retry.MaxDelay)
	p.Retry.Jitter = s.Retry.Jitter
	p.NonRetryable = s.NonRetryable
	p.DeadLetterExpired = s.DeadLetterExpired
	p.DedupWindow = (*time.Duration)(s.DedupWindow)
	p.PriorityAgeing = (*time.Duration)(s.PriorityAgeing)
	p.MaxPriority = s.MaxPriority
	p.MessageTTL = (*time.Duration)(s.MessageTTL)
	p.DeleteAfter = (*time.Duration)(s.DeleteAfter)
	p.DeadLetterTo = s.DeadLetterTo
	p.DeadLetterKey = s.DeadLetterKey
	p.DeadLetterKeep = s.DeadLetterKeep
	p.DeadLetterRetention = (*time.Duration)(s.DeadLetterRetention)
	p.Circuit.Enabled = s.Circuit.Enabled
	p.Circuit.CoolDown = (*time.Duration)(s.Circuit.CoolDown)
	p.Circuit.Threshold = s.Circuit.Threshold
	p.Circuit.SkipExpired = s.Circuit.SkipExpired
	p.Audited = s.Audited
	p.Paused = s.Paused
	p.Retention.Age = (*time.Duration)(s.Retention.Age)
	p.Retention.Bytes = s.Retention.Bytes
	p.Retention.Messages = s.Retention.Messages
	p.Versioned = s.Versioned
	p.Limit.Messages = s.Limit.Messages
	p.Limit.Bytes = s.Limit.Bytes
	p.Limit.Overflow = s.Limit.Overflow
	p.Producers = s.Producers
	p.PublishRate = s.PublishRate
	p.DeliveryRate = s.DeliveryRate
	p.KeyConcurrency = s.KeyConcurrency
	p.ProcessingTimeout = (*time.Duration)(s.ProcessingTimeout)
	p.ExpectedAlerts = s.ExpectedAlerts
	p.ExpectedWait = (*time.Duration)(s.ExpectedWait)
	return p
}

// Patch returns a patch that sets each field of a queue to its value in the policy. It omits ExpectedAlerts and ExpectedWait while they are unset.
func (p Policy) Patch() (patch Patch) {
	patch.Lease = &p.Lease
	patch.MaxDeliveries = &p.MaxDeliveries
	patch.Retry.Strategy = &p.Retry.Strategy
	patch.Retry.BaseDelay = &p.Retry.BaseDelay
	patch.Retry.MaxDelay = &p.Retry.MaxDelay
	patch.Retry.Jitter = &p.Retry.Jitter
	patch.NonRetryable = &p.NonRetryable
	patch.DeadLetterExpired = &p.DeadLetterExpired
	patch.DedupWindow = &p.DedupWindow
	patch.PriorityAgeing = &p.PriorityAgeing
	patch.MaxPriority = &p.MaxPriority
	patch.MessageTTL = &p.MessageTTL
	patch.DeleteAfter = &p.DeleteAfter
	patch.DeadLetterTo = &p.DeadLetterTo
	patch.DeadLetterKey = &p.DeadLetterKey
	patch.DeadLetterKeep = &p.DeadLetterKeep
	patch.DeadLetterRetention = &p.DeadLetterRetention
	if p.Circuit != (Policy{}).Circuit {
		patch.Circuit.Enabled = &p.Circuit.Enabled
		patch.Circuit.CoolDown = &p.Circuit.CoolDown
		patch.Circuit.Threshold = &p.Circuit.Threshold
		patch.Circuit.SkipExpired = &p.Circuit.SkipExpired
	}
	patch.Audited = &p.Audited
	patch.Paused = &p.Paused
	patch.Limit.Messages = &p.Limit.Messages
	patch.Limit.Bytes = &p.Limit.Bytes
	patch.Limit.Overflow = &p.Limit.Overflow
	patch.Producers = &p.Producers
	patch.PublishRate = &p.PublishRate
	patch.DeliveryRate = &p.DeliveryRate
	if p.KeyConcurrency != (Policy{}).KeyConcurrency {
		patch.KeyConcurrency = &p.KeyConcurrency
	}
	patch.ProcessingTimeout = &p.ProcessingTimeout
	if len(p.ExpectedAlerts) != 0 {
		patch.ExpectedAlerts = &p.ExpectedAlerts
	}
	if p.ExpectedWait != 0 {
		patch.ExpectedWait = &p.ExpectedWait
	}
	return patch
}

// Spec returns the JSON form of the policy, with the fields that a channel of this kind and mode has.
func (p Policy) Spec(kind, mode string) *spec.Policy {
	s := &spec.Policy{}
	s.DedupWindow = spec.Duration(p.DedupWindow)
	if kind == "queue" || kind == "stream" {
		s.DeleteAfter = new(spec.Duration(p.DeleteAfter))
	}
	s.Audited = p.Audited
	if kind == "stream" {
		s.Retention = new(spec.Retention{Age: spec.Duration(p.Retention.Age), Bytes: p.Retention.Bytes, Messages: p.Retention.Messages})
	}
	if kind == "stream" {
		s.Versioned = new(p.Versioned)
	}
	s.Producers = append([]string{}, p.Producers...)
	s.PublishRate = p.PublishRate
	s.ExpectedAlerts = append([]string(nil), p.ExpectedAlerts...)
	s.ExpectedWait = spec.Duration(p.ExpectedWait)
	if kind != "queue" {
		return s
	}
	s.QueuePolicy = &spec.QueuePolicy{}
	s.Lease = spec.Duration(p.Lease)
	s.MaxDeliveries = p.MaxDeliveries
	s.Retry = spec.Retry{Strategy: p.Retry.Strategy, BaseDelay: spec.Duration(p.Retry.BaseDelay), MaxDelay: spec.Duration(p.Retry.MaxDelay), Jitter: p.Retry.Jitter}
	s.NonRetryable = append([]string{}, p.NonRetryable...)
	s.DeadLetterExpired = p.DeadLetterExpired
	s.PriorityAgeing = spec.Duration(p.PriorityAgeing)
	s.MaxPriority = p.MaxPriority
	s.MessageTTL = spec.Duration(p.MessageTTL)
	s.DeadLetterTo = p.DeadLetterTo
	s.DeadLetterKey = p.DeadLetterKey
	s.DeadLetterKeep = p.DeadLetterKeep
	s.DeadLetterRetention = spec.Duration(p.DeadLetterRetention)
	if mode == "fifo" {
		s.Circuit = new(spec.Circuit{Enabled: p.Circuit.Enabled, CoolDown: spec.Duration(p.Circuit.CoolDown), Threshold: p.Circuit.Threshold, SkipExpired: p.Circuit.SkipExpired})
	}
	s.Paused = p.Paused
	s.Limit = spec.Limit{Messages: p.Limit.Messages, Bytes: p.Limit.Bytes, Overflow: p.Limit.Overflow}
	s.DeliveryRate = p.DeliveryRate
	if mode == "standard" {
		s.KeyConcurrency = new(p.KeyConcurrency)
	}
	s.ProcessingTimeout = spec.Duration(p.ProcessingTimeout)
	return s
}
