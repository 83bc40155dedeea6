package api

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// Message is a message to publish. Exactly one of Payload and PayloadBase64 is set.
type Message struct {
	RoutingKey    string          `json:"routingKey,omitempty" maxLength:"255" doc:"at most 255 bytes; FIFO queues keep the order of each key, and links and readers select messages by it"`
	Payload       json.RawMessage `json:"payload,omitempty" doc:"any JSON value, kept byte for byte"`
	PayloadBase64 []byte          `json:"payloadBase64,omitzero" doc:"any bytes, in base64"`
	ContentType   string          `json:"contentType,omitempty" doc:"default application/json for payload, and application/octet-stream for payloadBase64"`
	Headers       json.RawMessage `json:"headers,omitempty" doc:"a JSON object with at most 32 KiB and 32 levels; the broker keeps the names exactly"`
	Priority      int             `json:"priority,omitempty" minimum:"0" maximum:"255" doc:"messages with a higher priority are delivered first; at most 9, or the queue's maxPriority if that is higher; a FIFO queue and a stream accept 0 only"`
	Delay         Duration        `json:"delay,omitempty" doc:"time from now before which the message is not delivered. A stream accepts neither delay, deliverAt, ttl nor expiresAt"`
	DeliverAt     *time.Time      `json:"deliverAt,omitempty" doc:"time before which the message is not delivered; instead of delay"`
	TTL           Duration        `json:"ttl,omitempty" doc:"time from now after which the message expires; default 0s: never"`
	ExpiresAt     *time.Time      `json:"expiresAt,omitempty" doc:"time at which the message expires; instead of ttl"`
	DedupID       string          `json:"dedupId,omitempty" doc:"idempotency key: a repeated publish is deduplicated; the channel remembers the id for its dedupWindow, and unless it begins with leat: also for the causes of the message, and in a versioned stream for its key"`

	ExpectedVersion *int64 `json:"expectedVersion,omitempty" minimum:"0" doc:"versioned streams: the version that the routing key must have before this message, 0 for a new key; otherwise the response is version_conflict"`
	ExpectedBasis   string `json:"expectedBasis,omitempty" doc:"with expectedVersion: the basis of the load that returned that version. The response is also version_conflict if an erasure or a restore has changed the key's history since, or if the basis is of another stream or log"`

	CausedBy []domain.MessageID `json:"causedBy,omitempty" maxItems:"100" doc:"ids of earlier messages that caused this one. The user needs the right read or consume on their channels"`
}

// PreferNoWait is the Prefer header of a publish that does not wait for open transactions.
const PreferNoWait = "wait=0"

// PublishRequest is the body of a publish.
type PublishRequest struct {
	Messages []Message `json:"messages" nullable:"false" maxItems:"10000" doc:"may be empty only with expectedVersions, which the request then just checks"`

	ExpectedVersions map[string]int64 `json:"expectedVersions,omitempty" doc:"versioned streams: versions that up to 1000 routing keys must have before this request"`
}

// Published is the response for one message of a publish.
type Published struct {
	MessageID       domain.MessageID `json:"messageId,omitempty" doc:"absent if there is an error"`
	OriginMessageID domain.MessageID `json:"originMessageId,omitempty"`
	Offset          *domain.Offset   `json:"offset,omitempty" doc:"offset of the message in a stream; absent in other channels"`
	Duplicate       bool             `json:"duplicate" doc:"true: the dedupId was known, and these are the ids of the first message"`
	DeadLettered    bool             `json:"deadLettered" doc:"true: the message became a dead letter at once, because the circuit of its routing key is not closed"`
	DeadLetteredIn  []string         `json:"deadLetteredIn,omitempty" nullable:"false" doc:"channels of routedTo where the copy became a dead letter at once, because the circuit of its routing key is not closed"`
	RoutedTo        []string         `json:"routedTo" nullable:"false" doc:"channels that got a copy through links"`
	Error           *ProblemItem     `json:"error,omitempty" doc:"with partial=true: why this message was not stored"`
	Version         int64            `json:"version,omitempty" doc:"versioned streams: number of the message among those of its routing key, from 1"`
	PublishedAt     *time.Time       `json:"publishedAt,omitempty" doc:"only if the first message has expectedBasis, and this one is no duplicate"`
	Unroutable      bool             `json:"unroutable,omitempty" doc:"only in a transaction with calls: the channel is an exchange, and no link took the message"`
}

// PublishResult is the response to a publish. It has one element for each message, in the same order.
type PublishResult struct {
	Messages []Published     `json:"messages" nullable:"false"`
	Position domain.Position `json:"position" doc:"position of the log; a query with this minPosition sees the messages"`
}

// StoredMessage is a message in a queue or in the log.
type StoredMessage struct {
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	Channel         string           `json:"channel"`
	RoutingKey      string           `json:"routingKey"`
	Content
	PayloadSize int             `json:"payloadSize,omitempty" doc:"bytes of the payload, if payloadBase64 has only its beginning, or the response has none of it"`
	Excerpt     string          `json:"excerpt,omitempty" doc:"only from POST /v1/find: a part of the payload, or of the dedupId or headers if the text was found only there"`
	Priority    int             `json:"priority"`
	Offset      *domain.Offset  `json:"offset,omitempty" doc:"offset of the message in a stream"`
	State       string          `json:"state" enum:"ready,delayed,inFlight,dead,acked,discarded,purged,expired,deleted,redriven,routed,unroutable,streamed,trimmed" doc:"ready, delayed, inFlight and dead messages are in a queue, and streamed messages are in a stream. Other states are history; among them trimmed: the stream has removed the message; redriven: the message was recovered into another channel, as a copy, or replaced by a correction; routed and unroutable: the message was published to an exchange, with or without copies"`
	Attempts    int             `json:"attempts" doc:"deliveries that count as attempts"`
	PublishedAt time.Time       `json:"publishedAt"`
	DueAt       *time.Time      `json:"dueAt,omitempty" doc:"delayed, or dead with the reason circuit_open: time before which the message is not delivered"`
	ExpiresAt   *time.Time      `json:"expiresAt,omitempty" doc:"when its TTL ends. A dead letter keeps it only with the reason circuit_open, and expires if it returns later"`
	Delivery    domain.Position `json:"delivery,omitempty" doc:"inFlight: the delivery that the message is part of; with a colon and the messageId after it, this is the receipt"`
	LeaseUntil  *time.Time      `json:"leaseUntil,omitempty" doc:"inFlight: the end of the lease"`
	Owner       string          `json:"owner,omitempty" doc:"inFlight: the consumer that has the message"`
	Reason      string          `json:"reason,omitempty" doc:"dead: why the message became a dead letter"`
	Detail      string          `json:"detail,omitempty" doc:"dead: the reason that its last consumer gave"`
	ErrorClass  string          `json:"errorClass,omitempty" doc:"dead: the error class that its last consumer gave"`
	DiedAt      *time.Time      `json:"diedAt,omitempty" doc:"dead: when the message became a dead letter"`
	DeadKind    string          `json:"deadKind,omitempty" enum:"failed,held,skipped" doc:"dead, in a FIFO queue: failed for a reason of its own, held behind the circuit of its key, or skipped by the key. Absent with asOf, and in a search"`
	Cancelled   bool            `json:"cancelled,omitempty" doc:"purged: true if the message was cancelled, by id or by routing key"`

	CausedBy []domain.MessageID `json:"causedBy,omitempty" nullable:"false" doc:"messages that caused this one, or the origin of this copy"`

	EndedAt *time.Time `json:"endedAt,omitempty" doc:"only from a search with full or ended: when the message ended. If it was a dead letter then, it also has its reason, detail, errorClass and diedAt"`
	EndedBy string     `json:"endedBy,omitempty" doc:"with endedAt: the actor that ended it"`
	History []Event    `json:"history,omitempty" nullable:"false" doc:"only from a search with full: the message's events in order, without what they say about other messages"`

	ForwardedFrom *Forwarding `json:"forwardedFrom,omitempty" doc:"absent with asOf, and in a search: where and why it died, if a queue has forwarded it as a dead letter. The user needs the right read or recover on that queue"`
}

// Forwarding describes the dead letter of which a message is the forwarded copy.
type Forwarding struct {
	Channel    string           `json:"channel" doc:"the queue in which it died"`
	MessageID  domain.MessageID `json:"messageId" doc:"its id in that queue"`
	Reason     string           `json:"reason" doc:"why it became a dead letter"`
	Detail     string           `json:"detail,omitempty" doc:"the reason that its last consumer gave"`
	ErrorClass string           `json:"errorClass,omitempty" doc:"the error class that its last consumer gave"`
	DiedAt     time.Time        `json:"diedAt"`

	Outcome string `json:"outcome,omitempty" csv:"-" enum:"failed,retrying,delayed" doc:"only while the copy is in its queue. failed: this is an error queue for it; retrying: it is in a retry loop, or waits in a delay queue; delayed: a delay queue has passed it on"`
}

// MessagePage is a page of messages.
type MessagePage struct {
	Messages   []StoredMessage `json:"messages" nullable:"false"`
	NextCursor string          `json:"nextCursor,omitempty" doc:"absent on the last page"`
}

// DeadLetterPage is a page of dead letters.
type DeadLetterPage struct {
	DeadLetters []StoredMessage `json:"deadLetters" nullable:"false"`
	NextCursor  string          `json:"nextCursor,omitempty" doc:"absent on the last page"`

	ErrorQueues []string `json:"errorQueues,omitempty" nullable:"false" doc:"only if the list is empty, without asOf: the queues to which this queue has moved its dead letters, and where they still wait; without those that the user may not see"`
}
