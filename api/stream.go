package api

import (
	"context"
	"time"

	"leat/eventstore/domain"
)

// Streams is the part of package replication that the API uses.
type Streams interface {
	// Subscribe begins a subscription. If the broker refuses the request, the error is an
	// *domain.Error.
	Subscribe(ctx context.Context, request domain.SubscribeRequest) (Subscription, error)
}

// Subscription reads a stream for one consumer. Only one goroutine may call Next at a time. Other
// goroutines may call the other methods meanwhile.
type Subscription interface {
	// Subscribed says where the subscription began.
	Subscribed() domain.Subscribed
	// Next waits for messages, and for room in the window. After the idle timeout it returns an empty batch, which
	// reports how far it has read past non-matching messages. A *domain.Error ends the subscription and says why. While
	// the database is unavailable, Next waits and returns no error.
	Next(ctx context.Context, idle time.Duration) (domain.StreamBatch, error)
	// Ack makes room in the window: the consumer has processed this message, and all that were
	// delivered before it by the same lease. Without a group, the lease is zero.
	Ack(by domain.Lease, offset domain.Offset) error
	// Commit does the same as Ack, and moves the replication point durably.
	Commit(ctx context.Context, by domain.Lease, last domain.StreamPosition) error
	// Close gives up the replication point. It may be called at any time, and several times.
	Close()
}

// StreamPosition is an offset in a stream, with its epoch: the generation of the offsets, which changes after a
// database restore, for example.
type StreamPosition struct {
	Epoch  domain.Position `json:"epoch" doc:"epoch of the stream; it changes when the stream is deleted and declared again, or restored with its database"`
	Offset domain.Offset   `json:"offset"`
}

// StreamMessage is a message of a stream.
type StreamMessage struct {
	Lease           domain.Lease     `json:"lease,omitzero" doc:"groups: the partition as this member has it, such as 3:90211; acks and commits repeat it"`
	Offset          domain.Offset    `json:"offset" doc:"place in the stream, from 0 and without gaps, in the order of the commits"`
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	RoutingKey      string           `json:"routingKey"`
	Content
	PublishedAt time.Time `json:"publishedAt" doc:"for a copy, when the copy was made"`
	Version     int64     `json:"version,omitempty" doc:"versioned streams: number of the message among those of its routing key, from 1"`

	CausedBy []domain.MessageID `json:"causedBy,omitempty" nullable:"false" doc:"messages that caused this one, or the origin of this copy"`
}

// StreamPage is a page of messages of a stream.
type StreamPage struct {
	Log domain.LogID `json:"-"` // the client fills it in from the response's header

	Stream   string          `json:"stream"`
	Epoch    domain.Position `json:"epoch"`
	First    domain.Offset   `json:"first" doc:"first offset that the stream keeps"`
	End      domain.Offset   `json:"end" doc:"offset that the next published message will get"`
	Messages []StreamMessage `json:"messages" nullable:"false"`
	Next     domain.Offset   `json:"next" doc:"the value of from for the next page; equal to end if there are no more messages now"`
}

// Point is a replication point: the named, durable offset of a consumer in a stream.
type Point struct {
	Stream     string           `json:"stream"`
	Point      string           `json:"point"`
	Epoch      domain.Position  `json:"epoch"`
	Next       domain.Offset    `json:"next" doc:"offset where a subscriber resumes; for a group, the lowest one of its partitions"`
	End        domain.Offset    `json:"end" doc:"offset that the stream's next message will get"`
	Lag        int64            `json:"lag" doc:"number of messages from next on that the stream still keeps; for a group, some of them may be committed. With a filter, those among the first 1000 that do not match are left out"`
	LagSeconds Seconds          `json:"lagSeconds" doc:"age of the oldest message that is not committed; 0 if there is none"`
	Paused     string           `json:"paused,omitempty" doc:"why the readers get no messages now; absent while they get them"`
	CreatedAt  time.Time        `json:"createdAt"`
	Partitions []PointPartition `json:"partitions,omitempty" nullable:"false" doc:"partitions of a group"`
	Members    []PointMember    `json:"members" nullable:"false" doc:"consumers that read with the point now"`
	Lost       int64            `json:"lost,omitempty" doc:"number of messages from next on that retention has removed; readers get offset_gone until the point is reset"`

	MaxAttempts int    `json:"maxAttempts,omitempty" doc:"reported failures after which the point gives up on a message"`
	ParkIn      string `json:"parkIn,omitempty" doc:"queue for such messages; absent: the point stops at them"`
	Retry       *Retry `json:"retry,omitempty" doc:"backoff between attempts"`

	HoldKeys bool `json:"holdKeys,omitempty" doc:"while parkIn has a message of a routing key, the point parks that key's later messages too"`
	HeldKeys int  `json:"heldKeys,omitempty" doc:"number of such keys. With 1000, the point stops at the next message that it gives up on"`

	Match      *Match          `json:"match,omitempty" doc:"filter of the point; absent: all messages"`
	Generation domain.Position `json:"generation,omitempty" doc:"changes with each reset or skip, with match, partitions, singleActive and holdKeys, and when a key becomes held"`
	Outcome    string          `json:"outcome,omitempty" enum:"committed,parked,skipped" doc:"only with minOffset: what the point did with that message. It is also skipped if the point was created or reset past it. The read model lacks a message that was parked or skipped"`

	StoppedAt *PoisonMessage `json:"stoppedAt,omitempty" doc:"the message at which the failure policy has stopped the point; paused has its error"`

	SingleActive bool `json:"singleActive,omitempty" doc:"one reader is active, and the others wait. members has only those with a partition"`

	Retrying []domain.PointRetry `json:"retrying,omitempty" nullable:"false" doc:"failed messages that the point is retrying, at most one for each partition; absent while it is paused"`

	Warning string `json:"warning,omitempty" doc:"only after a reset or the creation: it returns to parked or skipped messages, which a projector may not apply"`

	ExpectedWait Duration `json:"expectedWait,omitempty" doc:"how long messages may wait for this point before an alert fires; absent: the stream's expectedWait applies"`
}

// PoisonMessage is a message of a stream that has failed until its point stopped.
type PoisonMessage struct {
	Offset    domain.Offset    `json:"offset"`
	MessageID domain.MessageID `json:"messageId,omitempty" doc:"absent if the stream no longer has the message"`
}

// PointPartition is a consumer group's offset in one partition.
type PointPartition struct {
	Partition   int           `json:"partition"`
	Next        domain.Offset `json:"next"`
	CommittedAt time.Time     `json:"committedAt"`
	Member      string        `json:"member,omitempty" doc:"member that reads the partition now"`
}

// PointMember is a connected consumer that reads with a point.
type PointMember struct {
	Member string `json:"member"`
	Broker string `json:"broker" doc:"id of the broker that the consumer is connected to, as in the status"`
	Client string `json:"client,omitempty" doc:"name of the consumer in the log: its user, and its Leat-Client header or else its host"`
}

// PointPage lists the points of a stream.
type PointPage struct {
	Points []Point `json:"points" nullable:"false"`
}

// PointSpec declares a replication point.
type PointSpec struct {
	From       string          `json:"from,omitempty" doc:"where the point begins: earliest (the default), latest, an offset, or a time (RFC 3339)"`
	Epoch      domain.Position `json:"epoch,omitempty" doc:"epoch of the offset; the request is refused if the stream has another epoch now"`
	Partitions int             `json:"partitions,omitempty" doc:"2 to 64 partitions make a consumer group, whose members share the stream by routing key. An existing point may have any multiple of this number; default 1"`
	Match      *Match          `json:"match,omitempty" doc:"filter for all readers, with a pattern or headers as in a link. An existing point must have the same one; default: the filter that the point has, or none"`

	SingleActive bool `json:"singleActive,omitempty" doc:"true: one reader is active, and the others wait and take over when it leaves. This also changes an existing point"`

	ExpectedWait *Duration `json:"expectedWait,omitempty" doc:"how long messages may wait for this point before an alert fires; 0s: the stream's expectedWait applies. This also changes an existing point, and needs the right configure too"`

	Recreate   bool   `json:"recreate,omitempty" doc:"true: create the point even if a configuration has pruned it, which is otherwise refused with point_not_found. This is for operators, not for readers"`
	HoldKeysIn string `json:"holdKeysIn,omitempty" doc:"a FIFO queue in which the point has to hold keys. The request declares the queue, the point and its parkIn where they are missing, and a new point of one partition is single-active. It is refused if the point parks in another way, or if a configuration declares it without this queue. Only with partitions"`
}

// PointStart resets a point to a new start position.
type PointStart struct {
	From  string          `json:"from" doc:"new start offset: earliest, latest, an offset, or a time (RFC 3339) that is not in the future"`
	Epoch domain.Position `json:"epoch,omitempty" doc:"epoch of the offset; the request is refused if the stream has another epoch now"`

	KeepAhead   bool `json:"keepAhead,omitempty" doc:"only with earliest: move the partitions that retention has overtaken, and leave the others where they are"`
	ForwardOnly bool `json:"forwardOnly,omitempty" doc:"leave the point as it is if it has passed from; if only some of its partitions have, that fails with point_moved"`
}

// PointPatch changes a point.
type PointPatch struct {
	Paused *string `json:"paused,omitempty" nullable:"true" maxLength:"255" doc:"why the readers get no messages from now on; \"\": they get them again"`

	MaxAttempts *int        `json:"maxAttempts,omitempty" minimum:"1" maximum:"1000" doc:"reported failures after which the point gives up on a message; 5 for a new point"`
	ParkIn      *string     `json:"parkIn,omitempty" doc:"queue that gets a copy of such a message, while the point moves on; \"\": the point stops instead"`
	Retry       *RetryPatch `json:"retry,omitempty" doc:"backoff between attempts; the default maxDelay of a point is 30s"`

	HoldKeys *bool `json:"holdKeys,omitempty" doc:"while parkIn has a message of a routing key, park that key's later messages too, so that they stay in order; default with a new parkIn: whether that is a FIFO queue. The readers connect again"`

	Match *Match `json:"match,omitempty" doc:"new filter, for all messages that are not committed; {} removes it. The readers connect again"`

	Partitions   *int  `json:"partitions,omitempty" minimum:"1" maximum:"64" doc:"a multiple of the current number. The readers connect again, and each key continues where it was"`
	SingleActive *bool `json:"singleActive,omitempty" doc:"one reader is active, and the others wait and take over when it leaves. With several partitions, that holds for each of them anyway. The readers connect again"`

	ExpectedWait *Duration `json:"expectedWait,omitempty" doc:"how long messages may wait for this point before an alert fires; 0s: the stream's expectedWait applies. It needs the right configure, whereas the other fields need consume"`
}

// PointCommit commits an offset to a point.
type PointCommit struct {
	Epoch  domain.Position `json:"epoch,omitempty" doc:"epoch of the stream; the commit is refused if the stream has another epoch now"`
	Offset *domain.Offset  `json:"offset" doc:"offset of the last message that was processed"`
	Lease  domain.Lease    `json:"lease,omitzero" doc:"lease of the message, for a member of a group. The commit moves only this partition, and is refused if another member has the partition now"`

	Generation domain.Position `json:"generation,omitempty" doc:"generation of the point from the subscription that delivered the message; the response is point_moved if the point has another one now"`
	Reader     domain.Reader   `json:"reader,omitzero" doc:"reader from the subscription that delivered the message; the response is point_taken if another one has taken over the point"`
}

// PointSkip moves a point past a message that its readers cannot process.
type PointSkip struct {
	Offset *domain.Offset `json:"offset" doc:"offset of the next message of the point, or of one of its partitions"`
	Reason string         `json:"reason,omitempty" doc:"human-readable; the log keeps its first 1000 characters"`
}
