package api

import (
	"fmt"
	"time"

	"leat/eventstore/domain"
)

// The types of frames. Each frame of a WebSocket is one JSON object in a text message. Its
// member "type" has one of these values.
const (
	FrameSubscribed = "subscribed" // first frame of a subscription
	FrameMessages   = "messages"
	FrameCommitted  = "committed"
	FrameAssigned   = "assigned"
	FrameErased     = "erased"
	FrameConsuming  = "consuming" // first frame of a push consumer
	FrameDeliveries = "deliveries"
	FrameSettled    = "settled"
	FrameHeartbeat  = "heartbeat" // from the broker or from the client
	FrameError      = "error"
	FrameRevoked    = "revoked"

	FrameAck     = "ack" // from a subscriber, or from a push consumer
	FrameCommit  = "commit"
	FrameNack    = "nack"
	FrameExtend  = "extend"
	FrameRelease = "release"

	FrameWorking  = "working"  // from a push consumer
	FrameFlow     = "flow"     // from a push consumer
	FrameHandover = "handover" // from a member of a group

	FrameAutoCommit   = "autoCommit"   // from a subscriber with a point
	FrameAcceptErased = "acceptErased" // from a subscriber with a point
	FrameAcceptTry    = "acceptTry"    // from a subscriber with a point
)

// MaxClientFrame is the greatest size of a client's frame in bytes. It is the same as for an HTTP
// request, because the reason of a nack may be a long stack trace.
const MaxClientFrame = 1 << 20

// SubscribedFrame says where a subscription began.
type SubscribedFrame struct {
	Type    string          `json:"type" enum:"subscribed"`
	Stream  string          `json:"stream"`
	Epoch   domain.Position `json:"epoch"`
	Next    domain.Offset   `json:"next" doc:"offset of the first message that may come"`
	First   domain.Offset   `json:"first" doc:"first offset that the stream keeps"`
	End     domain.Offset   `json:"end" doc:"offset that the next published message will get"`
	Point   string          `json:"point,omitempty"`
	Member  string          `json:"member,omitempty" doc:"name of the subscriber, if it reads with a point"`
	Resumed bool            `json:"resumed" doc:"true: the subscription continues from a point that existed before"`
	Leases  []domain.Lease  `json:"leases,omitzero" doc:"partitions of this member of a group; perhaps none at first"`

	PartitionCount int `json:"partitionCount,omitempty" doc:"number of partitions of the whole group; when it changes, keys move to other partitions"`

	Generation domain.Position `json:"generation,omitempty" doc:"generation of the point; commits and failure reports over HTTP repeat it, so that they cannot undo a reset"`
	Reader     domain.Reader   `json:"reader,omitzero" doc:"identifies the reader of a point without a group; commits and failure reports over HTTP repeat it, and so does the next connection"`
	Filtered   bool            `json:"filtered,omitempty" doc:"true: the point has a filter or holds keys, so offsets may be missing"`
	HoldKeys   bool            `json:"holdKeys,omitempty" doc:"true: the point holds the keys of parked messages. At a held message, delivery waits until the earlier ones are committed, so do not put off a commit until more messages come"`
	Paused     string          `json:"paused,omitempty" doc:"why the point delivers no messages now"`
	Causes     bool            `json:"causes,omitzero" doc:"true: the broker accepts causedBy in a publish"`
	AutoCommit bool            `json:"autoCommit,omitzero" doc:"true: on a WebSocket, the broker accepts an AutoCommitFrame"`
	Erasures   bool            `json:"erasures,omitzero" doc:"true: on a WebSocket, the broker accepts an AcceptErasedFrame"`
	Tries      bool            `json:"tries,omitzero" doc:"true: on a WebSocket, the broker accepts an AcceptTryFrame"`
	Log        domain.LogID    `json:"log,omitempty" doc:"ID of the log that the offsets and message IDs belong to"`
}

// SubscribedFrameOf makes the first frame of a subscription.
func SubscribedFrameOf(at domain.Subscribed) SubscribedFrame {
	return SubscribedFrame{
		Type: FrameSubscribed, Stream: at.Stream, Epoch: at.Next.Epoch, Next: at.Next.Offset, First: at.First, End: at.End,
		Point: at.Point, Member: at.Member, Resumed: at.Resumed, Leases: at.Leases, Reader: at.Reader,
		Generation: at.Generation, Filtered: at.Filtered, Paused: at.Paused, Causes: true, AutoCommit: at.AutoCommit != nil,
		PartitionCount: at.PartitionCount, Erasures: at.AcceptErased != nil, HoldKeys: at.HoldKeys, Tries: at.AcceptTry != nil,
	}
}

// MessagesFrame carries messages of a stream.
type MessagesFrame struct {
	Type     string          `json:"type" enum:"messages"`
	Messages []StreamMessage `json:"messages" nullable:"false"`
	Next     domain.Offset   `json:"next" doc:"offset after these messages, and after messages that did not match. When the messages are processed, next-1 may be committed, in a group once for each lease"`
}

// HeartbeatFrame shows that the connection works. The heartbeat of a client has only a type.
type HeartbeatFrame struct {
	Type string         `json:"type" enum:"heartbeat"`
	Next *domain.Offset `json:"next,omitempty" doc:"streams: offset after all messages that were sent or did not match"`
	End  *domain.Offset `json:"end,omitempty" doc:"streams: offset that the next published message will get"`

	Paused string `json:"paused,omitempty" doc:"streams: why the point delivers no messages now; a heartbeat follows each change at once. Queues: why the queue is paused; release the messages that no handler has begun"`

	WindowFull bool `json:"windowFull,omitzero" doc:"streams: true the first time that unacknowledged messages reach windowBytes; from then on, acknowledge each message when it is processed"`

	Trying bool `json:"trying,omitzero" doc:"streams: true before the message at which the point has stopped. Acknowledge it as soon as it is processed, which resumes the point, or report its failure"`
}

// CommittedFrame confirms that a commit is durable. Commits in quick succession share one frame, with the offset of the
// last.
type CommittedFrame struct {
	Type   string        `json:"type" enum:"committed"`
	Lease  domain.Lease  `json:"lease,omitzero" doc:"lease of the commit"`
	Offset domain.Offset `json:"offset" doc:"offset of the commit; this message and all earlier ones of the same lease are committed"`
}

// AutoCommitFrame makes the acks of a connection count as commits. The broker stores them about once a second, and at once when
// the subscription ends or somebody waits for the point. It confirms only a CommitFrame.
type AutoCommitFrame struct {
	Type string `json:"type" enum:"autoCommit"`
}

// AcceptErasedFrame asks for ErasedFrames. Without it, the broker closes the connection with point_moved if an unacknowledged
// message is erased and the point has been paused, so that the client discards its whole buffer.
type AcceptErasedFrame struct {
	Type string `json:"type" enum:"acceptErased"`
}

// AcceptTryFrame says that the subscriber reports its failures, with a reportId. If the point has stopped at a message of a partition
// that is new to the subscriber, it gets that message once. A failure report then leaves the point stopped, and gets point_moved.
type AcceptTryFrame struct {
	Type string `json:"type" enum:"acceptTry"`
	Had  []int  `json:"had,omitempty" nullable:"false" doc:"the partitions of which the subscriber has received messages on earlier connections; without a group, the partition is 0"`
}

// ErasedFrame has the present form of unacknowledged messages that are erased. It comes before the heartbeat that ends a pause.
type ErasedFrame struct {
	Type     string          `json:"type" enum:"erased"`
	Messages []StreamMessage `json:"messages" nullable:"false" doc:"each replaces the buffered message with its offset, which keeps its lease and its place"`
}

// AssignedFrame says that the partitions of a member of a group have changed.
type AssignedFrame struct {
	Type   string         `json:"type" enum:"assigned"`
	Leases []domain.Lease `json:"leases" nullable:"false" doc:"all partitions that the member has now; other members get the messages of all other partitions"`
}

// AssignedFrameOf makes the frame for a member that now holds the given leases.
func AssignedFrameOf(held []domain.Lease) AssignedFrame {
	return AssignedFrame{Type: FrameAssigned, Leases: append([]domain.Lease{}, held...)}
}

// ConsumingFrame confirms that a push consumer has started, and reports its settings.
type ConsumingFrame struct {
	Type     string       `json:"type" enum:"consuming"`
	Queue    string       `json:"queue"`
	Mode     string       `json:"mode" enum:"standard,fifo"`
	Prefetch int          `json:"prefetch" doc:"how many deliveries may be outstanding"`
	Lease    Duration     `json:"lease"`
	Consumer string       `json:"consumer"`
	Log      domain.LogID `json:"log,omitempty" doc:"ID of the log that the receipts and message IDs belong to"`
	Working  bool         `json:"working,omitzero" doc:"true: the broker accepts WorkingFrames"`
	Flow     bool         `json:"flow,omitzero" doc:"true: the broker accepts FlowFrames"`
	Snooze   bool         `json:"snooze,omitzero" doc:"true: the broker accepts a delay in a release"`
	Stacks   bool         `json:"stacks,omitzero" doc:"true: the broker accepts a stack in a nack"`
	Causes   bool         `json:"causes,omitzero" doc:"true: the broker accepts causedBy in a publish"`
}

// DeliveriesFrame carries deliveries of a queue.
type DeliveriesFrame struct {
	Type       string     `json:"type" enum:"deliveries"`
	Deliveries []Delivery `json:"deliveries" nullable:"false"`
}

// SettledFrame is the response to an ack, nack, extend or release.
type SettledFrame struct {
	Type           string          `json:"type" enum:"settled"`
	ID             int64           `json:"id" doc:"id of the frame that this frame responds to"`
	Settled        int             `json:"settled" doc:"receipts that this request has settled or extended"`
	AlreadySettled int             `json:"alreadySettled" doc:"receipts that were settled in the same way before"`
	Failed         []FailedReceipt `json:"failed" nullable:"false"`
	LeaseUntil     *time.Time      `json:"leaseUntil,omitempty" doc:"extend: the new end of the leases"`
	Position       domain.Position `json:"position" doc:"position of the log; a query with this minPosition sees the change"`
}

// ErrorFrame reports a problem with the connection, or with one frame, identified by its offset or id. If it has a
// close code, the broker closes the connection next.
type ErrorFrame struct {
	Type    string         `json:"type" enum:"error"`
	Problem *Problem       `json:"problem"`
	Offset  *domain.Offset `json:"offset,omitempty" doc:"offset of the ack or commit that was refused"`
	Lease   domain.Lease   `json:"lease,omitzero" doc:"lease of the ack or commit that was refused"`
	ID      *int64         `json:"id,omitempty" doc:"id of the settlement that was refused"`
	Close   CloseCode      `json:"close,omitempty" doc:"code with which the broker closes the connection next; absent if the connection stays open"`
}

// AckFrame is sent by a stream subscriber to free space in its flow-control window.
type AckFrame struct {
	Type   string        `json:"type" enum:"ack"`
	Lease  domain.Lease  `json:"lease,omitzero" doc:"lease of the message, in a group"`
	Offset domain.Offset `json:"offset" doc:"offset of a message; this message and all that were delivered before it by the same lease are processed"`
}

// CommitFrame comes from a subscriber. It is an ack that also moves the replication point.
type CommitFrame struct {
	Type   string          `json:"type" enum:"commit"`
	Lease  domain.Lease    `json:"lease,omitzero" doc:"lease of the message, in a group; the commit is refused if another member has the partition now"`
	Offset domain.Offset   `json:"offset" doc:"offset of a message, or next-1; this message and all that were delivered before it by the same lease are processed"`
	Epoch  domain.Position `json:"epoch,omitempty" doc:"epoch of the offset; the commit is refused if the stream has another epoch now"`
}

// HandoverFrame is sent by a group member that subscribed with handover=true, once its handlers have finished with a
// revoked partition. Only then does the next member get the partition.
type HandoverFrame struct {
	Type   string         `json:"type" enum:"handover"`
	Lease  domain.Lease   `json:"lease" doc:"a lease that the last AssignedFrame no longer had"`
	Offset *domain.Offset `json:"offset,omitempty" doc:"offset to commit first"`
}

// WorkingFrame is sent by a push consumer before it calls a handler, and gets no response. If the connection breaks,
// or a lease runs out, the broker counts a failed attempt only for messages that were being handled.
type WorkingFrame struct {
	Type     string   `json:"type" enum:"working"`
	Started  []string `json:"started,omitempty" nullable:"false" doc:"receipts of messages that a handler has from now on"`
	Finished []string `json:"finished,omitempty" nullable:"false" doc:"receipts of messages whose handler has returned; a settlement says the same"`
}

// FlowFrame is sent by a push consumer to pause deliveries while it has no free handler, and to resume them. It gets no
// response. Sending one also opts the consumer in to receiving RevokedFrames.
type FlowFrame struct {
	Type   string `json:"type" enum:"flow"`
	Paused bool   `json:"paused" doc:"true: the broker delivers no more messages, apart from those on their way; false: it resumes"`
}

// RevokedFrame says that a consumer has lost messages: they have reached the processing timeout, or an operator has taken them.
type RevokedFrame struct {
	Type     string   `json:"type" enum:"revoked"`
	Receipts []string `json:"receipts" nullable:"false" doc:"cancel their handlers, and do not start any"`
}

// SettleFrame comes from a push consumer, and is an ack or a release.
type SettleFrame struct {
	Type     string   `json:"type" enum:"ack,release"`
	ID       int64    `json:"id,omitempty" doc:"any number; the response repeats it"`
	Receipts []string `json:"receipts" nullable:"false" minItems:"1"`
	Delay    Duration `json:"delay,omitempty" doc:"release: snoozes the messages, which are not delivered for this time"`
}

// NackFrame comes from a push consumer, and says that messages were not processed.
type NackFrame struct {
	Type       string    `json:"type" enum:"nack"`
	ID         int64     `json:"id,omitempty" doc:"any number; the response repeats it"`
	Receipts   []string  `json:"receipts" nullable:"false" minItems:"1"`
	Action     string    `json:"action,omitempty" enum:"retry,deadLetter,discard" doc:"default retry"`
	Delay      *Duration `json:"delay,omitempty" doc:"retry: delay, instead of the queue's backoff"`
	Reason     string    `json:"reason,omitempty" doc:"human-readable reason; the log keeps 1,024 bytes of it, and says if it was cut"`
	ErrorClass string    `json:"errorClass,omitempty" doc:"machine-readable reason; a class in the queue's nonRetryable list dead-letters the messages at once"`
	Stack      string    `json:"stack,omitempty" doc:"stack trace and chain of causes; the log keeps 8 KiB of it"`
}

// ExtendFrame comes from a push consumer, and extends leases.
type ExtendFrame struct {
	Type     string   `json:"type" enum:"extend"`
	ID       int64    `json:"id,omitempty" doc:"any number; the response repeats it"`
	Receipts []string `json:"receipts" nullable:"false" minItems:"1"`
	Lease    Duration `json:"lease,omitempty" doc:"time from now until the leases end; default: the lease of the consumer"`
}

// AppendMessagesFrame appends a MessagesFrame. All subscribers share the JSON of the messages.
// For a member of a group, leases has the lease of each message; otherwise it is nil.
func AppendMessagesFrame(b []byte, messages []*domain.StreamMessage, leases []domain.Lease, next domain.Offset) []byte {
	b = append(b, `{"type":"messages","messages":[`...)
	for i, m := range messages {
		if i > 0 {
			b = append(b, ',')
		}
		if leases != nil {
			b = appendWithLease(b, leases[i], m.Encoded(EncodeStreamMessage))
		} else {
			b = append(b, m.Encoded(EncodeStreamMessage)...)
		}
	}
	return fmt.Appendf(b, `],"next":%d}`, next)
}
