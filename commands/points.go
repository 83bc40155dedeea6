package commands

import (
	"context"
	"strings"
	"time"

	"leat/commands/internal/points"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// PointCommit is a compare-and-set commit. It moves a replication point past Last, provided that the point is at From
// or has no messages to process before From.
type PointCommit struct {
	Stream, Point, Actor string
	From                 domain.Offset
	Last                 domain.StreamPosition // last message to commit; a stream epoch of 0 skips the epoch check
	Lease                domain.Lease          // for a group member: the partition lease under which it got the messages
	Generation           domain.Position       // the point's generation (changed by a reset) at delivery; 0 skips the check
	Reader               domain.Reader         // the subscriber that received the messages; zero skips the check
}

func (c PointCommit) check() error { return points.Check(c.Actor, c.Stream, c.Point) }

const advancePointSQL = `-- commands.advancePoint
select leat_core.accepted(moved)
from leat_core.advance_point($1, $2, $3, $4, nullif($5, ''), nullif($6::bigint, 0), $7, nullif($8::bigint, 0), nullif($9::bigint, 0),
    nullif($10::bigint, 0)) moved`

// advanceStatement commits the replication point's new offset. moved is false if it was committed before.
func (c PointCommit) advanceStatement(moved *bool) stmt.Statement {
	args := []any{c.Stream, c.Point, c.From, c.Last.Offset, c.Actor, c.Last.Epoch, c.Lease.Partition, c.Lease.Generation, c.Generation, c.Reader.Subscription}
	return stmt.OneRow(advancePointSQL, args, moved)
}

// PointPatch changes the settings of a point. nil keeps a setting.
type PointPatch struct {
	Match       *spec.Match // the new filter; a match of type "all", or the zero value, removes it
	MaxAttempts *int        // failed attempts after which the point gives up on a message
	ParkIn      *string     // the queue for such messages; "": the point stops instead
	Retry       *spec.RetryPatch
	HoldKeys    *bool // also park the later messages of parked keys; default with a new ParkIn: whether that is a FIFO queue

	Partitions   *int  // a multiple of the current number
	SingleActive *bool // further readers wait, instead of taking over

	ExpectedWait *time.Duration // how long messages may wait before an alert fires; 0: the stream's setting applies
}

// CheckExpectedWait returns the error with which AlterPoint would refuse ExpectedWait, or nil.
func (p PointPatch) CheckExpectedWait() error { return points.CheckExpectedWait(p.ExpectedWait) }

// AlterPoint applies a patch atomically. A change of Match, Partitions, SingleActive or HoldKeys ends the point's subscriptions
// with point_moved. A new filter applies to all uncommitted messages.
func (b Broker) AlterPoint(ctx context.Context, actor, stream, point string, patch PointPatch) error {
	return points.Alter(ctx, b.env.Pool, actor, stream, point, points.Patch(patch))
}

// PointFailure is a failed attempt at the next message of a point, or of a partition of a group.
type PointFailure struct {
	Stream, Point, Actor string
	Offset               domain.Offset
	Reason               string
	Lease                domain.Lease    // for a group member: the partition lease under which it got the message
	Generation           domain.Position // the point's generation (changed by a reset) at delivery; 0 skips the check
	Reader               domain.Reader   // the subscriber that received the message; zero skips the check
	ReportID             int64           // idempotency key: repeating the last report counts no further attempt; 0: no key
}

const recordPointFailureSQL = `-- commands.recordPointFailure
select f.outcome, coalesce(f.delay, '0'), f.holds
from leat_core.count_failure($1, $2, $3, $4, nullif($5, ''), nullif($6::bigint, 0), $7, nullif($8::bigint, 0), nullif($9::bigint, 0),
    nullif($10::bigint, 0)) f`

// ReportFailure counts a failed attempt. The outcome is retry, after the delay, or stopped or parked. The error is
// point_moved if the point is at another message or in another generation, and point_taken if the lease has ended.
//
// If the point parks the message and holds its key, the error is point_moved too, with the subcode parked. Readers drop their
// buffers after that error, whereas they would go on after the outcome. A failed try at a stopped point gets point_moved as well,
// because readers end after the outcome stopped.
func (b Broker) ReportFailure(ctx context.Context, f PointFailure) (outcome string, delay time.Duration, err error) {
	if err := points.Check(f.Actor, f.Stream, f.Point); err != nil {
		return "", 0, err
	}
	args := []any{f.Stream, f.Point, f.Offset, sanitizeReason(f.Reason), f.Actor, f.Generation, f.Lease.Partition, f.Lease.Generation, f.Reader.Subscription, f.ReportID}
	var holds bool
	err = stmt.QueryRow(ctx, b.env.Pool, recordPointFailureSQL, args, &outcome, &delay, &holds)
	if err == nil && holds {
		moved := domain.NewError(domain.PointMoved,
			"Point %s has parked offset %d, and holds its key. Discard the messages that you have received, and connect again.", f.Point, f.Offset)
		moved.Subcode = domain.SubcodeParked
		return "", 0, moved
	}
	if outcome == "tried" {
		return "", 0, domain.NewError(domain.PointMoved, "Point %s stays stopped, because offset %d has failed again. Connect again, and wait.", f.Point, f.Offset)
	}
	return outcome, delay, err
}

// FailPoint counts a failed attempt to process a replication point's next message, and returns the outcome: retry,
// stopped or parked. Unlike ReportFailure, it is for callers that are not subscribed to the point.
func (b Broker) FailPoint(ctx context.Context, actor, stream, point string, offset domain.Offset, reason string) (outcome string, err error) {
	outcome, _, err = b.ReportFailure(ctx, PointFailure{Stream: stream, Point: point, Actor: actor, Offset: offset, Reason: reason})
	return outcome, err
}

const skipPointMessageSQL = `-- commands.skipPointMessage
select leat_core.skip_message($1, $2, $3, $4, nullif($5, ''))`

// SkipPoint moves a point past its next message, and resumes it if it has stopped there. The error is point_moved if the
// offset is not that of the next message. The point's subscriptions end with point_moved.
func (b Broker) SkipPoint(ctx context.Context, actor, stream, point string, offset domain.Offset, reason string) error {
	if err := points.Check(actor, stream, point); err != nil {
		return err
	}
	return stmt.Run(ctx, b.env.Pool, stmt.NoRow(skipPointMessageSQL, stream, point, offset, sanitizeReason(reason), actor))
}

// sanitizeReason turns a failure reason into text that PostgreSQL can store, because errors may quote binary payloads.
func sanitizeReason(reason string) string {
	return strings.ToValidUTF8(strings.ReplaceAll(reason, "\x00", " "), "?")
}
