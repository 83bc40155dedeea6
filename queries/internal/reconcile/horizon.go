package reconcile

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
)

// horizon is the cutoff in the log up to which a reconciliation evaluates events.
//
// No more events can appear up to position Judged, but the transactions that wrote them may also have written later
// events, up to Seen. So a message that caused another between the two positions counts as still in progress, even if
// its ack precedes Judged.
type horizon struct {
	Judged domain.Position `json:"j"`
	Seen   domain.Position `json:"s"`
	Now    int64           `json:"n"` // time of the cutoff position, Judged, in Unix microseconds
	Behind string          `json:"b,omitempty"`

	endsEarly bool // Seen is not the end of the log; known only for the first page
}

const timeAtSQL = `-- queries.timeAt
select coalesce((select e.at from leat_core.events_before($1, 1) e), $2)`

// liveHorizon chooses a reconciliation's cutoff. It waits briefly for open transactions, and then takes the
// settled position.
func liveHorizon(ctx context.Context, db *history.Database, bounds Bounds) (h horizon, err error) {
	_, drawn, now, err := db.HeadAndTime(ctx)
	if err != nil {
		return h, err
	}
	if _, err = db.Store.Settle(ctx, drawn, time.Time{}, min(db.OpenTxTimeout, time.Second)); errors.Is(err, &domain.Error{Code: domain.Busy}) {
		h.Behind = history.LagReasonTransaction
	} else if err != nil {
		return h, err
	}
	settled, err := db.Store.DurablePosition(ctx)
	if err != nil {
		return h, err
	}
	if _, h.Seen, _, err = db.HeadAndTime(ctx); err != nil {
		return h, err
	}
	h.Judged = min(settled, drawn)
	if err := clampToCausesIndex(ctx, db, bounds, &h); err != nil {
		return h, err
	}
	if h.Judged < drawn {
		err = db.Pool.QueryRow(ctx, timeAtSQL, h.Judged, now).Scan(&now)
	}
	h.Now = now.UnixMicro()
	return h, err
}

// clampToCausesIndex moves a reconciliation's cutoff back if the "causes" projection lags too far behind it.
func clampToCausesIndex(ctx context.Context, db *history.Database, bounds Bounds, h *horizon) error {
	var indexed domain.Position
	if err := db.Pool.QueryRow(ctx, history.CausesCheckpointSQL).Scan(nil, &indexed); err != nil {
		return err
	}
	seen, err := endOfFirstNEvents(ctx, db, history.Range{Low: indexed + 1, High: h.Seen}, bounds.UnindexedEvents)
	if err != nil || seen == h.Seen {
		return err
	}
	half, err := endOfFirstNEvents(ctx, db, history.Range{Low: indexed + 1, High: seen}, bounds.UnindexedEvents/2)
	h.Seen = seen
	h.endsEarly = true
	if half < h.Judged {
		h.Judged = half
		h.Behind = history.LagReasonProjection
	}
	return err
}

const endOfFirstNEventsSQL = `-- queries.endOfFirstNEvents
select count(*), coalesce(max(e.position), 0)
from (select e.position from leat.events e where e.position between $1 and $2 order by e.position limit $3) e`

// endOfFirstNEvents returns the upper bound that limits a range of log positions to its first n events. If the range has at
// most n events, that is its own end.
func endOfFirstNEvents(ctx context.Context, db *history.Database, r history.Range, n int) (domain.Position, error) {
	if r.High-r.Low < domain.Position(n) {
		return r.High, nil
	}
	parts, err := partitionRanges(ctx, db, r)
	for i := 0; err == nil && i < len(parts); i++ {
		var (
			found int
			last  domain.Position
		)
		err = db.Pool.QueryRow(ctx, endOfFirstNEventsSQL, pgx.QueryExecModeCacheDescribe, parts[i].Low, parts[i].High, n+1).Scan(&found, &last)
		if n -= found; n < 0 {
			return last - 1, err
		}
	}
	return r.High, err
}
