package publish

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

// Staged is a validated publish that is ready to be written in a broker-managed transaction.
type Staged struct {
	publisher       *Publisher
	submission      *submission
	job             *publishJob // the job of the latest attempt
	routes          routes      // computed by Arrange; otherwise the database routes
	refused         bool
	endSpan         func(error)
	refundRateLimit func(error)
}

// Stage validates a request. The caller must call Finish.
func (pub *Publisher) Stage(ctx context.Context, req PublishRequest) (*Staged, error) {
	p, err := pub.preparePublish(priority.With(ctx, priority.PublishCheck), pub.env.Pool, req)
	if err != nil {
		return nil, stmt.NotExecuted(err)
	}
	_, end := p.startSpan(ctx, pub.env.Traces)
	return &Staged{publisher: pub, submission: p, endSpan: end, refundRateLimit: pub.rateLimitRefunder(p, req.Actor)}, nil
}

// Size returns the number of messages, and about how many bytes they have.
func (s *Staged) Size() (messages, bytes int) {
	return s.submission.pendingCount, s.submission.approxBytes
}

// Detach replaces the caller's messages with copies, for a group that may outlast the call.
func (s *Staged) Detach() { s.submission.detach() }

// MarkWithCancel makes the events of messages with a dedup ID record that their transaction cancels. That tells a retry of
// the transaction from one that cancels a message of somebody else, and then duplicates it.
func (s *Staged) MarkWithCancel() { s.submission.withCancel = true }

// IsUnroutable reports whether no queue or stream has got a message of this publish.
func (s *Staged) IsUnroutable(m *Published) bool {
	return s.submission.channel.Exchange && len(m.RoutedTo) == 0
}

// Refused reports whether the publish has failed in a Group.
func (s *Staged) Refused() bool { return s.refused }

// begin starts an attempt, on a copy of the submission.
func (s *Staged) begin(input domain.MessageID) *submission {
	s.job = &publishJob{submission: new(*s.submission), routes: s.routes}
	s.job.defaultCause = input
	return s.job.submission
}

// Write stores the messages in tx. A nonzero input becomes the cause of each message without CausedBy. Write may be
// called again after a rollback.
func (s *Staged) Write(ctx context.Context, tx pgx.Tx, input domain.MessageID) (PublishResult, error) {
	p := s.begin(input)
	if len(p.messages) == 0 {
		return p.checkVersionsOnly(ctx, tx, true)
	}
	for attempt := 0; attempt < 2 && len(p.pendingIndexes) > 0; attempt++ {
		if err := stmt.Run(ctx, tx, publishStatement([]*publishJob{s.job}, lockWaitMode{waitForever: true})); err != nil {
			return PublishResult{}, err
		}
		p.recordResults(s.job.messageResults)
		if p.channelGone && attempt == 0 {
			s.job.routes = routes{}
			if err := s.publisher.reloadChannel(ctx, p); err != nil {
				return PublishResult{}, err
			}
		}
	}
	return p.result()
}

// Committed must be called if the latest attempt has committed. It wakes consumers, and returns the result.
func (s *Staged) Committed() PublishResult {
	s.submission.storedCount = s.job.storedCount
	s.publisher.env.Metrics.Received.Add(float64(s.job.storedCount))
	s.publisher.wakeConsumers(s.job)
	if s.job.routesStale && s.job.table != nil {
		s.publisher.invalidateRoutes(s.job)
	}
	s.publisher.logOtherContent(s.submission, s.job.outcomes)
	return PublishResult{Messages: s.job.outcomes, Position: s.job.position}
}

// Finish ends the publish.
func (s *Staged) Finish(err error) {
	s.endSpan(err)
	s.refundRateLimit(err)
}
