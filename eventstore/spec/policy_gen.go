// Code generated from eventstore/spec/policy.go by TestGeneratedPolicy. DO NOT EDIT.

package spec

// Policy says how a channel treats its messages.
type Policy struct {
	*QueuePolicy
	DedupWindow    Duration   `json:"dedupWindow" doc:"deduplication window: how long the channel remembers a dedupId, whatever its cause or key"`
	DeleteAfter    *Duration  `json:"deleteAfter,omitempty" doc:"the queue or stream is deleted after this time without use; 0s: never"`
	Audited        bool       `json:"audited" doc:"whether non-consuming reads are logged as access.read events; only operators may change this"`
	Retention      *Retention `json:"retention,omitempty" doc:"limits of a stream; the oldest messages that exceed a limit are removed"`
	Versioned      *bool      `json:"versioned,omitempty" doc:"whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off"`
	Producers      []string   `json:"producers" nullable:"false" doc:"names that may publish to the channel: users, or else names that clients give themselves; none: everybody"`
	PublishRate    float64    `json:"publishRate" doc:"rate limit: messages per second that each producer may publish to the channel; 0: no limit"`
	ExpectedAlerts []string   `json:"expectedAlerts,omitempty" nullable:"false" doc:"alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire"`
	ExpectedWait   Duration   `json:"expectedWait,omitempty" doc:"how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds"`
}

// QueuePolicy has the fields that only queues have.
type QueuePolicy struct {
	Lease               Duration `json:"lease" required:"false" doc:"lease of a delivery, unless the poll names another one"`
	MaxDeliveries       int      `json:"maxDeliveries" required:"false" doc:"number of failed attempts after which a message becomes a dead letter; 0: never"`
	Retry               Retry    `json:"retry" required:"false"`
	NonRetryable        []string `json:"nonRetryable" required:"false" nullable:"false" doc:"error classes that dead-letter a message without a retry"`
	DeadLetterExpired   bool     `json:"deadLetterExpired" required:"false" doc:"whether expired messages become dead letters"`
	PriorityAgeing      Duration `json:"priorityAgeing" required:"false" doc:"priority ageing: a waiting message gains one priority level per interval; 0s: never"`
	MaxPriority         int      `json:"maxPriority" required:"false" doc:"maximum priority in a standard queue; higher ones are capped"`
	MessageTTL          Duration `json:"messageTtl" required:"false" doc:"message TTL, counted from arrival in the queue; an earlier expiry wins; 0s: never"`
	DeadLetterTo        string   `json:"deadLetterTo" required:"false" doc:"channel that gets copies of new dead letters; \"\": no channel"`
	DeadLetterKey       string   `json:"deadLetterKey" required:"false" doc:"routing key of the copies in deadLetterTo; \"\": they keep theirs"`
	DeadLetterKeep      bool     `json:"deadLetterKeep" required:"false" doc:"whether a dead letter stays in the queue when deadLetterTo has a copy of it"`
	DeadLetterRetention Duration `json:"deadLetterRetention" required:"false" doc:"how long the queue keeps dead letters; 0s: forever"`
	Circuit             *Circuit `json:"circuit,omitempty" doc:"circuit breakers of a FIFO queue"`
	Paused              string   `json:"paused" required:"false" doc:"reason for pausing delivery; \"\": not paused"`
	Limit               Limit    `json:"limit" required:"false" doc:"limits on the messages that wait in a queue"`
	DeliveryRate        float64  `json:"deliveryRate" required:"false" doc:"rate limit: messages per second that a queue delivers; 0: no limit"`
	KeyConcurrency      *int     `json:"keyConcurrency,omitempty" doc:"messages of one routing key that a standard queue has in flight at once; 0: no limit"`
	ProcessingTimeout   Duration `json:"processingTimeout" required:"false" doc:"time after which an attempt fails, however often its lease was extended; 0s: never"`
}

// Retry is the group retry of a Policy.
type Retry struct {
	Strategy  string   `json:"strategy" enum:"exponential,fixed" doc:"retry backoff: exponential doubles the delay after each attempt, fixed keeps it"`
	BaseDelay Duration `json:"baseDelay" doc:"backoff before the first retry; given alone, it raises a lower maxDelay"`
	MaxDelay  Duration `json:"maxDelay" doc:"maximum backoff before a retry"`
	Jitter    float64  `json:"jitter" doc:"fraction of the backoff that is random, from 0 to 1"`
}

// Circuit is the group circuit of a Policy.
type Circuit struct {
	Enabled     bool     `json:"enabled" doc:"whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key"`
	CoolDown    Duration `json:"coolDown" doc:"time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later"`
	Threshold   int      `json:"threshold" doc:"number of dead letters in a row that open the circuit of a routing key"`
	SkipExpired bool     `json:"skipExpired" required:"false" doc:"with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later"`
}

// Retention is the group retention of a Policy.
type Retention struct {
	Age      Duration `json:"age" doc:"how long a stream keeps messages; 0s: forever"`
	Bytes    int64    `json:"bytes" doc:"how many bytes of payloads a stream keeps; 0: no limit"`
	Messages int64    `json:"messages" doc:"how many messages a stream keeps; 0: no limit"`
}

// Limit is the group limit of a Policy.
type Limit struct {
	Messages int64  `json:"messages" doc:"how many messages may wait in a queue; 0: no limit"`
	Bytes    int64  `json:"bytes" doc:"how many bytes of payloads may wait in a queue; 0: no limit"`
	Overflow string `json:"overflow" enum:"reject,deadLetterOldest,dropOldest" doc:"what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo"`
}

// Patch returns a patch that points to each field that the policy has. It omits expectedAlerts and expectedWait while they are unset.
func (p *Policy) Patch() (patch PolicyPatch) {
	patch.DedupWindow = &p.DedupWindow
	patch.DeleteAfter = p.DeleteAfter
	patch.Audited = &p.Audited
	if p.Retention != nil {
		patch.Retention.Age = &p.Retention.Age
		patch.Retention.Bytes = &p.Retention.Bytes
		patch.Retention.Messages = &p.Retention.Messages
	}
	patch.Versioned = p.Versioned
	patch.Producers = &p.Producers
	patch.PublishRate = &p.PublishRate
	if len(p.ExpectedAlerts) != 0 {
		patch.ExpectedAlerts = &p.ExpectedAlerts
	}
	if p.ExpectedWait != 0 {
		patch.ExpectedWait = &p.ExpectedWait
	}
	if p.QueuePolicy == nil {
		return patch
	}
	patch.Lease = &p.Lease
	patch.MaxDeliveries = &p.MaxDeliveries
	patch.Retry.Strategy = &p.Retry.Strategy
	patch.Retry.BaseDelay = &p.Retry.BaseDelay
	patch.Retry.MaxDelay = &p.Retry.MaxDelay
	patch.Retry.Jitter = &p.Retry.Jitter
	patch.NonRetryable = &p.NonRetryable
	patch.DeadLetterExpired = &p.DeadLetterExpired
	patch.PriorityAgeing = &p.PriorityAgeing
	patch.MaxPriority = &p.MaxPriority
	patch.MessageTTL = &p.MessageTTL
	patch.DeadLetterTo = &p.DeadLetterTo
	patch.DeadLetterKey = &p.DeadLetterKey
	patch.DeadLetterKeep = &p.DeadLetterKeep
	patch.DeadLetterRetention = &p.DeadLetterRetention
	if p.Circuit != nil {
		patch.Circuit.Enabled = &p.Circuit.Enabled
		patch.Circuit.CoolDown = &p.Circuit.CoolDown
		patch.Circuit.Threshold = &p.Circuit.Threshold
		patch.Circuit.SkipExpired = &p.Circuit.SkipExpired
	}
	patch.Paused = &p.Paused
	patch.Limit.Messages = &p.Limit.Messages
	patch.Limit.Bytes = &p.Limit.Bytes
	patch.Limit.Overflow = &p.Limit.Overflow
	patch.DeliveryRate = &p.DeliveryRate
	patch.KeyConcurrency = p.KeyConcurrency
	patch.ProcessingTimeout = &p.ProcessingTimeout
	return patch
}
