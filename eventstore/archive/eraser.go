package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Eraser carries an erasure into an archive from outside of a broker, with the code that a Follower uses within one:
//
//	Check ─▶ Plan ─▶ erase in the log, with the messages of the plan ─▶ Apply
//
// A dry run needs only Plan. An Eraser is not safe for concurrent use.
type Eraser struct {
	log      ErasingLog
	location string
	session  *erase.Session
	guard    ownerGuard
}

// NewEraser returns an Eraser for the archive at a location. It keeps what it downloads until Close.
func NewEraser(ctx context.Context, log ErasingLog, location string) (*Eraser, error) {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return nil, err
	}
	e := &Eraser{log: log, location: location, session: erase.NewSession(log, dir), guard: ownerGuard{source: log, allowClosed: true}}
	if err := e.session.Reader.Pin(ctx); err != nil {
		return nil, err
	}
	return e, nil
}

// Close deletes the downloaded files.
func (e *Eraser) Close() { e.session.Close() }

// Check verifies that the archive is writable and belongs to this database, without changing it. It reports whether the
// archive is closed, meaning that the log can no longer append to it: retention has dropped events that were not yet
// archived, or the log was restored to an earlier point.
func (e *Eraser) Check(ctx context.Context) (closed bool, err error) {
	return e.guard.checkWritable(ctx, e.session.Dir.Store, e.session.Reader.Current())
}

// Plan finds an erasure's messages and their state in the log, and notes which of their files are damaged. If list is true,
// it includes the messages that they caused, even if the selection does not erase those.
func (e *Eraser) Plan(ctx context.Context, selection Selection, list bool) (*ErasurePlan, error) {
	plan, err := e.session.Plan(ctx, e.log, selection, list)
	if err == nil {
		plan.OldVersions = askForOldVersions(e.session.Dir.Store.With(ctx))
	}
	return plan, err
}

func askForOldVersions(dir storage.Store) string {
	versioned, err := storage.Versioned(dir, layout.ManifestName)
	return oldVersionsWarning(dir.String(), versioned || err != nil, err == nil)
}

func oldVersionsWarning(location string, versioned, certain bool) string {
	const consequence = "the old versions of its files still have the erased data. Delete them, or let a lifecycle rule expire noncurrent versions."
	switch {
	case !versioned:
		return ""
	case certain:
		return "The bucket of " + location + " is versioned, so " + consequence
	}
	return "If the bucket of " + location + " is versioned, " + consequence
}

// Apply erases the plan's messages in the archive. Call it after erasing in the log. end is the log's last position
// when that erasure began; later messages stay.
func (e *Eraser) Apply(ctx context.Context, plan *ErasurePlan, end domain.Position, reason string) (left Leftovers, err error) {
	var others bool
	err = e.guard.withLockedArchive(ctx, e.location, func(dir storage.Store, m *layout.Manifest) (err error) {
		e.session.Manifest = m
		e.session.Dir.Store = dir
		if e.guard.archiveClosed {
			left, err = e.session.ApplyClosed(ctx, e.log, plan, reason)
		} else {
			left, others, err = e.session.ApplyPlan(ctx, e.log, plan, end, reason)
		}
		return err
	})
	if err == nil && !e.guard.archiveClosed && !others {
		_, _, err = Write(ctx, e.log, e.location, "", func(_, _ domain.Position) {}) // archive the erasure's own events
	}
	return left, err
}

// Unerased returns how many of a plan's messages are still unerased in the archive.
func (e *Eraser) Unerased(ctx context.Context, plan *ErasurePlan) (n int, err error) {
	if err := e.session.Reader.Pin(ctx); err != nil {
		return 0, err
	}
	err = e.session.Reader.Read(ctx, func(s *Snapshot) error {
		n = 0
		for _, id := range erase.Targets(plan) {
			switch event, err := s.Event(domain.Position(id)); {
			case err != nil:
				return err
			case event != nil && !eventdata.IsErased(event):
				n++
			}
		}
		return nil
	})
	return n, err
}

// readErased returns what an archive records as erased. A database restored from an earlier backup may still contain
// that data. With ArchiveDamaged, the result is that of the intact files.
func readErased(dir string) (erase.Erased, error) {
	all := erase.NewErased()
	ctx, skipped := layout.SkipDamaged(context.Background())
	r, err := NewReader(ctx, dir)
	if err == nil {
		err = r.Pin(ctx)
	}
	if err == nil {
		err = r.Read(ctx, func(s *Snapshot) error { return erase.Collect(all, s) })
	}
	return all, cmp.Or(err, skipped())
}

// Revived is what an archive records as erased, and a log still has: its database was restored from an earlier backup, or
// the erasure was that of another database. Only an operator can tell which.
type Revived struct {
	Messages  []domain.MessageID // with their payloads, or only with their routing keys
	Intact    int64              // how many of them have their payloads
	Schedules []string
}

// messageLookup is the part of an ErasingLog that looks messages up.
type messageLookup interface {
	Source
	Published(ctx context.Context, positions []domain.Position, visit func(*wire.Event)) (begin domain.Position, err error)
}

// FindRevived compares the erasures of an archive with a log, and changes neither. Events have to match by their times
// too, so the archive of an unrelated log yields nothing. With ArchiveDamaged, the result is that of the intact files.
func FindRevived(ctx context.Context, log ErasingLog, dir string) (Revived, error) {
	erased, damage := readErased(dir)
	if damage != nil && !layout.IsDamage(damage) {
		return Revived{}, damage
	}
	found, err := findUndoneErasures(ctx, erased, log)
	return found, cmp.Or(err, damage)
}

func findUndoneErasures(ctx context.Context, all erase.Erased, log messageLookup) (found Revived, err error) {
	for e, err := range log.Events(ctx, eventstore.ScheduleDeclared, 0) {
		var data struct{ Schedule string }
		if err != nil {
			return found, err
		} else if e.At.Equal(all.Schedules[e.Position]) && !eventdata.IsBlank(&e) && json.Unmarshal(e.Data, &data) == nil {
			found.Schedules = append(found.Schedules, data.Schedule)
		}
	}
	found.Schedules = slices.Compact(slices.Sorted(slices.Values(found.Schedules)))
	_, err = log.Published(ctx, erase.PositionsOf(slices.Sorted(maps.Keys(all.Messages))), func(e *wire.Event) {
		id := domain.MessageID(e.Position)
		if !e.At.Equal(all.Messages[id]) || eventdata.IsErased(e) && eventdata.OrZero(e.RoutingKey) == "" {
			return
		}
		found.Messages = append(found.Messages, id)
		if !eventdata.IsErased(e) {
			found.Intact++
		}
	})
	return found, err
}
