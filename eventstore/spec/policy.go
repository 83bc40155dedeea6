package spec

// PolicyPatch sets some fields of a channel's policy. A nil field keeps its current value or default.
//
// This struct is the only definition of the policy's fields. Validation, flags, the console's forms and the
// other policy structs derive from it; PolicyField describes the tags. After a change, run
// go test ./eventstore/spec -update.
//
// A field with the tag omit:"unset" is left out of responses and of Policy.Patch while it has its zero value. A program that
// sends a policy back then neither resets the field nor fails on a broker that lacks it.
type PolicyPatch struct {
	Lease             *Duration  `json:"lease,omitempty" topic:"Delivery" range:"100ms,24h" doc:"lease of a delivery, unless the poll names another one; default 30s"`
	MaxDeliveries     *int       `json:"maxDeliveries,omitempty" topic:"Failures" minimum:"0" maximum:"1000000" doc:"number of failed attempts after which a message becomes a dead letter; default 20; 0: never"`
	Retry             RetryPatch `json:"retry,omitzero" topic:"Failures"`
	NonRetryable      *[]string  `json:"nonRetryable,omitempty" topic:"Failures" rule:"classes" nullable:"false" doc:"error classes that dead-letter a message without a retry"`
	DeadLetterExpired *bool      `json:"deadLetterExpired,omitempty" topic:"Dead letters" doc:"whether expired messages become dead letters; default false"`
	DedupWindow       *Duration  `json:"dedupWindow,omitempty" topic:"Publishing" for:"queue,stream,exchange" doc:"deduplication window: how long the channel remembers a dedupId, whatever its cause or key; default 10m"`
	PriorityAgeing    *Duration  `json:"priorityAgeing,omitempty" topic:"Delivery" doc:"priority ageing: a waiting message gains one priority level per interval; default 0s: never"`
	MaxPriority       *int       `json:"maxPriority,omitempty" topic:"Delivery" minimum:"0" maximum:"255" doc:"maximum priority in a standard queue; higher ones are capped; default 9"`
	MessageTTL        *Duration  `json:"messageTtl,omitempty" topic:"Delivery" doc:"message TTL, counted from arrival in the queue; an earlier expiry wins; default 0s: never"`
	DeleteAfter       *Duration  `json:"deleteAfter,omitempty" topic:"Retention" for:"queue,stream" doc:"the queue or stream is deleted after this time without use; default 0s: never"`

	DeadLetterTo        *string      `json:"deadLetterTo,omitempty" topic:"Dead letters" rule:"channel" doc:"channel that gets copies of new dead letters; default \"\": no channel"`
	DeadLetterKey       *string      `json:"deadLetterKey,omitempty" topic:"Dead letters" rule:"key" maxLength:"255" doc:"routing key of the copies in deadLetterTo; default \"\": they keep theirs"`
	DeadLetterKeep      *bool        `json:"deadLetterKeep,omitempty" topic:"Dead letters" doc:"whether a dead letter stays in the queue when deadLetterTo has a copy of it; default true"`
	DeadLetterRetention *Duration    `json:"deadLetterRetention,omitempty" topic:"Dead letters" doc:"how long the queue keeps dead letters; default 0s: forever"`
	Circuit             CircuitPatch `json:"circuit,omitzero" topic:"Circuits" for:"fifo" doc:"circuit breakers of a FIFO queue"`

	Audited *bool   `json:"audited,omitempty" topic:"Publishing" for:"queue,stream,exchange" doc:"whether non-consuming reads are logged as access.read events; only operators may change this; default false"`
	Paused  *string `json:"paused,omitempty" maxLength:"255" doc:"reason for pausing delivery; default \"\": not paused"`

	Retention RetentionPatch `json:"retention,omitzero" topic:"Retention" for:"stream" doc:"limits of a stream; the oldest messages that exceed a limit are removed"`
	Versioned *bool          `json:"versioned,omitempty" topic:"Publishing" for:"stream" doc:"whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off; default false"`

	Limit          LimitPatch `json:"limit,omitzero" topic:"Limits" doc:"limits on the messages that wait in a queue"`
	Producers      *[]string  `json:"producers,omitempty" topic:"Publishing" for:"queue,stream,exchange" rule:"producers" nullable:"false" doc:"names that may publish to the channel: users, or else names that clients give themselves; default none: everybody"`
	PublishRate    *float64   `json:"publishRate,omitempty" topic:"Publishing" for:"queue,stream,exchange" minimum:"0" maximum:"1000000" doc:"rate limit: messages per second that each producer may publish to the channel; default 0: no limit"`
	DeliveryRate   *float64   `json:"deliveryRate,omitempty" topic:"Delivery" minimum:"0" maximum:"1000000" doc:"rate limit: messages per second that a queue delivers; default 0: no limit"`
	KeyConcurrency *int       `json:"keyConcurrency,omitempty" topic:"Delivery" for:"standard" minimum:"0" maximum:"10000" doc:"messages of one routing key that a standard queue has in flight at once; default 0: no limit"`

	ProcessingTimeout *Duration `json:"processingTimeout,omitempty" topic:"Failures" rule:"timeout" doc:"time after which an attempt fails, however often its lease was extended; default 0s: never"`

	ExpectedAlerts *[]string `json:"expectedAlerts,omitempty" topic:"Alerts" for:"queue,stream,exchange" omit:"unset" nullable:"false" keywords:"LeatNoConsumers,LeatMessagesWait,LeatMessagesStayInFlight,LeatAttemptsFail,LeatMessagesExpire,LeatQueueAlmostFull,LeatNoReaders,LeatStreamLag,LeatReaderLostMessages,LeatPointStopped,LeatDeadLetters,LeatCircuitOpen,LeatMessagesKeepFailing,LeatMessagesDropped,LeatUnroutable,LeatScheduleExpired,LeatFailuresForwarded,LeatScheduleBlocked" doc:"alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire"`
	ExpectedWait   *Duration `json:"expectedWait,omitempty" topic:"Alerts" for:"queue,stream" omit:"unset" doc:"how long messages may wait, with or without a consumer, before an alert fires; default 0s: the usual thresholds"`
}

// LimitPatch sets some limits of a queue.
type LimitPatch struct {
	Messages *int64  `json:"messages,omitempty" minimum:"0" doc:"how many messages may wait in a queue; default 0: no limit"`
	Bytes    *int64  `json:"bytes,omitempty" minimum:"0" doc:"how many bytes of payloads may wait in a queue; default 0: no limit"`
	Overflow *string `json:"overflow,omitempty" column:"overflow" flag:"limit-overflow" enum:"reject,deadLetterOldest,dropOldest" doc:"what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo; default reject"`
}

// RetentionPatch sets some of a stream's retention limits.
type RetentionPatch struct {
	Age      *Duration `json:"age,omitempty" doc:"how long a stream keeps messages; default 0s: forever"`
	Bytes    *int64    `json:"bytes,omitempty" minimum:"0" doc:"how many bytes of payloads a stream keeps; default 0: no limit"`
	Messages *int64    `json:"messages,omitempty" minimum:"0" doc:"how many messages a stream keeps; default 0: no limit"`
}

// CircuitPatch sets some settings of circuits.
type CircuitPatch struct {
	Enabled   *bool     `json:"enabled,omitempty" column:"circuit" doc:"whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key; default true"`
	CoolDown  *Duration `json:"coolDown,omitempty" doc:"time after which an open circuit is half-open, and delivers one message as a probe; default 5m; 0s: never. A new value holds for circuits that open later"`
	Threshold *int      `json:"threshold,omitempty" minimum:"1" maximum:"1000" doc:"number of dead letters in a row that open the circuit of a routing key; default 1"`

	SkipExpired *bool `json:"skipExpired,omitempty" required:"false" doc:"with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later; default false"`
}

// RetryPatch sets some settings of retries.
type RetryPatch struct {
	Strategy  *string   `json:"strategy,omitempty" enum:"exponential,fixed" doc:"retry backoff: exponential doubles the delay after each attempt, fixed keeps it; default exponential"`
	BaseDelay *Duration `json:"baseDelay,omitempty" column:"base_delay" doc:"backoff before the first retry; given alone, it raises a lower maxDelay; default 1s"`
	MaxDelay  *Duration `json:"maxDelay,omitempty" column:"max_delay" doc:"maximum backoff before a retry; default 1h"`
	Jitter    *float64  `json:"jitter,omitempty" column:"jitter" minimum:"0" maximum:"1" doc:"fraction of the backoff that is random, from 0 to 1; default 0.2"`
}
