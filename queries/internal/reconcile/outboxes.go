package reconcile

import (
	"cmp"
	"context"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// A handler that publishes through an outbox acks before its effect reaches the log. So an effect is missing only if every outbox
// has been forwarded beyond the moment at which its cause finished.

// ReconciledOutbox is an outbox that may have effects which a page lacks.
type ReconciledOutbox struct {
	Name           string     // "" stands for those that the caller may not see
	Reported       bool       // false: it has never reported, so it makes no message undecided
	ForwardedUntil *time.Time // nil if that is not known, or the outbox is hidden
	Messages       int64      // the undecided messages whose effects it may have
}

// outboxMark says how far an outbox had been forwarded when a reconciliation began.
type outboxMark struct {
	Name     string          `json:"n,omitempty"`
	Reported bool            `json:"r,omitempty"`
	Until    int64           `json:"u,omitempty"` // in Unix microseconds; 0 if it is not known
	Position domain.Position `json:"p,omitempty"` // of the last event before Until; 0 if the log has none
}

// outboxMarks reduces the outboxes that the caller may not see to the one that is furthest behind, and to one that has never reported.
func outboxMarks(outboxes []eventstore.Outbox, mayRead func(channel string) bool) (marks []outboxMark) {
	for _, o := range outboxes {
		m := outboxMark{Reported: o.ReportedAt != nil}
		if mayRead == nil || mayRead(o.Stream()) {
			m.Name = o.Name
		}
		if o.ForwardedUntil != nil {
			m.Until = o.ForwardedUntil.UnixMicro()
		}
		if i := slices.IndexFunc(marks, func(other outboxMark) bool { return other.Name == m.Name && other.Reported == m.Reported }); i >= 0 {
			marks[i].Until = min(marks[i].Until, m.Until)
		} else {
			marks = append(marks, m)
		}
	}
	return marks
}

const lastPositionBeforeSQL = `-- queries.lastPositionBefore
select coalesce(max(e.position), 0)
from coalesce((select b.first_position from leat.log_begin b), 1) first_position
cross join leat_core.events_before(leat_core.position_at($1, first_position, $2::bigint + 1) - 1, 1) e
where e.position >= first_position`

// placeOutboxMarks finds the positions of the marks, and sorts them by these.
func placeOutboxMarks(ctx context.Context, db *history.Database, h *horizon, marks []outboxMark) error {
	for i := range marks {
		m := &marks[i]
		if h.endsEarly { // what the outbox has forwarded may lie beyond the events that are read
			m.Until = 0
		}
		if m.Until == 0 {
			continue
		}
		if err := db.Pool.QueryRow(ctx, lastPositionBeforeSQL, time.UnixMicro(m.Until), h.Judged).Scan(&m.Position); err != nil {
			return err
		}
	}
	slices.SortStableFunc(marks, func(a, b outboxMark) int { return cmp.Compare(a.Position, b.Position) })
	return nil
}

// dateMessages sets lastChange for the messages that have had no effect, once the walk has propagated its results.
func (w *effectWalk) dateMessages(ctx context.Context) error {
	if !slices.ContainsFunc(w.cursor.Outboxes, func(m outboxMark) bool { return m.Reported }) {
		return nil
	}
	byStream := map[*channelIncarnation][]*effectNode{}
	for _, n := range w.nodes {
		n.lastChange = max(n.position, n.statePosition)
		if n.state == record.Streamed && n.passedByPoints && len(n.targetEffects) == 0 {
			byStream[n.channel] = append(byStream[n.channel], n)
		}
	}
	for c, nodes := range byStream {
		if err := w.dateStreamMessages(ctx, c, nodes); err != nil {
			return err
		}
	}
	for _, e := range w.edges { // children before their parents
		e.parent.lastChange = max(e.parent.lastChange, e.child.lastChange)
	}
	return nil
}

// dateStreamMessages finds the marks after which the points of a stream have passed its messages. No event names such a
// message, so it gets the position that follows the last of those marks.
func (w *effectWalk) dateStreamMessages(ctx context.Context, c *channelIncarnation, nodes []*effectNode) error {
	for _, m := range w.cursor.Outboxes {
		if !m.Reported || m.Position == 0 || m.Position >= w.cursor.Judged || len(nodes) == 0 {
			continue
		}
		s, err := w.progressOf(ctx, c, m.Position)
		if err != nil {
			return err
		}
		// A message that retention has trimmed by now was finished only by the points that have moved since.
		moved := &streamProgress{points: map[string]*pointProgress{}}
		for name, p := range s.points {
			if p.restartedSince { // it may have passed any message a second time
				moved.points[name] = &pointProgress{match: p.match, next: make([]domain.Offset, len(p.next))}
			} else if p.changedSince {
				moved.points[name] = p
			}
		}
		if err := w.judgeStream(ctx, moved, nodes); err != nil {
			return err
		}
		nodes = slices.DeleteFunc(nodes, func(n *effectNode) bool { return n.passedByPoints })
		for _, n := range nodes {
			n.passedByPoints = true
			n.lastChange = max(n.lastChange, m.Position+1)
		}
	}
	return nil
}

// awaitsOutbox reports whether an outbox may have the effect of a message that is due, and adds each such outbox to the page. A message
// that is still under way has become due at its deadline.
func (r *reconciler) awaitsOutbox(m *arrival, n *effectNode) (awaits bool) {
	overdue := r.Within != nil && n.pendingDescendantsReason.rank != noExemption
	for _, o := range r.cursor.Outboxes {
		if o.Reported && (n.lastChange > o.Position || overdue && m.atMicros+r.Within.Microseconds() > o.Until) {
			r.listOutbox(o).Messages++
			awaits = true
		}
	}
	return awaits
}

// listUnreportedOutboxes names the outboxes that have never reported, if they could explain a missing effect.
func (r *reconciler) listUnreportedOutboxes() {
	for _, o := range r.cursor.Outboxes {
		if !o.Reported && len(r.page.Missing) > 0 {
			r.listOutbox(o)
		}
	}
}

func (r *reconciler) listOutbox(m outboxMark) *ReconciledOutbox {
	p := &r.page
	if i := slices.IndexFunc(p.Outboxes, func(o ReconciledOutbox) bool { return o.Name == m.Name && o.Reported == m.Reported }); i >= 0 {
		return &p.Outboxes[i]
	}
	o := ReconciledOutbox{Name: m.Name, Reported: m.Reported}
	if m.Name != "" && m.Until != 0 {
		o.ForwardedUntil = new(time.UnixMicro(m.Until))
	}
	p.Outboxes = append(p.Outboxes, o)
	return &p.Outboxes[len(p.Outboxes)-1]
}
