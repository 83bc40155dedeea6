package api

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// DeadLettersFilter selects the dead letters that match all of its fields.
type DeadLettersFilter struct {
	RoutingKey *string          `json:"routingKey,omitempty" maxLength:"255" doc:"a purge refuses an empty key"`
	WithoutKey bool             `json:"withoutKey,omitempty" doc:"instead of routingKey: dead letters that have no routing key"`
	Reason     *string          `json:"reason,omitempty" enum:"rejected,non_retryable,retries_exhausted,expired,circuit_open,queue_full"`
	Detail     *string          `json:"detail,omitempty" maxLength:"1024" doc:"reason that the last consumer gave, or the detail of a group; \"\": it gave none"`
	ErrorClass *string          `json:"errorClass,omitempty" maxLength:"1024" doc:"error class that the last consumer gave; \"\": it gave none"`
	DiedAfter  *time.Time       `json:"diedAfter,omitempty" doc:"messages dead-lettered at this time or later"`
	DiedBefore *time.Time       `json:"diedBefore,omitempty" doc:"messages dead-lettered before this time; those dead-lettered while the request runs are never included"`
	FromID     domain.MessageID `json:"fromId,omitempty" doc:"dead letters with this message id or a greater one"`
	ToID       domain.MessageID `json:"toId,omitempty" doc:"dead letters with this message id or a smaller one"`
}

// DeadLetterGroups counts dead letters by queue and reason.
type DeadLetterGroups struct {
	Groups   []DeadLetterGroup `json:"groups" nullable:"false" doc:"the largest group first"`
	Messages int64             `json:"messages" doc:"number of all dead letters that were counted, also of those in groups beyond the limit"`
	Complete bool              `json:"complete" doc:"false: there are so many dead letters that only some of them were counted"`

	NextCursor string `json:"nextCursor,omitempty" doc:"cursor of the next page; absent on the last. Each page counts again, so a group whose size has changed may be skipped or repeated"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, which includes the groups beyond the limit"`

	ErrorQueues []ErrorQueue `json:"errorQueues,omitempty" nullable:"false" doc:"the error queues in which failures wait, which the groups do not count; with channel, that queue and those that have its failures. Other filters do not apply. Absent with like"`
}

// ErrorQueue is a queue in which messages wait that other queues have moved there after a failure.
type ErrorQueue struct {
	Queue    string `json:"queue"`
	Messages int64  `json:"messages" doc:"all its ready and delayed messages"`
	Fix      string `json:"fix,omitempty" doc:"a command of leat that returns the messages that consumers have failed, with the placeholder QUEUE if their queues were deleted; absent if they have only expired or overflowed, or if the user may not see the deleted queue"`

	NotForwarded int64 `json:"notForwarded,omitempty" doc:"those of messages that no queue has forwarded, such as ordinary publishes"`
}

// DeadLetterGroup is the dead letters of a queue that died for the same reason.
type DeadLetterGroup struct {
	Channel       string           `json:"channel"`
	Reason        string           `json:"reason" enum:"rejected,non_retryable,retries_exhausted,expired,circuit_open,queue_full"`
	ErrorClass    string           `json:"errorClass,omitempty" doc:"error class that the last consumer gave"`
	Detail        string           `json:"detail,omitempty" doc:"reason that the last consumer gave; if the reasons differ in IDs, email addresses or quoted values, each of these is a *"`
	RoutingKey    *string          `json:"routingKey,omitempty" doc:"only with by=routingKey"`
	Messages      int64            `json:"messages"`
	FirstAt       time.Time        `json:"firstAt" doc:"when the first of them was dead-lettered"`
	LastAt        time.Time        `json:"lastAt" doc:"when the last of them was dead-lettered"`
	LastMessageID domain.MessageID `json:"lastMessageId" doc:"the newest of the messages"`
	PartOf        string           `json:"partOf,omitempty" doc:"only with by=cause: the detail of the group that was divided, which selects all of its causes"`
}

// RecoverRequest recovers dead letters. Exactly one of IDs, Filter and All is set.
type RecoverRequest struct {
	IDs    []domain.MessageID `json:"ids,omitempty" nullable:"false" minItems:"1" maxItems:"1000" doc:"dead letters to recover, even if the circuit of their key is not closed"`
	Filter *DeadLettersFilter `json:"filter,omitempty" doc:"recovers the dead letters that match, except those of keys whose circuit is not closed"`
	All    bool               `json:"all,omitempty" doc:"recovers all dead letters, except those of keys whose circuit is not closed"`
	TTL    Duration           `json:"ttl,omitempty" doc:"TTL of the recovered messages, replacing their original one; default 0s: the queue's messageTtl, if any"`
	To     *string            `json:"to,omitempty" doc:"channel where the dead letters become new messages; default: their own queue, where they keep their ids"`

	Overtake bool `json:"overtake,omitempty" doc:"with ids: let a message pass earlier dead letters of its FIFO key, which its circuit may deliver after it; otherwise that fails with would_overtake"`

	CloseCircuits bool `json:"closeCircuits,omitempty" doc:"close the circuits that block selected dead letters, which returns all failed and held messages of their keys to the queue, in order. With to, the selected ones go there first, and a circuit stays open if one of them stays"`
	RenewTTL      bool `json:"renewTtl,omitempty" doc:"with closeCircuits: held messages get the queue's messageTtl, if any, instead of the TTL that they have kept"`
	LetExpire     bool `json:"letExpire,omitempty" doc:"with closeCircuits: close a circuit even if the newest message of its key expires while an older one is delivered"`
	DryRun        bool `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing. The counts assume that each message finds a route and room, and may overtake"`

	OpenedBefore *time.Time `json:"openedBefore,omitempty" doc:"with closeCircuits: close only circuits that were opened before this time, such as the countedAt of a dry run"`
}

// DeadLettersPreview is what only a dry run says about the selected dead letters.
type DeadLettersPreview struct {
	Selected     int64      `json:"selected"`
	Circuits     int64      `json:"circuits" doc:"circuits that block some of them"`
	Skipped      int64      `json:"skipped" doc:"those that a FIFO key has gone on without, and that the command would take"`
	Overtaking   int64      `json:"overtaking,omitempty" doc:"in a recovery by ids: circuits whose earlier dead letters the messages would pass, which needs overtake"`
	NextExpiryAt *time.Time `json:"nextExpiryAt,omitempty" doc:"when the TTL of the next message ends that those circuits hold"`
	CountedAt    time.Time  `json:"countedAt" doc:"as filter.diedBefore and openedBefore, it keeps the command from taking later dead letters and circuits"`
}

// RecoverResult is the response to a recovery.
type RecoverResult struct {
	Recovered   int64           `json:"recovered"`
	CircuitOpen int64           `json:"circuitOpen" doc:"with filter or all: dead letters that stay because the circuit of their key is not closed"`
	Remaining   int64           `json:"remaining" doc:"with filter or all: selected dead letters that stay, including circuitOpen, queueFull and kept"`
	Failed      []FailedMessage `json:"failed" nullable:"false" doc:"with ids: messages that stay as they were, and why"`
	Position    domain.Position `json:"position" doc:"position of the log; a query with this minPosition sees the change"`

	Warning string `json:"warning,omitempty" doc:"with overtake: present if a recovered message overtakes earlier dead letters of its key, which its circuit may still deliver"`

	ErrorQueues []string `json:"errorQueues,omitempty" nullable:"false" doc:"only if nothing was recovered: the queues to which this queue has moved its dead letters, and where they still wait; without those that the user may not see"`

	QueueFull int64 `json:"queueFull,omitempty" doc:"with filter or all: dead letters that stay because a queue that evicts has no room for them"`
	Kept      int64 `json:"kept,omitempty" doc:"with to, and filter or all: dead letters that stay because they would reach a queue that has forwarded them, and has kept them too"`

	Closed    int64 `json:"closed,omitempty" doc:"with closeCircuits: circuits that were closed"`
	ByClosing int64 `json:"byClosing,omitempty" doc:"those of recovered that these circuits have returned to the queue, whether or not they were selected"`
	Expired   int64 `json:"expired,omitempty" doc:"messages of these circuits that have expired instead, because their TTL had ended"`

	WouldExpire int64 `json:"wouldExpire,omitempty" doc:"with closeCircuits: circuits that stay open, because their key would end on an older message; they need renewTtl or letExpire"`

	Preview *DeadLettersPreview `json:"preview,omitempty" doc:"only in a dry run"`
}

// CorrectRequest replaces a dead letter with a corrected message. Omitted fields keep the dead letter's values.
type CorrectRequest struct {
	Payload       json.RawMessage `json:"payload,omitempty" doc:"any JSON value, kept byte for byte"`
	PayloadBase64 []byte          `json:"payloadBase64,omitzero" doc:"any bytes, in base64; instead of payload"`
	ContentType   string          `json:"contentType,omitempty" doc:"default: that of the dead letter; application/octet-stream if that is JSON and the new payload is not"`
	Headers       json.RawMessage `json:"headers,omitempty" doc:"a JSON object that replaces all headers"`
	RoutingKey    *string         `json:"routingKey,omitempty" maxLength:"255"`
	To            *string         `json:"to,omitempty" doc:"channel that gets the correction, and copies it along its links; default: the dead letter's queue, without its links"`
	TTL           Duration        `json:"ttl,omitempty" doc:"TTL of the correction; default 0s: the channel's messageTtl, if any"`
}

// CorrectResult is the response to a correction.
type CorrectResult struct {
	MessageID    domain.MessageID `json:"messageId" doc:"the new message"`
	Channel      string           `json:"channel"`
	CircuitOpen  bool             `json:"circuitOpen" doc:"true: the correction has passed the circuit of its routing key, which still holds back the key's other messages"`
	DeadLettered bool             `json:"deadLettered" doc:"true: the correction or a copy is held as a dead letter behind a circuit: after earlier messages of its key, or in another key or queue"`
	Position     domain.Position  `json:"position" doc:"position of the log; a query with this minPosition sees the change"`
}

// PurgeDeadLettersRequest removes dead letters. Exactly one of IDs, Filter and All is set.
type PurgeDeadLettersRequest struct {
	IDs    []domain.MessageID `json:"ids,omitempty" nullable:"false" minItems:"1" maxItems:"1000"`
	Filter *DeadLettersFilter `json:"filter,omitempty"`
	All    bool               `json:"all,omitempty"`
	DryRun bool               `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// PurgeDeadLettersResult is the response to a purge of dead letters.
type PurgeDeadLettersResult struct {
	Purged    int64           `json:"purged"`
	Remaining int64           `json:"remaining" doc:"with filter or all: selected dead letters that stay"`
	Failed    []FailedMessage `json:"failed" nullable:"false" doc:"with ids: messages that stay as they were, and why"`
	Position  domain.Position `json:"position" doc:"position of the log; a query with this minPosition sees the change"`
	Event     domain.Position `json:"event,omitempty" doc:"position of the last message.purged event of the command; absent if it has removed nothing"`

	Preview *DeadLettersPreview `json:"preview,omitempty" doc:"only in a dry run"`
}

// FailedMessage is a message that the request did not change, with the reason.
type FailedMessage struct {
	ID     domain.MessageID `json:"id"`
	Code   domain.Code      `json:"code" enum:"message_not_dead,message_not_found,unroutable,busy,queue_full,dead_letter_kept,would_expire"`
	Detail string           `json:"detail"`
}
