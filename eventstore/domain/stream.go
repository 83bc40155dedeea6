package domain

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// Offset is the place of a message in its stream. Offsets begin at 0, have no gaps, and are
// in the order of commits.
type Offset int64

// String formats the offset in decimal.
func (o Offset) String() string { return strconv.FormatInt(int64(o), 10) }

// ParseOffset parses a decimal offset. It rejects signs, spaces and leading zeros.
func ParseOffset(s string) (Offset, error) {
	n, err := parseCanonicalDecimal(s)
	if err != nil {
		return 0, fmt.Errorf("parse offset %q: %w", s, err)
	}
	return Offset(n), nil
}

// StreamPosition identifies a place in a stream. In another epoch, the same offset may mean
// another message.
type StreamPosition struct {
	Epoch  Position // position of the stream's channel.declared event; another number after the database was restored
	Offset Offset
}

// String formats the position as "<epoch>:<offset>".
func (p StreamPosition) String() string { return p.Epoch.String() + ":" + p.Offset.String() }

// ParseStreamPosition parses the result of String, as strictly as ParsePosition.
func ParseStreamPosition(s string) (p StreamPosition, err error) {
	epoch, offset, _ := strings.Cut(s, ":")
	if p.Epoch, err = ParsePosition(epoch); err == nil {
		p.Offset, err = ParseOffset(offset)
	}
	if err != nil {
		return StreamPosition{}, fmt.Errorf("parse place in a stream %q: %w", s, err)
	}
	return p, nil
}

// Lease gives a partition of a stream to one member of a group. Messages name their lease,
// and so do commits. A commit is refused if another member has got the partition since.
type Lease struct {
	Partition  int
	Generation Position // grows each time when another member gets the partition; 0 without a group
}

// String formats the lease as "<partition>:<generation>".
func (l Lease) String() string { return strconv.Itoa(l.Partition) + ":" + l.Generation.String() }

// ParseLease parses "<partition>:<generation>". It rejects signs, spaces and leading zeros.
func ParseLease(s string) (l Lease, err error) {
	partition, generation, _ := strings.Cut(s, ":")
	n, err := parseCanonicalDecimal(partition)
	if err == nil {
		l.Generation, err = ParsePosition(generation)
	}
	if err != nil || n > math.MaxInt16 || l.Generation == 0 {
		return Lease{}, fmt.Errorf("must be copied from a message, like 3:90211; it is %q", s)
	}
	l.Partition = int(n)
	return l, nil
}

// MarshalText returns the same text as String.
func (l Lease) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText parses a lease of the form "<partition>:<generation>".
func (l *Lease) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLease(string(text))
	return err
}

// Reader identifies the reader of a point without a group. A commit that names it is refused once another subscription has
// taken over the point.
type Reader struct {
	Subscription Position // stays the same when the subscriber reconnects
	Connection   Position // changes with each reconnect, because the point may have moved in between
}

// String formats the reader as "<subscription>:<connection>".
func (r Reader) String() string { return r.Subscription.String() + ":" + r.Connection.String() }

// MarshalText returns the same text as String.
func (r Reader) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText parses the result of String.
func (r *Reader) UnmarshalText(text []byte) (err error) {
	subscription, connection, _ := strings.Cut(string(text), ":")
	if r.Subscription, err = ParsePosition(subscription); err == nil {
		r.Connection, err = ParsePosition(connection)
	}
	if err != nil {
		return fmt.Errorf("must be copied from a subscription, like 90211:90240; it is %q", text)
	}
	return nil
}

// StreamMessage is a message of a stream. Subscribers share it, so it must not be changed.
type StreamMessage struct {
	Offset          Offset
	MessageID       MessageID
	OriginMessageID MessageID
	RoutingKey      string
	Payload         []byte
	ContentType     string          // never ""
	Headers         json.RawMessage // nil means {}
	PublishedAt     time.Time       // for a copy, the time when it was copied
	Version         int64           // sequence number within its routing key, from 1; 0 unless the stream is versioned
	CausedBy        []MessageID     // a copy has the causes of its origin

	encoded atomic.Pointer[[]byte]
}

// Encoded returns the result of encode. It is made once for all subscribers, which must use
// the same encode.
func (m *StreamMessage) Encoded(encode func(*StreamMessage) []byte) []byte {
	if data := m.encoded.Load(); data != nil {
		return *data
	}
	data := encode(m)
	m.encoded.Store(&data)
	return data
}

// Size is the approximate memory of the message in bytes, with its encoded form.
func (m *StreamMessage) Size() int {
	return 2*(len(m.Payload)+len(m.Headers)+len(m.RoutingKey)+len(m.ContentType)) + 24*len(m.CausedBy) + 400
}

// KeyVersion is the version of a routing key in a versioned stream.
type KeyVersion struct {
	RoutingKey string `json:"routingKey"`
	Version    int64  `json:"version" doc:"version of the last message of the key, or of its erasure"`
}

// StartKind says where a subscription begins.
type StartKind int

// Places where a subscription may begin.
const (
	StartLatest   StartKind = iota // start with the messages published from now on
	StartEarliest                  // start with the first message in the stream
	StartOffset                    // start at a given offset
	StartTime                      // start with the first message published at or after a given time
)

// Start is where a subscription begins. If its replication point exists, the subscription
// begins there instead.
type Start struct {
	Kind   StartKind
	Offset Offset    // for StartOffset
	Time   time.Time // for StartTime
	// Epoch is the epoch of Offset. 0 means that it is not known, and is not checked.
	Epoch Position
}

// SubscribeRequest asks for the messages of a stream.
type SubscribeRequest struct {
	Stream string
	Start  Start
	// Point names the replication point to resume from. "" means no point. If the point
	// does not exist, it is created at Start.
	Point string
	// Partitions greater than 1 makes the subscriber a member of a group that shares the
	// stream. Each routing key belongs to one partition, and each partition to one member.
	// An existing point may have any multiple of this number, for which 0 means 1.
	Partitions int
	// Member names the subscriber of a point. "" means a random name. A new subscriber with
	// the same name takes over.
	Member string
	// Pattern selects messages by routing key. Words are separated by dots; * is one word,
	// # is zero or more words. "" selects all messages.
	Pattern string
	// Window is how many messages may be delivered and not acknowledged. 0 means no limit.
	Window int
	// WindowBytes pauses deliveries while unacknowledged messages have this many bytes of payloads and headers. 0 means no
	// limit.
	WindowBytes int
	// AcksWrites says that the transport acks messages once it has written them, so the subscriber may still have acked
	// ones in its buffer.
	AcksWrites bool
	Actor      string // name of the subscriber, for the log
	// Handover delays reassigning a partition that this group member loses, until it calls Subscribed.HandOver or
	// leaves. A point of one partition that such a subscription creates is single-active.
	Handover bool
	// Reader identifies the subscriber's previous connection, so that it can still commit the messages that it received
	// there.
	Reader Reader
	// Reconnects says that Start is how far an earlier connection has delivered, and not how far the subscriber has got.
	// If Point is gone, it is therefore not created there.
	Reconnects bool
}

// Subscribed says where a subscription has begun.
type Subscribed struct {
	// HandOver releases a partition that is being reassigned to another group member. It first commits the offset last,
	// unless that is nil. HandOver is set only for a group subscription with SubscribeRequest.Handover.
	HandOver func(ctx context.Context, by Lease, last *Offset) error
	// AutoCommit makes acks count as commits, which the broker stores about once a second, and at once when the subscription
	// ends or somebody waits for the point. It is nil without a point.
	AutoCommit func()
	// AcceptErased promises that the subscriber replaces its buffered messages with those in StreamBatch.Erased. Otherwise, the
	// subscription ends with point_moved if they are erased and the point has been paused. It is nil without a point.
	AcceptErased func()
	// AcceptTry promises that the subscriber reports its failures. If the point has stopped, the subscriber then gets that message
	// once, unless it has had messages of that partition: on this connection, or as had says. It is nil without a point.
	AcceptTry func(had []int)

	Stream string
	Next   StreamPosition // position of the first message that may come
	First  Offset         // first offset in the stream
	End    Offset         // offset of the next message that will be published
	Point  string
	Member string
	// Resumed says that the subscription continues from an existing point.
	Resumed bool
	// Leases are the partitions that this member has now. It is nil without a group.
	Leases []Lease

	PartitionCount int // of the whole group; 0 without one

	// Generation is the version of the replication point. It changes with each reset, skip, split or new filter, which
	// ends the subscription.
	Generation Position
	Reader     Reader // identifies the subscriber in commits; zero without a point, and in a group
	Filtered   bool   // the point has a filter or holds keys, so offsets may be missing
	HoldKeys   bool   // at a held message, delivery waits until the earlier ones are committed
	Paused     string // why the point delivers no messages now
}

// StreamBatch is the result of one read from a subscription.
type StreamBatch struct {
	Messages []*StreamMessage // empty only if Assigned or Erased is set, or the batch is a heartbeat
	// Leases has the lease of each message. It is nil without a group.
	Leases []Lease
	// Next is the position after all messages that were delivered, or that did not match
	// the pattern. Next-1 may be committed when Messages are processed. In a group, it says
	// how far the member has read.
	Next StreamPosition
	// End is the offset of the next message that will be published, as far as known.
	End Offset
	// Assigned says that the member now has other partitions, which Held lists. Another
	// member may already get messages of the partitions that this member has lost.
	Assigned bool
	Held     []Lease
	// Erased has the present form of unacked messages that are erased. See Subscribed.AcceptErased.
	Erased []*StreamMessage

	Paused string // why the point delivers no messages now
	// WindowFull is set in one heartbeat, when SubscribeRequest.WindowBytes is first reached. A subscriber that acks only
	// after a number of messages may never get that many, so it has to ack at once from then on.
	WindowFull bool
	// Try is set in the heartbeat before the message at which the point has stopped. See Subscribed.AcceptTry.
	Try bool
}

// KeyGap is a range of versions of a routing key that have no message.
type KeyGap struct {
	From  int64  `json:"from" doc:"lowest version of the gap"`
	To    int64  `json:"to" doc:"highest version of the gap"`
	Cause string `json:"cause" enum:"retention,erasure,restore" doc:"retention: the stream has trimmed or lost the messages, so the history is incomplete; erasure: they were erased; restore: a restore to an earlier point has undone them"`
	Lost  bool   `json:"lost,omitempty" doc:"with the cause retention: the messages were not trimmed, but were in a gap of the log, as after a restore without a damaged file"`
}

// The causes of a KeyGap.
const (
	GapRetention = "retention"
	GapErasure   = "erasure"
	GapRestore   = "restore"
)

// Connection describes a connection over which a consumer receives a queue's messages.
type Connection struct {
	Client   string    `json:"client" doc:"address from which the consumer is connected"`
	Prefetch int       `json:"prefetch" doc:"how many messages the consumer may have at once; 65535 if it set no limit"`
	Since    time.Time `json:"since"`

	InFlight  int        `json:"inFlight,omitzero" doc:"messages that the connection has; absent unless it has had one of them for some seconds"`
	HeldSince *time.Time `json:"heldSince,omitempty" doc:"when the connection got the oldest of these messages"`
}

// StoredOffset is a row of a read model's table of offsets. Each partition n has two: the row n names its last applied message,
// and the row -1-n records the broker's last check.
type StoredOffset struct {
	Partition int       `json:"partition" doc:"a partition n, or -1-n for the record of its last check"`
	Offset    Offset    `json:"offset" doc:"offset of the last message that was applied or checked; -1 if there is none"`
	MessageID MessageID `json:"messageId" doc:"id of the last applied message; in the record of a check, the number of partitions; 0 if there is none"`
}

// AlignRequest describes a read model that stores its own offsets.
type AlignRequest struct {
	Offsets    []StoredOffset `json:"offsets,omitempty" nullable:"false" doc:"all rows that the read model has for this point"`
	Locked     []int          `json:"locked,omitempty" nullable:"false" doc:"the rows that the caller locked before it read them"`
	Next       []StoredOffset `json:"next,omitempty" nullable:"false" doc:"the first message of each partition in the batch that the caller is about to apply"`
	Generation Position       `json:"generation,omitempty" doc:"generation of the point in which that batch was delivered"`
	Parked     *Offset        `json:"parked,omitempty" doc:"instead of next: the offset of a parked message that the caller is about to apply. The response has discard while the point has yet to pass it again"`
}

// Alignment tells a projector how to continue. If it is empty, the read model has every message that the replication
// point has committed.
type Alignment struct {
	Store    []StoredOffset `json:"store,omitempty" nullable:"false" doc:"new values for locked rows"`
	Lock     []int          `json:"lock,omitempty" nullable:"false" doc:"the check is unfinished: commit, lock these rows, and repeat the request"`
	Discard  bool           `json:"discard,omitempty" doc:"true: do not apply the batch, because the point has moved since its delivery"`
	Warning  string         `json:"warning,omitempty" doc:"for the projector's log: why the broker has moved the point, or what a new read model will lack"`
	Mismatch string         `json:"mismatch,omitempty" doc:"why the projector has to end"`
	Repeats  bool           `json:"repeats,omitempty" doc:"true: the batch begins with messages that are applied, as is normal after the point has begun to hold a key"`
}
