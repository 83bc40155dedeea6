package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// ErasingLog is the access to a broker's log that an Eraser needs.
type ErasingLog interface {
	ReceiptSource
	ErasingSource
	// Published visits at least the message.published events at the given ascending positions, including those that
	// retention has kept. It returns the position from which the log is complete.
	Published(ctx context.Context, positions []eventstore.Position, visit func(*wire.Event)) (begin eventstore.Position, err error)
}

// Eraser carries an erasure into an archive from outside of a broker, with the code that a Follower uses within one:
//
//	Check ─▶ Plan ─▶ erase in the log, with the messages of the plan ─▶ Apply
//
// A dry run needs only Plan. An Eraser is not safe for concurrent use.
type Eraser struct {
	log      ErasingLog
	location string
	session  *session
	guard    guard
}

// NewEraser returns an Eraser for the archive at a location. It keeps what it downloads until Close.
func NewEraser(ctx context.Context, log ErasingLog, location string) (*Eraser, error) {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return nil, err
	}
	e := &Eraser{log: log, location: location, session: newSession(log, dir), guard: guard{from: log, erasing: true}}
	if err := e.session.reader.Pin(ctx); err != nil {
		return nil, err
	}
	return e, nil
}

// Close deletes the downloaded files.
func (e *Eraser) Close() { e.session.close() }

// Check verifies that the archive is writable and belongs to this database, without changing it. It reports whether the
// archive is closed, meaning that the log can no longer append to it: retention has dropped events that were not yet
// archived, or the log was restored to an earlier point.
func (e *Eraser) Check(ctx context.Context) (closed bool, err error) {
	return e.session.check(ctx, &e.guard)
}

func (w *session) check(ctx context.Context, g *guard) (closed bool, err error) {
	if _, err := g.admit(ctx, w.dir.Store, &w.reader.manifest); err != nil {
		return false, err
	}
	unlock, err := w.dir.Lock()
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	const probe = manifestName + ".probe.tmp"
	if err := cmp.Or(w.dir.Write(probe, func(*os.File) error { return nil }), w.dir.Remove(probe)); err != nil {
		return false, fmt.Errorf("write to the archive: %w", err)
	}
	return g.closed, nil
}

// Plan finds an erasure's messages and their state in the log, and notes which of their files are damaged. If list is true,
// it includes the messages that they caused, even if the selection does not erase those.
func (e *Eraser) Plan(ctx context.Context, selection Selection, list bool) (*ErasurePlan, error) {
	plan, err := e.session.reader.planErasure(ctx, selection, list)
	if err != nil {
		return nil, err
	}
	skipping, skipped := SkipDamaged(ctx)
	if err := e.session.reader.Read(skipping, func(s *Snapshot) error { return e.session.verify(s, positionsOf(plan.erased())) }); err != nil {
		return nil, err
	}
	plan.Damaged = joinDamage([]error{plan.Damaged, skipped()})
	return plan, plan.matchLog(ctx, e.log)
}

// Apply erases the plan's messages in the archive. Call it after erasing in the log. end is the log's last position
// when that erasure began; later messages stay.
func (e *Eraser) Apply(ctx context.Context, plan *ErasurePlan, end eventstore.Position, reason string) (left Leftovers, err error) {
	w, others := e.session, false
	err = e.guard.edit(ctx, e.location, func(dir storage.Store, m *Manifest) error {
		if w.m, w.dir.Store = m, dir; e.guard.closed {
			if left, err = w.eraseClosed(ctx, e.log, plan.erased(), &plan.selection); err != nil {
				return err
			}
			left.Copies = slices.DeleteFunc(left.Copies, func(id eventstore.MessageID) bool { return !plan.match.vacant(id) })
			if m.last() >= plan.match.dropped { // after a restore, the log has other messages at the same offsets
				left.residues = slices.DeleteFunc(left.residues, func(r erasure.Residue) bool { return r.Kind != "key" })
			}
			return cmp.Or(left.erase(ctx, e.log, "", reason), plan.Damaged)
		}
		r := &request{Selection: plan.selection, Last: max(end, plan.searched), Reason: reason, Due: true, plan: plan}
		done, err := w.carryOut(ctx, e.log, []*request{r})
		if left, others = r.left, err != nil; len(done) > 0 { // this erasure is done; ignore failures of earlier ones, which "leat archive" reports
			return nil
		}
		return err
	})
	if err == nil && !e.guard.closed && !others {
		_, _, err = Write(ctx, e.log, e.location, "", func(_, _ eventstore.Position) {}) // archive the erasure's own events
	}
	return left, err
}

// Unerased returns how many of a plan's messages are still unerased in the archive.
func (e *Eraser) Unerased(ctx context.Context, plan *ErasurePlan) (n int, err error) {
	if err := e.session.reader.Pin(ctx); err != nil {
		return 0, err
	}
	err = e.session.reader.Read(ctx, func(s *Snapshot) error {
		n = 0
		for _, id := range plan.erased() {
			switch event, err := s.Event(eventstore.Position(id)); {
			case err != nil:
				return err
			case event != nil && !isErased(event):
				n++
			}
		}
		return nil
	})
	return n, err
}

func positionsOf(ids []eventstore.MessageID) []eventstore.Position {
	positions := make([]eventstore.Position, len(ids))
	for i, id := range ids {
		positions[i] = eventstore.Position(id)
	}
	return positions
}

// logMatch tells which IDs are unused in the log. After an undetected restore, the log reuses the IDs of archived
// messages for new ones, which must not be erased.
type logMatch struct {
	dropped eventstore.Position      // retention has dropped events before this position; missing IDs there count as unused
	skipped [][2]eventstore.Position // position ranges that restores have skipped
}

// vacant reports whether an ID that has no event is really unused in the log. If not, it may belong to a copy of
// another message.
func (m *logMatch) vacant(id eventstore.MessageID) bool {
	p := eventstore.Position(id)
	return p < m.dropped || slices.ContainsFunc(m.skipped, func(s [2]eventstore.Position) bool { return s[0] <= p && p <= s[1] })
}

// matchLog looks up the plan's messages in the log. An event counts as the same only if its timestamp matches.
func (plan *ErasurePlan) matchLog(ctx context.Context, log ErasingLog) error {
	lost, positions := map[eventstore.Position]*PlannedMessage{}, make([]eventstore.Position, len(plan.Messages))
	for i := range plan.Messages {
		positions[i] = eventstore.Position(plan.Messages[i].MessageID)
		lost[positions[i]] = &plan.Messages[i]
	}
	var reused eventstore.Position
	begin, err := log.Published(ctx, positions, func(e *wire.Event) {
		if m := lost[e.Position]; m != nil && m.at.Equal(e.At) {
			delete(lost, e.Position)
		} else if m != nil {
			reused = cmp.Or(reused, e.Position)
		}
	})
	if err != nil {
		return err
	}
	plan.match.dropped = min(begin, cmp.Or(reused, begin))
	missing, err := readExtent(ctx, log)
	if err != nil {
		return err
	}
	plan.match.skipped = missing.undone
	for _, m := range lost {
		m.Lost, m.Foreign = true, m.Foreign || !plan.match.vacant(m.MessageID)
	}
	return nil
}
