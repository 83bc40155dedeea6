package client

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

var errReportFailuresConfig = errors.New("ReportFailures needs a point, commits, and a Concurrency of 1")

// errAssignmentLost means that a message is no longer assigned to this reader: the replication point was reset, or
// another group member has its partition. The client can safely treat the message as handled, because the server would
// reject a commit of its offset.
var errAssignmentLost = errors.New("the message was withdrawn")

// ReportFailure reports a failed attempt to handle a subscription's message. All earlier messages must have been
// processed. The replication point's failure policy decides the outcome. The outcome is also "parked" (set aside) if
// the point has already passed the message, as after a report whose response was lost. The error is point_moved if the
// point was reset since the delivery, and point_taken if another reader has the point or the partition.
//
// If the point parks the message and holds its key, the error is point_moved too, with the subcode parked. After that error,
// handle no further message with the same Generation: those that are not held come again.
//
// If the response is lost, it repeats the report for up to a minute, and the attempt counts once.
func (c *Client) ReportFailure(ctx context.Context, stream, point string, m Message, reason string) (api.PointOutcome, error) {
	return c.reportFailure(ctx, stream, point, m, reason, newReportID())
}

func newReportID() int64 { return 1 + int64(rand.Int32()) }

func (c *Client) reportFailure(ctx context.Context, stream, point string, m Message, reason string, id int64) (api.PointOutcome, error) {
	c = c.withLogID(m.Log)
	result, _, err := retryUnknownOutcome(ctx, func() (api.PointOutcome, error) { return c.sendFailure(ctx, stream, point, m, reason, id) })
	return result, err
}

func (c *Client) sendFailure(ctx context.Context, stream, point string, m Message, reason string, id int64) (api.PointOutcome, error) {
	if m.Offset > 0 { // commit earlier messages first: only the first uncommitted one can be reported as failed
		commit := m.PointCommit()
		commit.Offset = new(m.Offset - 1)
		if _, err := c.CommitPoint(ctx, stream, point, commit); err != nil && !hasErrorCode(err, domain.CommitBehind) {
			return api.PointOutcome{}, err
		}
	}
	body := api.PointFailure{Offset: &m.Offset, Reason: reason, Lease: m.Lease, Generation: m.Generation, Reader: m.Reader, ReportID: id}
	result, err := call[api.PointOutcome](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "fail"), body: body})
	if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Code == domain.PointMoved && problem.Resume != nil && problem.Resume.Offset > m.Offset {
		return api.PointOutcome{Outcome: "parked"}, nil
	}
	return result, err
}

// failureReporter wraps a handler and reports its failures to the replication point.
type failureReporter struct {
	subscription *subscription
	handle       batchHandler
	// revoked holds the partitions or replication points that, according to the server, are no longer assigned to this
	// reader. Their buffered messages are dropped, so that they do not overtake an earlier message whose handler
	// failed.
	revoked map[assignment]bool
}

// assignment identifies one assignment of a point or partition to a reader.
type assignment struct {
	lease      domain.Lease
	generation domain.Position
}

// handleBatch calls the handler for a batch. If that fails, it retries message by message to find the one at fault.
func (p failureReporter) handleBatch(ctx context.Context, batch []Message) error {
	running := handled.StreamBatchIn(ctx).(*runningBatch)
	if i := slices.IndexFunc(batch, p.isRevoked); i >= 0 {
		running.giveUp(batch[i].Offset)
		batch = slices.DeleteFunc(slices.Clone(batch), p.isRevoked)
	}
	if len(batch) > 1 {
		// The handler gets a copy, because it may sort it, and the retries must follow the stream's order.
		err := p.subscription.callHandler(ctx, p.handle, slices.Clone(batch))
		if err == nil || isCleanStop(err) {
			return err
		}
		if p.subscription.isStopping() {
			return p.abandonBatch(batch[0].Offset, err)
		}
		p.subscription.log.Warn("a batch failed: retrying its messages one by one", "offset", batch[0].Offset, "error", reasonOf(err))
	}
	var stop error
	for _, m := range batch {
		if p.isRevoked(m) {
			continue
		}
		switch err := p.retryMessage(ctx, m); {
		case errors.Is(err, errAssignmentLost):
			running.giveUp(m.Offset)
		case isCleanStop(err):
			stop = err // the whole batch counts as handled, so finish it before stopping
		case err != nil:
			return offsetError{err, m.Offset}
		}
	}
	return stop
}

// abandonBatch leaves a batch that has failed during a shutdown to the next reader. That is a clean end, because each of its
// messages may succeed alone.
func (p failureReporter) abandonBatch(offset domain.Offset, failure error) error {
	if !errors.Is(failure, errEndedWhileWaiting) && !errors.Is(failure, context.Canceled) {
		p.subscription.log.Warn("a batch failed during the shutdown, and is left to the next reader", "offset", offset, "error", reasonOf(failure))
	}
	return errEndedWhileWaiting
}

// offsetError is a handler's error for one message of a batch.
type offsetError struct {
	error
	offset domain.Offset
}

func (e offsetError) Unwrap() error { return e.error }

func (p failureReporter) isRevoked(m Message) bool {
	return p.revoked[assignment{m.Lease, m.Generation}]
}

// retryMessage retries the handler on a single message until it succeeds, or the replication point's failure policy gives up on
// the message.
func (p failureReporter) retryMessage(ctx context.Context, m Message) error {
	batch := handled.StreamBatchIn(ctx)
	for wait := (backoff{}); ; {
		if ok, err := batch.AwaitTurn(m.Offset); !ok {
			return cmp.Or(err, errAssignmentLost)
		}
		if erased, ok := batch.Erased(m.Offset); ok {
			m.StreamMessage = erased
		}
		failure := p.subscription.callHandler(ctx, p.handle, []Message{m})
		if failure == nil || isCleanStop(failure) || ctx.Err() != nil {
			return failure
		}
		if p.subscription.isStopping() { // do not report the failure, because the shutdown may have caused it
			return failure
		}
		log := p.subscription.log.With("offset", m.Offset, "message", m.MessageID)
		log.Warn("the handler failed", "error", reasonOf(failure))
		result, err := p.report(ctx, m, reasonOf(failure))
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Subcode == domain.SubcodeParked {
			log.Warn("the message was parked, and its key is held")
		}
		switch {
		case result.Outcome == "parked":
			log.Warn("the message was parked")
			return nil
		case errors.Is(err, errAssignmentLost):
			return err
		case hasErrorCode(err, domain.PointTaken) && m.Lease != domain.Lease{}, hasErrorCode(err, domain.PointMoved):
			p.revoked[assignment{m.Lease, m.Generation}] = true
			return errAssignmentLost
		case result.Outcome == "stopped":
			return failure
		case p.subscription.isStopping():
			return errEndedWhileWaiting
		case err != nil:
			return errors.Join(failure, err)
		}
		select {
		case <-time.After(cmp.Or(result.RetryAfterSeconds.Duration(), wait.next())):
		case <-batch.Withdrawn():
		case <-p.subscription.stopping:
			return errEndedWhileWaiting
		}
	}
}

// report repeats a failure report until its outcome is known, or the message is withdrawn. The handler must not get the
// message meanwhile, because the point may have parked it.
func (p failureReporter) report(ctx context.Context, m Message, reason string) (api.PointOutcome, error) {
	s, id := p.subscription, newReportID()
	for wait := (backoff{}); ; {
		result, err := s.client.reportFailure(ctx, s.stream, s.config.Point, m, reason, id)
		if err == nil || s.isStopping() || !classifyPublishError(err).temporary && !isForeignResponse(err) {
			return result, err
		}
		s.log.Warn("repeating the report of a failure", "offset", m.Offset, "error", err)
		select {
		case <-time.After(wait.next()):
		case <-handled.StreamBatchIn(ctx).Withdrawn():
			return result, errAssignmentLost
		case <-s.stopping:
			return result, err
		}
	}
}
