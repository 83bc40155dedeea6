// Code generated from eventstore/spec/policy.go by TestGeneratedPolicy. DO NOT EDIT.

package queries

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Channel is a declared channel with its policy.
type Channel struct {
	ID   domain.ChannelID
	Name string
	Kind string // queue, stream or exchange
	Mode string // of a queue: standard or fifo
	Type string // of an exchange: direct, fanout, topic or headers

	Lease               time.Duration // lease of a delivery, unless the poll names another one
	MaxDeliveries       int           // number of failed attempts after which a message becomes a dead letter; 0: never
	RetryStrategy       string        // retry backoff: exponential doubles the delay after each attempt, fixed keeps it
	BaseDelay           time.Duration // backoff before the first retry; given alone, it raises a lower maxDelay
	MaxDelay            time.Duration // maximum backoff before a retry
	Jitter              float64       // fraction of the backoff that is random, from 0 to 1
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
	Circuit             bool          // whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key
	CircuitCoolDown     time.Duration // time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later
	CircuitThreshold    int           // number of dead letters in a row that open the circuit of a routing key
	CircuitSkipExpired  bool          // with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later
	Audited             bool          // whether non-consuming reads are logged as access.read events; only operators may change this
	Paused              string        // reason for pausing delivery; "": not paused
	RetentionAge        time.Duration // how long a stream keeps messages; 0s: forever
	RetentionBytes      int64         // how many bytes of payloads a stream keeps; 0: no limit
	RetentionMessages   int64         // how many messages a stream keeps; 0: no limit
	Versioned           bool          // whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off
	LimitMessages       int64         // how many messages may wait in a queue; 0: no limit
	LimitBytes          int64         // how many bytes of payloads may wait in a queue; 0: no limit
	Overflow            string        // what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo
	Producers           []string      // names that may publish to the channel: users, or else names that clients give themselves; none: everybody
	PublishRate         float64       // rate limit: messages per second that each producer may publish to the channel; 0: no limit
	DeliveryRate        float64       // rate limit: messages per second that a queue delivers; 0: no limit
	KeyConcurrency      int           // messages of one routing key that a standard queue has in flight at once; 0: no limit
	ProcessingTimeout   time.Duration // time after which an attempt fails, however often its lease was extended; 0s: never
	ExpectedAlerts      []string      // alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire
	ExpectedWait        time.Duration // how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds

	DeclaredAt time.Time
	Epoch      domain.Position
	AMQP       json.RawMessage // how an AMQP client declared the channel; nil: none did
}

// policyColumns selects the policy from the row c of leat.channels; d is its dead-letter channel.
const policyColumns = `c.lease,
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
       coalesce(d.name, ''),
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

// channelScanTargets returns the scan targets for channelColumnsSQL.
func (p *Channel) channelScanTargets() []any {
	return []any{
		&p.ID, &p.Name, &p.Kind, &p.Mode, &p.Type,
		&p.Lease,
		&p.MaxDeliveries,
		&p.RetryStrategy,
		&p.BaseDelay,
		&p.MaxDelay,
		&p.Jitter,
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
		&p.Circuit,
		&p.CircuitCoolDown,
		&p.CircuitThreshold,
		&p.CircuitSkipExpired,
		&p.Audited,
		&p.Paused,
		&p.RetentionAge,
		&p.RetentionBytes,
		&p.RetentionMessages,
		&p.Versioned,
		&p.LimitMessages,
		&p.LimitBytes,
		&p.Overflow,
		&p.Producers,
		&p.PublishRate,
		&p.DeliveryRate,
		&p.KeyConcurrency,
		&p.ProcessingTimeout,
		&p.ExpectedAlerts,
		&p.ExpectedWait,
		&p.DeclaredAt, &p.Epoch, &p.AMQP,
	}
}

// Policy returns the JSON form of the policy, with the fields that the channel's kind and mode have.
func (p *Channel) Policy() *spec.Policy {
	kind, mode := p.Kind, p.Mode
	s := &spec.Policy{}
	s.DedupWindow = spec.Duration(p.DedupWindow)
	if kind == "queue" || kind == "stream" {
		s.DeleteAfter = new(spec.Duration(p.DeleteAfter))
	}
	s.Audited = p.Audited
	if kind == "stream" {
		s.Retention = new(spec.Retention{Age: spec.Duration(p.RetentionAge), Bytes: p.RetentionBytes, Messages: p.RetentionMessages})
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
	s.Retry = spec.Retry{Strategy: p.RetryStrategy, BaseDelay: spec.Duration(p.BaseDelay), MaxDelay: spec.Duration(p.MaxDelay), Jitter: p.Jitter}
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
		s.Circuit = new(spec.Circuit{Enabled: p.Circuit, CoolDown: spec.Duration(p.CircuitCoolDown), Threshold: p.CircuitThreshold, SkipExpired: p.CircuitSkipExpired})
	}
	s.Paused = p.Paused
	s.Limit = spec.Limit{Messages: p.LimitMessages, Bytes: p.LimitBytes, Overflow: p.Overflow}
	s.DeliveryRate = p.DeliveryRate
	if mode == "standard" {
		s.KeyConcurrency = new(p.KeyConcurrency)
	}
	s.ProcessingTimeout = spec.Duration(p.ProcessingTimeout)
	return s
}
