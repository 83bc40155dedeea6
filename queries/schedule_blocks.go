package queries

import (
	"context"
	"errors"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
	"leat/queries/internal/trace"
)

// BlockedFor returns how long a schedule has skipped its runs behind one that keeps failing, or 0. The time runs from the first
// failure to the end of the latest backoff, because an attempt that is due or in flight may succeed, however long it takes.
func (q *Queries) BlockedFor(ctx context.Context, s *Schedule, now time.Time) (time.Duration, error) {
	if s.SkippedSince == nil {
		return 0, nil
	}
	var (
		run     Message
		failing failingPeriod
	)
	err := q.log.ReadDatabase(ctx, func(db *history.Database) (err error) {
		failing = failingPeriod{}
		run, err = trace.ReplayMessage(ctx, db.View(), s.SkippedFor, nil, failing.apply)
		return err
	})
	if refusal, ok := errors.AsType[*domain.Error](err); ok && !refusal.Code.Temporary() {
		return 0, nil // retention has removed its events, so it has left its queue
	} else if err != nil {
		return 0, stmt.Wrap(err, "look at the unfinished run of schedule %s", s.Name)
	}
	if failing.from.IsZero() || !record.IsQueued(&run) || run.State == Dead {
		return 0, nil
	}
	sinceStart := min(now.Sub(failing.from), now.Sub(*s.SkippedSince))
	sinceEnd := max(0, now.Sub(failing.until))
	return max(0, sinceStart-sinceEnd), nil
}

// failingPeriod reaches from the first failure of a message to the end of its latest backoff. It begins anew after a recovery, and
// after the message was delayed on purpose.
type failingPeriod struct{ from, until time.Time }

func (p *failingPeriod) apply(e record.Event) {
	switch {
	case e.Kind == eventstore.MessageRecovered:
		*p = failingPeriod{}
	case e.DueAt == nil:
	case e.Kind == eventstore.MessageRetried, e.Kind == eventstore.MessageLeaseExpired:
		if p.from.IsZero() {
			p.from = e.At
		}
		p.until = *e.DueAt
	case e.Kind != eventstore.MessageAltered:
	case e.DueAt.After(p.until) && e.DueAt.After(e.At):
		*p = failingPeriod{}
	case e.DueAt.Before(p.until):
		p.until = *e.DueAt
	}
}
