package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// swept lists the problems that a sweep found.
type swept struct {
	incomplete []string // listed files that are missing or truncated
	// Reports an unlisted file that was kept because the listed files with its events are damaged. Erasures do not
	// reach it.
	spared error
}

// sweep fences off earlier writers, and removes what a killed run left behind: unfinished files, and files that the
// manifest does not list. The manifest may be older than the files, so a file is deleted only if its events exist
// elsewhere. from may be nil.
func (m *Manifest) sweep(ctx context.Context, from Source, dir storage.Store) (found swept, err error) {
	sizes, err := dir.List() // list before fencing off earlier writers, so none of these files can join the manifest later
	if err != nil {
		return found, err
	}
	found.incomplete = m.incomplete(sizes)
	left := m.leftovers(sizes)
	_, known := sizes[manifestName]
	if i := slices.IndexFunc(left, func(name string) bool { return !isTemporary(name) }); !known && i >= 0 {
		return found, fmt.Errorf("%s has %s, but no %s: put it back, or archive into another folder", dir, left[i], manifestName)
	}
	for _, name := range slices.Clone(left) {
		f, finished := fileOf(name)
		if !finished {
			continue
		}
		f.Size = sizes[name]
		switch redundant, err := m.redundant(ctx, from, dir, &f); {
		case err != nil:
			return found, err
		case redundant:
			continue
		case from == nil: // no log to compare with: keep the unlisted file until the archiver's next run
		case f.To > m.last():
			return found, fmt.Errorf("%s does not list %s, whose events the log does not have: put back the newest %[1]s, or move that file away",
				manifestName, dir.Path(name))
		default:
			found.spared = fmt.Errorf("%s does not list %s, but a damaged file with the same events: put back that file or the newest %[1]s",
				manifestName, dir.Path(name))
		}
		left = slices.DeleteFunc(left, func(other string) bool { return strings.HasPrefix(other, name) || isPart(other) })
	}
	if err := m.claim(dir, !known); err != nil {
		return found, err
	}
	for _, name := range left {
		err = cmp.Or(dir.Remove(name), err)
	}
	return found, err
}

// redundant reports whether intact files of the manifest, or the log, have all events of an unlisted file.
func (m *Manifest) redundant(ctx context.Context, from Source, dir storage.Store, f *File) (bool, error) {
	listed := f.To <= m.last() && f.From >= m.completeFrom() ||
		slices.ContainsFunc(m.Files, func(other File) bool { return other.From == f.From && other.To == f.To })
	for i := 0; listed && i < len(m.Files); i++ {
		if other := &m.Files[i]; other.From <= f.To && other.To >= f.From {
			damage, err := other.inspect(ctx, dir)
			if err != nil {
				return false, err
			}
			listed = damage == nil
		}
	}
	if listed || from == nil {
		return listed, nil
	}
	log, err := readExtent(ctx, from)
	if err == nil {
		_, err = verifyPage(ctx, from, m.end())
	}
	if err != nil || slices.ContainsFunc(log.undone, func(gap [2]eventstore.Position) bool { return f.From <= gap[1] && f.To >= gap[0] }) {
		return false, err
	}
	if f.From > log.dropped || f.To > log.dropped {
		return f.From > log.dropped, nil
	}
	// The file lies in the dropped range, so it may hold the events that retention preserved, with which a new archive
	// begins. It is redundant if the log still has the same number of events in that range.
	kept := &counter{to: io.Discard}
	if err := from.Copy(ctx, kept, f.From, f.To, true); err != nil {
		return false, err
	}
	f.Events = kept.lines
	return f.each(dir, func(*wire.Event, []byte) error { return nil }) == nil, nil
}

// extent describes which events are missing from a log.
type extent struct {
	dropped   eventstore.Position      // retention has dropped events up to here
	droppedAt eventstore.Position      // position of the log.dropped event that records the drop
	undone    [][2]eventstore.Position // ranges undone by restores, with their first and last position
}

func readExtent(ctx context.Context, from Source) (x extent, err error) {
	begins := map[eventstore.ChainPoint]extent{{}: {}} // the dropped range for each possible start of the hash chain; map keys omit the digest
	for _, kind := range []eventstore.Kind{eventstore.LogDropped, eventstore.LogRestored} {
		for e, err := range from.Events(ctx, kind, 0) {
			var data struct {
				To           eventstore.Position `json:"to"`
				LastPosition eventstore.Position `json:"lastPosition"`
				Digest       string              `json:"digest"`
			}
			if err != nil {
				return x, fmt.Errorf("ask which events the log has: %w", err)
			}
			// Ignore the decoding error for log.restored: its "to" field is an object, which Unmarshal skips. If
			// lastPosition is missing, all earlier events count as undone, which is the safe assumption.
			if err := json.Unmarshal(e.Data, &data); kind == eventstore.LogRestored {
				x.undone = append(x.undone, [2]eventstore.Position{data.LastPosition + 1, e.Position - 1})
				continue
			} else if err != nil {
				return x, fmt.Errorf("read the event at position %d: %w", e.Position, err)
			}
			x.dropped, x.droppedAt = data.To, e.Position
			begins[eventstore.ChainPoint{Seal: e.Position}] = x // where the hash chain starts if retention has kept some events
			if data.Digest == "" {
				data.To = 0 // the log had no hash chain yet when these events were dropped
			}
			begins[eventstore.ChainPoint{To: data.To}] = x
		}
	}
	if x.dropped == 0 || len(x.undone) == 0 || x.undone[len(x.undone)-1][1] < x.droppedAt {
		return x, nil
	}
	// Ask the log where it really begins. A restore from an archive brings dropped events back, which can undo some or
	// all of the log.dropped events.
	page, err := from.Verify(ctx, eventstore.ChainPoint{})
	if err != nil {
		return x, fmt.Errorf("ask where the log begins: %w", err)
	}
	if then, known := begins[eventstore.ChainPoint{To: page.Begin.To, Seal: page.Begin.Seal}]; known {
		x.dropped, x.droppedAt = then.dropped, then.droppedAt
	}
	return x, nil
}
