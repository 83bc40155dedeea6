package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// Repair reads every file of an archive. It copies the damaged ones from the log again, and rebuilds damaged indexes. It
// returns the manifest and the number of repaired files, and ArchiveDamaged if the log no longer has the events of some.
func Repair(ctx context.Context, from Source, location string) (all Manifest, repaired int, err error) {
	if _, _, _, err := openDamaged(ctx, location); err != nil { // edit would create an archive
		return all, 0, err
	}
	err = edit(ctx, from, location, func(dir storage.Store, m *Manifest) error {
		defer func() { all = *m }()
		var names []string
		for _, f := range m.Files {
			names = append(names, f.Name)
		}
		lost, err := m.repair(ctx, from, dir, names)
		if err != nil {
			return err
		}
		if repaired, err = m.addIndexes(ctx, dir, lost, func(_, _ eventstore.Position) {}); err != nil {
			return err
		}
		for i, name := range names {
			if m.Files[i].Name != name {
				repaired++
			}
		}
		if _, err := m.write(ctx, from, dir, "", func(_, _ eventstore.Position) {}); err != nil { // verification needs the new files' log.archived events
			return err
		}
		return lost.err()
	})
	return all, repaired, err
}

// repair checks the named files, and recreates the damaged ones from the log. It returns the damaged files whose
// events are no longer in the log.
func (m *Manifest) repair(ctx context.Context, from Source, dir storage.Store, suspects []string) (lost *damageList, err error) {
	if lost = new(damageList); len(suspects) == 0 {
		return lost, nil
	}
	if err := m.repairParts(ctx, dir, suspects); err != nil {
		return nil, err
	}
	log, err := readExtent(ctx, from)
	if err != nil {
		return nil, err
	}
	suspects = slices.Sorted(slices.Values(suspects))
	for i, f := range m.Files {
		if _, suspect := slices.BinarySearch(suspects, f.Name); !suspect {
			continue
		}
		damage, err := f.inspect(ctx, dir)
		switch {
		case err != nil:
			return nil, err
		case damage == nil:
		case f.From <= log.dropped && (!f.kept() || f.Seal != log.droppedAt):
			lost.add(f.blame(damage))
		default:
			if err := m.verifyLog(ctx, from, i); err != nil {
				return nil, fmt.Errorf("%w, and cannot be written again: %w", damage, err)
			}
			if err := m.copyAgain(ctx, from, dir, i); err != nil {
				return nil, err
			}
		}
	}
	return lost, nil
}

// repairParts checks the manifest's part files that are named in suspects, and rewrites the damaged ones.
func (m *Manifest) repairParts(ctx context.Context, dir storage.Store, suspects []string) error {
	for i, p := range m.parts {
		if !slices.Contains(suspects, p.Name) {
			continue
		}
		damage, err := p.inspect(ctx, dir)
		if damage != nil {
			m.parts[i].SHA256 = eventstore.Digest{} // clearing the digest makes save write this part of the manifest again
			err = m.save(dir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyLog checks that the log continues the archive, and that the log's copy of a file's events matches its seals.
func (m *Manifest) verifyLog(ctx context.Context, from Source, i int) error {
	var cursor eventstore.ChainPoint
	if i > 0 {
		cursor = m.Files[i-1].cursor()
	}
	for cursor.To < m.Files[i].To {
		page, err := verifyPage(ctx, from, cursor)
		if err != nil {
			return err
		} else if page.Seals == 0 {
			return errors.New("the log lacks its seals, or the archive belongs to another log")
		}
		cursor = page.End
	}
	_, err := verifyPage(ctx, from, m.end())
	return err
}

// copyAgain replaces a file with a new copy of its events in the log.
func (m *Manifest) copyAgain(ctx context.Context, from Source, dir storage.Store, i int) error {
	f := m.Files[i]
	f.Erased, f.Writer, f.Receipt = max(m.Erased, f.Erased+1), m.writer, "" // the new copy needs a different file name
	if err := f.fill(ctx, from, dir, f.Events, i == 0); err != nil {
		return fmt.Errorf("archive positions %d to %d again: %w", f.From, f.To, err)
	}
	f.Transactions = cmp.Or(m.Files[i].Transactions, f.Transactions) // keep the old transaction boundaries, which a restored log no longer knows
	return m.supersede(ctx, from, dir, i, &f)
}
