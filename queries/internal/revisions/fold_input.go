package revisions

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// FoldInput returns the events from which leat_core.fold_catalog and leat_core.fold_points compute the configuration at
// an archived position, in the form that leat_core.events_to_fold takes. These are the nearest catalog snapshot, the
// log.dropped event with the points of that time, and the changes since. The result is not nil.
func FoldInput(ctx context.Context, log *history.Log, upTo domain.Position) ([]string, error) {
	in := &foldInput{log: log, upTo: upTo, rows: []string{}, snapshotStarts: map[domain.Position]domain.Position{}}
	if err := in.addSnapshot(ctx); err != nil {
		return nil, err
	}
	pointsAsOf, err := in.addPoints(ctx)
	if err != nil {
		return nil, err
	}
	// A snapshot makes up for a gap before it.
	if err := in.addChanges(ctx, history.EventsFilter{From: pointsAsOf + 1, To: in.base, Kinds: eventsByRevisionKind["point"], AcrossGaps: true}); err != nil {
		return nil, err
	}
	var kinds []domain.Kind
	for kind, events := range eventsByRevisionKind {
		if kind != "token" {
			kinds = append(kinds, events...)
		}
	}
	err = in.addChanges(ctx, history.EventsFilter{From: in.base + 1, To: upTo, Kinds: kinds})
	return in.rows, err
}

type foldInput struct {
	log  *history.Log
	upTo domain.Position
	rows []string

	base           domain.Position                     // the position that the nearest snapshot reflects; 0 without one
	pages          []record.Event                      // of that snapshot
	snapshotStarts map[domain.Position]domain.Position // the first page of each snapshot found, by the position that it reflects
	nextSnapshot   domain.Position                     // the first page of the first snapshot that is too new; 0 without one
}

// snapshotsPageSize is small, so that a search for snapshots reads few files beyond the one that it wants.
const snapshotsPageSize = 32

// each visits the events of a filter, wherever they are.
func (in *foldInput) each(ctx context.Context, f history.EventsFilter, visit func(*record.Event) (more bool, err error)) error {
	f.WithArchive = true
	f.Follow = !f.Backwards // no open transaction has events of that time
	for {
		page, next, err := in.log.Events(ctx, f)
		if err != nil {
			return err
		}
		for i := range page {
			if !slices.Contains(f.Kinds, page[i].Kind) { // Follow adds the events of restores
				continue
			}
			if more, err := visit(&page[i]); err != nil || !more {
				return err
			}
		}
		if next == "" {
			return nil
		}
		f.Cursor = next
	}
}

// addSnapshot adds the latest snapshot up to the position. Retention writes a snapshot when it drops the events before it, so
// its pages usually come long after the position, and may still be in the database.
func (in *foldInput) addSnapshot(ctx context.Context) error {
	snapshots := history.EventsFilter{Kinds: []domain.Kind{eventstore.CatalogSnapshot}, AcrossGaps: true, Limit: snapshotsPageSize}
	later := snapshots
	later.From = in.upTo + 1
	if err := in.each(ctx, later, in.learnPage); err != nil {
		return err
	}
	if len(in.snapshotStarts) <= 1 && in.upTo > 0 { // the only one may have begun earlier
		earlier := snapshots
		earlier.To = in.upTo
		earlier.Backwards = true
		err := in.each(ctx, earlier, func(e *record.Event) (bool, error) {
			_, err := in.learnPage(e)
			return len(in.snapshotStarts) <= 1, err
		})
		if err != nil && history.AsDropped(err) == nil { // the archive may begin right after the position
			return err
		}
	}
	for i := range in.pages {
		if err := in.add(&in.pages[i]); err != nil {
			return err
		}
	}
	return nil
}

// learnPage records a page of a snapshot, and returns false if that is too new.
func (in *foldInput) learnPage(e *record.Event) (bool, error) {
	var data struct {
		AsOf domain.Position `json:"as_of"`
	}
	if err := decodeData(e, &data); err != nil {
		return false, err
	}
	if data.AsOf > in.upTo {
		in.nextSnapshot = e.Position
		return false, nil
	}
	in.snapshotStarts[data.AsOf] = min(cmp.Or(in.snapshotStarts[data.AsOf], e.Position), e.Position)
	if data.AsOf > in.base {
		in.base = data.AsOf
		in.pages = nil
	}
	if data.AsOf == in.base {
		in.pages = append(in.pages, *e)
	}
	return true, nil
}

// addPoints adds the log.dropped event that follows the nearest snapshot, and returns the position as of which it has the
// replication points. If that drop has failed, an earlier one serves. Without any, the result is 0.
func (in *foldInput) addPoints(ctx context.Context) (asOf domain.Position, err error) {
	drops := history.EventsFilter{Kinds: []domain.Kind{eventstore.LogDropped}, To: in.nextSnapshot, AcrossGaps: true, Limit: 1}
	for _, reflected := range slices.Backward(slices.Sorted(maps.Keys(in.snapshotStarts))) {
		drops.From = in.snapshotStarts[reflected]
		if drops.From > reflected+1 { // otherwise an upgrade or a restore has written it, and no drop follows
			if asOf, err = in.addFirstDrop(ctx, drops); err != nil || asOf > 0 {
				return asOf, err
			}
		}
		drops.To = drops.From
	}
	return 0, nil
}

func (in *foldInput) addFirstDrop(ctx context.Context, drops history.EventsFilter) (asOf domain.Position, err error) {
	err = in.each(ctx, drops, func(e *record.Event) (bool, error) {
		var data struct{ To domain.Position }
		if err := decodeData(e, &data); err != nil || data.To > in.base {
			return false, err
		}
		asOf = data.To
		return false, in.add(e)
	})
	return asOf, err
}

func (in *foldInput) addChanges(ctx context.Context, f history.EventsFilter) error {
	if f.From > f.To {
		return nil
	}
	f.Limit = request.MaxLimit
	return in.each(ctx, f, func(e *record.Event) (bool, error) { return true, in.add(e) })
}

func (in *foldInput) add(e *record.Event) error {
	row, err := json.Marshal(struct {
		Position domain.Position `json:"position"`
		At       time.Time       `json:"at"`
		Kind     domain.Kind     `json:"kind"`
		Channel  string          `json:"channel,omitempty"`
		Actor    string          `json:"actor,omitempty"`
		Data     json.RawMessage `json:"data,omitempty"`
	}{e.Position, e.At, e.Kind, e.Channel, e.Actor, e.Data})
	in.rows = append(in.rows, string(row))
	return err
}

func decodeData(e *record.Event, data any) error {
	if err := json.Unmarshal(e.Data, data); err != nil {
		return fmt.Errorf("event %d: %w", e.Position, err)
	}
	return nil
}
