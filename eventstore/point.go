package eventstore

import (
	"fmt"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Point is a replication point.
type Point struct {
	Stream     string
	Name       string
	Next       domain.StreamPosition // the first message that was not committed; in a group, the lowest of all partitions
	Partitions []PointPartition
	Paused     string // why its readers get no messages now; "": they get them
	CreatedAt  time.Time
	End        domain.Offset // offset of the next message that will be published
	Lag        int64         // messages from Next on that match, and are still in the stream
	Age        time.Duration // age of the oldest message counted in Lag; 0 if there is none
	Members    []PointMember
	Lost       int64 // messages from Next on that retention has removed

	MaxAttempts int        // failed attempts after which the point gives up on a message
	ParkIn      string     // the queue for such messages; "": the point stops
	Retry       spec.Retry // the backoff between attempts
	HoldKeys    bool       // the point also parks the later messages of parked keys
	HeldKeys    int        // the number of such keys

	Generation domain.Position // changes with each reset, skip, split or new filter
	Match      *spec.Match     // nil: all messages

	SingleActive bool // further readers wait, instead of taking over

	StoppedMessageID domain.MessageID // the message at the offset of StoppedAt; 0 if there is none, or the stream no longer has it

	Retrying []domain.PointRetry // by offset; empty while the point is paused

	ExpectedWait time.Duration // how long messages may wait before an alert fires; 0: the stream's setting applies
}

// StoppedAt returns the offset of the poison message, if the failure policy has paused the point.
func (p Point) StoppedAt() (offset domain.Offset, stopped bool) {
	_, err := fmt.Sscanf(p.Paused, "offset %d failed", (*int64)(&offset)) // parses the reason that leat_core.count_failure writes
	return offset, err == nil
}

// PointPartition is the position of a point in one partition. A point without a group has
// one partition.
type PointPartition struct {
	Partition   int
	Next        domain.Offset
	CommittedAt time.Time
	Member      string // name of the member that reads the partition now; "" if there is none
}

// PointMember is a consumer that reads with a point now.
type PointMember struct {
	Name   string
	Broker string // the id of the broker that it is connected to
	Client string // its actor name, as in the log
}
