package api

import (
	"time"

	"leat/eventstore/domain"
)

// PollRequest asks for messages of a queue.
type PollRequest struct {
	Max         int      `json:"max,omitempty" minimum:"1" maximum:"1000" doc:"maximum number of messages; large payloads make it fewer. Default: 10, and from a FIFO queue only one of each routing key"`
	Wait        Duration `json:"wait,omitempty" doc:"long polling: how long to wait for the first message, at most 60s; default 0s"`
	Lease       Duration `json:"lease,omitempty" doc:"lease of the messages; default: the lease of the queue's policy"`
	RoutingKeys []string `json:"routingKeys,omitzero" nullable:"false" minItems:"1" doc:"only messages with these routing keys; an empty list is refused; default: any key"`
	Consumer    string   `json:"consumer,omitempty" maxLength:"255" doc:"name of the consumer in the log; default: the Leat-Client header, or else the remote host"`
	Ack         []string `json:"ack,omitempty" nullable:"false" maxItems:"10000" doc:"receipts to acknowledge first, such as those of the previous poll; they never wait for a message"`
}

// Delivery is a message that a consumer has until LeaseUntil.
type Delivery struct {
	Receipt         string           `json:"receipt" doc:"names this delivery of the message in ack, nack, extend and release"`
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	Channel         string           `json:"channel"`
	PublishedTo     string           `json:"publishedTo,omitempty" doc:"of a copy: the channel to which the message was published first"`
	RoutingKey      string           `json:"routingKey"`
	Content
	Priority    int       `json:"priority"`
	Attempt     int       `json:"attempt" doc:"1 for the first delivery"`
	PublishedAt time.Time `json:"publishedAt"`
	LeaseUntil  time.Time `json:"leaseUntil"`

	// Log is the log to which the IDs belong. The broker says it once for all deliveries, and the client fills it in.
	Log domain.LogID `json:"-"`

	CausedBy []domain.MessageID `json:"causedBy,omitempty" nullable:"false" doc:"messages that caused this one, or the origin of this copy"`

	Offset  *domain.Offset `json:"offset,omitempty" doc:"of a message that a replication point has parked: the offset of its original"`
	Version int64          `json:"version,omitempty" doc:"of a message that a replication point has parked: the version of its original, in a versioned stream"`

	Suspect bool `json:"suspect,omitzero" doc:"push consumers: a consumer was lost while it had this message, so send a WorkingFrame before handling it"`
	Alone   bool `json:"alone,omitzero" doc:"push consumers: a consumer was lost while it handled this message. Handle it alone, so that another crash counts only for its cause"`

	MoreAttempts bool `json:"moreAttempts,omitzero" doc:"push consumers: this is a retry, and not the last attempt. Give any other retry a batch of its own, so that it cannot become a dead letter because of another message"`
	ProbeFailed  bool `json:"probeFailed,omitzero" doc:"this is the probe of a circuit, and the previous probe of its key has failed. Give it a batch of its own, so that one poison message cannot keep the circuits of other keys open"`
}

// PollResult is the response to a poll.
type PollResult struct {
	Deliveries []Delivery    `json:"deliveries" nullable:"false"`
	Acked      *SettleResult `json:"acked,omitempty" doc:"the result for the receipts in ack, if there were any"`
}

// SettleRequest is the body of an ack.
type SettleRequest struct {
	Receipts []string `json:"receipts" nullable:"false" minItems:"1" maxItems:"10000"`
}

// ReleaseRequest gives messages back without counting the attempt.
type ReleaseRequest struct {
	Receipts []string `json:"receipts" nullable:"false" minItems:"1" maxItems:"10000"`
	Delay    Duration `json:"delay,omitempty" doc:"snoozes the messages, which are not delivered for this time; default 0s"`
}

// NackRequest says that messages were not processed.
type NackRequest struct {
	Receipts   []string  `json:"receipts" nullable:"false" minItems:"1" maxItems:"10000"`
	Action     string    `json:"action,omitempty" enum:"retry,deadLetter,discard" doc:"default retry"`
	Delay      *Duration `json:"delay,omitempty" doc:"retry: delay, instead of the queue's backoff"`
	Reason     string    `json:"reason,omitempty" doc:"human-readable reason; the log keeps 1,024 bytes of it, and says if it was cut"`
	ErrorClass string    `json:"errorClass,omitempty" doc:"machine-readable reason; a class in the queue's nonRetryable list dead-letters the messages at once"`
	Stack      string    `json:"stack,omitempty" doc:"stack trace and chain of causes; the log keeps 8 KiB of it"`
}

// ExtendRequest extends leases.
type ExtendRequest struct {
	Receipts []string `json:"receipts" nullable:"false" minItems:"1" maxItems:"10000"`
	Lease    Duration `json:"lease,omitempty" doc:"time from now until the leases end; default: the lease of the queue's policy"`
}

// SettleResult is the response to an ack, nack, extend or release. Each receipt that is not in Failed was settled or
// extended, by this request or an earlier one.
type SettleResult struct {
	Settled        int             `json:"settled" doc:"receipts that this request has settled or extended"`
	AlreadySettled int             `json:"alreadySettled" doc:"receipts that were settled in the same way before"`
	Failed         []FailedReceipt `json:"failed" nullable:"false"`
	LeaseUntil     *time.Time      `json:"leaseUntil,omitempty" doc:"extend: the new end of the leases; the earliest, if the processing timeout shortens some"`
	Position       domain.Position `json:"position" doc:"position of the log; a query with this minPosition sees the change"`
}

// FailedReceipt is a receipt that changed nothing, with the reason.
type FailedReceipt struct {
	Receipt string      `json:"receipt"`
	Code    domain.Code `json:"code" enum:"lease_lost,already_settled,receipt_unknown"`
	Detail  string      `json:"detail"`
}

// MessagePatch changes a waiting message. Missing fields keep their values.
type MessagePatch struct {
	Delay     *Duration  `json:"delay,omitempty" doc:"time from now before which the message is not delivered; 0s: deliver it now"`
	DeliverAt *time.Time `json:"deliverAt,omitempty" doc:"time before which the message is not delivered"`
	Priority  *int       `json:"priority,omitempty" minimum:"0" maximum:"255" doc:"messages with a higher priority are delivered first; at most 9, or the queue's maxPriority if that is higher; a FIFO queue accepts 0 only"`
}

// WaitingMessage says when a message is delivered.
type WaitingMessage struct {
	MessageID domain.MessageID `json:"messageId"`
	DueAt     time.Time        `json:"dueAt" doc:"the message is not delivered before"`
	Priority  int              `json:"priority"`
}

// PurgeRequest is the optional body of a purge.
type PurgeRequest struct {
	ToID   domain.MessageID `json:"toId,omitempty" minimum:"0" doc:"only messages up to this id, such as the toId of a dry run; default: all"`
	DryRun bool             `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// PurgeResult is the response to a purge.
type PurgeResult struct {
	Purged   int64  `json:"purged" doc:"number of messages that were removed, including those that circuits held"`
	Held     int64  `json:"held,omitempty" doc:"only in a dry run: those of them that circuits hold"`
	InFlight int64  `json:"inFlight,omitempty" doc:"number of messages that were left, because consumers have them"`
	Warning  string `json:"warning,omitempty" doc:"present if messages were left in flight"`

	ToID  domain.MessageID `json:"toId,omitempty" doc:"only in a dry run: as toId, it keeps the command from taking later messages"`
	Event domain.Position  `json:"event,omitempty" doc:"position of the last message.purged event of the command; absent if it has removed nothing"`
}

// CancelRequest names the routing key whose waiting messages are cancelled.
type CancelRequest struct {
	RoutingKey string           `json:"routingKey" doc:"must not be empty"`
	ToID       domain.MessageID `json:"toId,omitempty" minimum:"0" doc:"only messages up to this id, such as the toId of a dry run; default: all"`
	DryRun     bool             `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// CancelResult is the response to a CancelRequest.
type CancelResult struct {
	Cancelled int64  `json:"cancelled" doc:"number of messages that were removed, including those that a circuit held; 0 if none was waiting"`
	Held      int64  `json:"held,omitempty" doc:"only in a dry run: those of them that circuits hold"`
	InFlight  int64  `json:"inFlight,omitempty" doc:"number of the key's messages that were left, because consumers have them; not counted by a transaction that also publishes to the queue"`
	Warning   string `json:"warning,omitempty" doc:"present if inFlight is"`

	ToID  domain.MessageID `json:"toId,omitempty" doc:"only in a dry run: as toId, it keeps the command from taking later messages"`
	Event domain.Position  `json:"event,omitempty" doc:"position of the last message.purged event of the command; absent if it has removed nothing"`
}

// RelieveRequest names a consumer whose messages are to go to other consumers.
type RelieveRequest struct {
	Consumer string `json:"consumer" doc:"name of the consumer, as the list of consumers has it"`
	Address  string `json:"address,omitempty" doc:"only the connection with this client address; default: all connections, and what the consumer has polled"`
}

// RelieveResult is the response to releasing the messages of a consumer, or to disconnecting it.
type RelieveResult struct {
	Connections int `json:"connections" doc:"number of connections that the consumer had"`
	Released    int `json:"released" doc:"number of messages that were released"`
}
