package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Erased is what an archive records as erased.
type Erased struct {
	Messages  map[eventstore.MessageID]time.Time // erased messages with their event times, which distinguish them from another log's
	Schedules map[eventstore.Position]time.Time  // erased schedule.declared events, with their times
}

func newErased() Erased {
	return Erased{map[eventstore.MessageID]time.Time{}, map[eventstore.Position]time.Time{}}
}

// ReadErased returns what an archive records as erased. A database restored from an earlier backup may still contain
// that data. With ArchiveDamaged, the result is that of the intact files.
func ReadErased(dir string) (Erased, error) {
	all := newErased()
	r, err := NewReader(context.Background(), dir)
	if err == nil {
		err = r.Pin(context.Background())
	}
	if err != nil {
		return all, err
	}
	ctx, skipped := SkipDamaged(context.Background())
	err = r.Read(ctx, all.read)
	return all, cmp.Or(err, skipped())
}

func (all Erased) read(s *Snapshot) error {
	x := newErasures() // erasures not yet applied to the files
	note := func(stored *wire.Event) (bool, error) {
		e := new(*stored)
		_, err := x.apply(e, false)
		if isBlank(e) && e.Kind == string(eventstore.MessagePublished) {
			all.Messages[eventstore.MessageID(e.Position)] = e.At
		} else if isBlank(e) {
			all.Schedules[e.Position] = e.At
		}
		return true, err
	}
	err := s.each(search{low: s.Erased + 1, high: s.Last, may: (*keys).mayErase}, func(e *wire.Event) (bool, error) { return true, x.note(e) })
	for _, p := range x.positions() {
		if err == nil {
			err = s.each(search{low: p, high: p, may: func(*keys) bool { return true }}, note)
		}
	}
	if err != nil {
		return err
	}
	return s.each(search{high: s.Last, may: func(k *keys) bool { return k.Blanks || !k.detailed() }}, note)
}

// Revived is what an archive records as erased, and a log still has: its database was restored from an earlier backup, or
// the erasure was that of another database. Only an operator can tell which.
type Revived struct {
	Messages  []eventstore.MessageID // with their payloads, or only with their routing keys
	Intact    int64                  // how many of them have their payloads
	Schedules []string
}

// publishedSource is the part of an ErasingLog that looks messages up.
type publishedSource interface {
	Source
	Published(ctx context.Context, positions []eventstore.Position, visit func(*wire.Event)) (begin eventstore.Position, err error)
}

// FindRevived compares the erasures of an archive with a log, and changes neither. Events have to match by their times
// too, so the archive of an unrelated log yields nothing. With ArchiveDamaged, the result is that of the intact files.
func FindRevived(ctx context.Context, log ErasingLog, dir string) (Revived, error) {
	erased, damage := ReadErased(dir)
	if damage != nil && !isDamage(damage) {
		return Revived{}, damage
	}
	found, err := erased.revivedIn(ctx, log)
	return found, cmp.Or(err, damage)
}

func (all Erased) revivedIn(ctx context.Context, log publishedSource) (found Revived, err error) {
	for e, err := range log.Events(ctx, eventstore.ScheduleDeclared, 0) {
		var data struct{ Schedule string }
		if err != nil {
			return found, err
		} else if e.At.Equal(all.Schedules[e.Position]) && !isBlank(&e) && json.Unmarshal(e.Data, &data) == nil {
			found.Schedules = append(found.Schedules, data.Schedule)
		}
	}
	found.Schedules = slices.Compact(slices.Sorted(slices.Values(found.Schedules)))
	_, err = log.Published(ctx, positionsOf(slices.Sorted(maps.Keys(all.Messages))), func(e *wire.Event) {
		id := eventstore.MessageID(e.Position)
		if !e.At.Equal(all.Messages[id]) || isErased(e) && orZero(e.RoutingKey) == "" {
			return
		}
		if found.Messages = append(found.Messages, id); !isErased(e) {
			found.Intact++
		}
	})
	return found, err
}
