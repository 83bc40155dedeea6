package writer

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"syscall"
	"time"

	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// isRedundantFile reports whether intact files of the manifest, or the log, have all events of an unlisted file. The
// file's range does not prove that: the log may have a gap there, or the file may be from before a restore, or from a clone.
func isRedundantFile(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, f *layout.File) (bool, error) {
	sought := eventSet{}
	damage := new(layout.DamageList)
	failure := f.Each(dir, func(e *wire.Event, _ []byte) error {
		sought[eventID{e.Position, e.At.UnixMicro()}] = struct{}{}
		f.Events++ // Each compares the count at the end, and no manifest has it
		return nil
	})
	if errors.Is(failure, syscall.EIO) || errors.Is(failure, storage.ErrChanged) { // the next attempt may read all of it
		return false, failure
	}
	if err := damage.Absorb(ctx, failure); err != nil {
		return false, err
	}
	listed, err := sought.removeListed(ctx, m, dir, f)
	// A damaged file may yield garbled events, which nothing else has.
	if redundant := listed && (len(sought) == 0 || damage.Has(f)); redundant || err != nil || from == nil {
		return redundant, err
	}
	log, err := ReadExtent(ctx, from)
	if err == nil {
		_, err = VerifyPage(ctx, from, m.End())
	}
	// In the dropped range, the file may hold the events that retention preserved, with which a new archive begins.
	dropped := f.From <= log.droppedTo
	switch {
	case err != nil, dropped && f.To > log.droppedTo:
		return false, err
	case damage.Has(f) && (dropped || log.undoes(f.From, f.To)): // the log may lack the events that cannot be read
		return false, nil
	}
	err = sought.removeLogged(ctx, from, f, dropped)
	return err == nil && len(sought) == 0, err
}

// eventID identifies an event. An erasure changes neither field, and another event at the same position has another time.
type eventID struct {
	position domain.Position
	micros   int64
}

type eventSet map[eventID]struct{}

func (s eventSet) remove(position domain.Position, at time.Time) {
	delete(s, eventID{position, at.UnixMicro()})
}

// removeListed removes the events that the manifest's files have in the range of f. It reports whether intact files
// cover all of that range.
func (s eventSet) removeListed(ctx context.Context, m *layout.Manifest, dir storage.Store, f *layout.File) (covered bool, err error) {
	covered = f.To <= m.Last() && f.From >= m.CompleteFrom() ||
		slices.ContainsFunc(m.Files, func(other layout.File) bool { return other.From == f.From && other.To == f.To })
	for i := 0; covered && i < len(m.Files); i++ {
		other := &m.Files[i]
		if other.From > f.To || other.To < f.From {
			continue
		}
		if damage, err := other.Inspect(ctx, dir); damage != nil || err != nil {
			return false, err
		}
		err := other.Each(dir, func(e *wire.Event, _ []byte) error {
			s.remove(e.Position, e.At)
			return nil
		})
		if err != nil {
			return false, err
		}
	}
	return covered, nil
}

// removeLogged removes the events that the log has in the range of f. kept is as in Source.Copy.
func (s eventSet) removeLogged(ctx context.Context, from Source, f *layout.File, kept bool) error {
	r, w := io.Pipe()
	defer r.Close()
	go func() { w.CloseWithError(from.Copy(ctx, w, f.From, f.To, kept)) }()
	for lines := json.NewDecoder(r); ; {
		var e struct {
			Position domain.Position `json:"position"`
			At       time.Time       `json:"at"`
		}
		if err := lines.Decode(&e); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		s.remove(e.Position, e.At)
	}
}
