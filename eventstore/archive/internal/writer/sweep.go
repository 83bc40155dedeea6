package writer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// Swept lists the problems that a sweep found.
type Swept struct {
	Incomplete []string // listed files that are missing or truncated
	// Reports an unlisted file that was kept because the listed files of its range are damaged or have other events.
	// Erasures do not reach it.
	Spared error
}

// Sweep fences off earlier writers, and removes what a killed run left behind: unfinished files, and files that the
// manifest does not list. The manifest may be older than the files, so a file is deleted only if its events exist
// elsewhere. from may be nil.
func Sweep(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store) (found Swept, err error) {
	stored, err := m.TakeInventory(dir) // list before fencing off earlier writers, so none of these files can join the manifest later
	if err != nil {
		return found, err
	}
	found.Incomplete = stored.Incomplete()
	left := stored.Leftovers()
	_, known := stored.Others[layout.ManifestName]
	if i := slices.IndexFunc(left, func(name string) bool { return !layout.IsTemporary(name) }); !known && i >= 0 {
		return found, fmt.Errorf("%s has %s, but no %s: put it back, or archive into another folder", dir, left[i], layout.ManifestName)
	}
	for _, name := range slices.Clone(left) {
		f, finished := layout.ParseName(name)
		if !finished {
			continue
		}
		f.Size = stored.Others[name]
		switch redundant, err := isRedundantFile(ctx, m, from, dir, &f); {
		case err != nil:
			return found, err
		case redundant:
			continue
		case from == nil: // no log to compare with: keep the unlisted file until the archiver's next run
		case f.To > m.Last():
			return found, fmt.Errorf("%s does not list %s, whose events the log does not have: put back the newest %[1]s, or move that file away",
				layout.ManifestName, dir.Path(name))
		default:
			found.Spared = fmt.Errorf("%s does not list %s, whose events neither an intact file nor the log has: "+
				"put back the damaged file or the newest %[1]s, or move that file away",
				layout.ManifestName, dir.Path(name))
		}
		left = slices.DeleteFunc(left, func(other string) bool { return strings.HasPrefix(other, name) || layout.IsPart(other) })
	}
	if err := m.Fence(dir, !known); err != nil {
		return found, err
	}
	for _, name := range left {
		err = cmp.Or(dir.Remove(name), err)
	}
	return found, err
}

// Extent describes which events are missing from a log.
type Extent struct {
	droppedTo         domain.Position      // retention has dropped events up to here
	dropEventPosition domain.Position      // position of the log.dropped event that records the drop
	Undone            [][2]domain.Position // ranges undone by restores, with their first and last position
}

// undoes reports whether a range of positions overlaps one that a restore may have undone.
func (x Extent) undoes(from, to domain.Position) bool {
	return slices.ContainsFunc(x.Undone, func(gap [2]domain.Position) bool { return from <= gap[1] && to >= gap[0] })
}

// ReadExtent asks a log which events it lacks.
func ReadExtent(ctx context.Context, from Source) (x Extent, err error) {
	begins := map[domain.ChainPoint]Extent{{}: {}} // the dropped range for each possible start of the hash chain; map keys omit the digest
	for _, kind := range []domain.Kind{eventstore.LogDropped, eventstore.LogAdvanced, eventstore.LogRestored} {
		for e, err := range from.Events(ctx, kind, 0) {
			var data struct {
				To           domain.Position `json:"to"`
				LastPosition domain.Position `json:"lastPosition"`
				Digest       string          `json:"digest"`
			}
			if err != nil {
				return x, fmt.Errorf("ask which events the log has: %w", err)
			}
			// Ignore the decoding error for log.restored: its "to" field is an object, which Unmarshal skips. If
			// lastPosition is missing, all earlier events count as undone, which is the safe assumption.
			if err := json.Unmarshal(e.Data, &data); kind != eventstore.LogDropped {
				x.Undone = append(x.Undone, [2]domain.Position{data.LastPosition + 1, e.Position - 1})
				continue
			} else if err != nil {
				return x, fmt.Errorf("read the event at position %d: %w", e.Position, err)
			}
			x.droppedTo = data.To
			x.dropEventPosition = e.Position
			begins[domain.ChainPoint{Seal: e.Position}] = x // where the hash chain starts if retention has kept some events
			if data.Digest == "" {
				data.To = 0 // the log had no hash chain yet when these events were dropped
			}
			begins[domain.ChainPoint{To: data.To}] = x
		}
	}
	if x.droppedTo == 0 || len(x.Undone) == 0 || x.Undone[len(x.Undone)-1][1] < x.dropEventPosition {
		return x, nil
	}
	// Ask the log where it really begins. A restore from an archive brings dropped events back, which can undo some or
	// all of the log.dropped events.
	page, err := from.Verify(ctx, domain.ChainPoint{})
	if err != nil {
		return x, fmt.Errorf("ask where the log begins: %w", err)
	}
	if then, known := begins[domain.ChainPoint{To: page.Begin.To, Seal: page.Begin.Seal}]; known {
		x.droppedTo = then.droppedTo
		x.dropEventPosition = then.dropEventPosition
	}
	return x, nil
}

// Repair checks the named files, and recreates the damaged ones from the log. It returns the damaged files whose
// events are no longer in the log.
func Repair(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, suspects []string) (lost *layout.DamageList, err error) {
	lost = new(layout.DamageList)
	if len(suspects) == 0 {
		return lost, nil
	}
	if err := repairManifestParts(ctx, m, dir, suspects); err != nil {
		return nil, err
	}
	log, err := ReadExtent(ctx, from)
	if err != nil {
		return nil, err
	}
	suspects = slices.Sorted(slices.Values(suspects))
	for i, f := range m.Files {
		if _, suspect := slices.BinarySearch(suspects, f.Name); !suspect {
			continue
		}
		damage, err := f.Inspect(ctx, dir)
		switch {
		case err != nil:
			return nil, err
		case damage == nil:
		case f.From <= log.droppedTo && (!f.Kept() || f.Seal != log.dropEventPosition):
			lost.Add(f.Blame(damage))
		default:
			if err := verifyLog(ctx, m, from, i); err != nil {
				return nil, fmt.Errorf("%w, and cannot be written again: %w", damage, err)
			}
			if err := recopyFileFromLog(ctx, m, from, dir, i); err != nil {
				return nil, err
			}
		}
	}
	return lost, nil
}

// repairManifestParts checks the manifest's part files that are named in suspects, and rewrites the damaged ones.
func repairManifestParts(ctx context.Context, m *layout.Manifest, dir storage.Store, suspects []string) error {
	for _, p := range m.Parts {
		if !slices.Contains(suspects, p.Name) {
			continue
		}
		damage, err := p.Inspect(ctx, dir)
		if damage != nil {
			err = m.RepairPart(dir, p.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyLog checks that the log continues the archive, and that the log's copy of a file's events matches its seals.
func verifyLog(ctx context.Context, m *layout.Manifest, from Source, i int) error {
	var cursor domain.ChainPoint
	if i > 0 {
		cursor = m.Files[i-1].Cursor()
	}
	for cursor.To < m.Files[i].To {
		page, err := VerifyPage(ctx, from, cursor)
		if err != nil {
			return err
		} else if page.Seals == 0 {
			return errors.New("the log lacks its seals, or the archive belongs to another log")
		}
		cursor = page.End
	}
	_, err := VerifyPage(ctx, from, m.End())
	return err
}

// recopyFileFromLog replaces a file with a new copy of its events in the log.
func recopyFileFromLog(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, i int) error {
	f := m.Files[i]
	f.Erased = max(m.Erased, f.Erased+1) // the new copy needs a different file name
	f.Writer = m.Writer
	f.Receipt = ""
	if err := copyFromLog(ctx, &f, from, nil, dir, f.Events, i == 0); err != nil {
		return fmt.Errorf("archive positions %d to %d again: %w", f.From, f.To, err)
	}
	return Supersede(ctx, m, from, dir, i, &f)
}

// LastDropped returns the position up to which retention has dropped events, or 0.
func LastDropped(ctx context.Context, from Source) (domain.Position, error) {
	drop, err := LastDrop(ctx, from)
	return drop.To, err
}

// Drop describes a log.dropped event.
type Drop struct {
	To    domain.Position `json:"to"` // retention has dropped the events up to here
	Event domain.Position `json:"-"`
}

// LastDrop returns the newest drop, or the zero value.
func LastDrop(ctx context.Context, from Source) (Drop, error) {
	for attempt := 1; ; attempt++ {
		drop, err := readLastDrop(ctx, from)
		overtaken := errors.Is(err, &domain.Error{Code: domain.EventsGone}) // the read begins where retention drops
		if !overtaken || attempt == maxCopyAttempts {
			return drop, err
		}
	}
}

func readLastDrop(ctx context.Context, from Source) (drop Drop, _ error) {
	for e, err := range from.Events(ctx, eventstore.LogDropped, 0) {
		if err = cmp.Or(err, json.Unmarshal(e.Data, &drop)); err != nil {
			return Drop{}, fmt.Errorf("ask what the log has dropped: %w", err)
		}
		drop.Event = e.Position
	}
	return drop, nil
}

// Supersede puts a rewritten file in the place of an old one, which it deletes.
func Supersede(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, i int, f *layout.File) error {
	old := m.Files[i]
	m.Files[i] = *f
	if err := m.SaveEntries(dir, i); err != nil {
		return fmt.Errorf("write the manifest: %w", err)
	}
	return errors.Join(Note(ctx, from, f), old.Remove(dir))
}
