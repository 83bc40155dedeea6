package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// lockRetryInterval is how often upkeep asks for the lock of an archive that has another writer.
const lockRetryInterval = 250 * time.Millisecond

// whenUnlocked repeats an attempt until it has found the archive without another writer.
func whenUnlocked(ctx context.Context, attempt func() error) error {
	for {
		if err := attempt(); !errors.Is(err, storage.ErrLocked) {
			return err
		} else if !supervise.Sleep(ctx, lockRetryInterval) {
			return ctx.Err()
		}
	}
}

// changeLocked locks an archive, refreshes its manifest m, and calls change. After an error, m has no entries.
func changeLocked(dir storage.Store, m *layout.Manifest, change func(*layout.Manifest) error) error {
	unlock, err := dir.Lock()
	if err != nil {
		return err
	}
	current, err := m.Refresh(dir)
	if err == nil && len(current.Files) == 0 {
		err = layout.CheckFilled(dir)
	}
	if err == nil {
		*m = current
		err = change(m)
	}
	if err != nil {
		m.Forget()
	}
	return errors.Join(err, unlock())
}

// upkeepBetweenRuns returns an Upkeep that waits for other writers, and keeps the manifest in m.
func upkeepBetweenRuns(ctx context.Context, dir storage.Store, m *layout.Manifest) writer.Upkeep {
	return writer.Upkeep{Dir: dir, Locked: func(change func(*layout.Manifest) error) error {
		return whenUnlocked(ctx, func() error { return changeLocked(dir, m, change) })
	}}
}

// AddIndexes builds the index and the filter of each file that lacks them, or whose index is from an earlier release. It
// returns the manifest and the number of files indexed, and calls progress after each file. It needs no broker, and works in
// steps between the runs of one. An interruption loses only the current step.
func AddIndexes(ctx context.Context, location string, progress func(done, end domain.Position)) (all Manifest, added int, err error) {
	var (
		m   layout.Manifest
		dir storage.Store
	)
	err = whenUnlocked(ctx, func() error {
		return (&ownerGuard{mustExist: true}).withLockedArchive(ctx, location, func(store storage.Store, swept *layout.Manifest) error {
			dir, m = store, *swept
			return nil
		})
	})
	if err != nil {
		return all, 0, err
	}
	files := slices.Clone(m.Files)
	run := &writer.Indexing{Upgrade: true, Damage: new(layout.DamageList), Progress: func(n int) { progress(files[n-1].To, files[len(files)-1].To) }}
	upkeep := upkeepBetweenRuns(ctx, dir, &m)
	if err = upkeep.AddIndexes(ctx, files, run); err == nil {
		err = upkeep.Merge(ctx, filter.Plan(m.Filtered()))
	}
	return manifestOf(&m), run.Added, cmp.Or(err, run.Damage.Err())
}

// repairIndexes replaces the damaged indexes and filters of a locked archive, and returns the number of their files.
func repairIndexes(ctx context.Context, dir storage.Store, m *layout.Manifest, damage *layout.DamageList) (int, error) {
	run := &writer.Indexing{Damage: damage, Progress: func(int) {}}
	upkeep := writer.Upkeep{Dir: dir, Locked: func(change func(*layout.Manifest) error) error { return change(m) }}
	err := upkeep.AddIndexes(ctx, slices.Clone(m.Files), run)
	return run.Added, err
}

// mergeFilters does the merges that are due after a run of leat archive.
func mergeFilters(ctx context.Context, location string, m *layout.Manifest) error {
	dir, err := storage.At(ctx, location)
	if err != nil {
		return err
	}
	return upkeepBetweenRuns(ctx, dir, m).Merge(ctx, filter.Plan(m.Filtered()))
}

// merger is the state of Follower.Merge.
type merger struct {
	turn sync.Mutex                     // held by a run, or while a merge is recorded; it guards Follower.manifest
	due  atomic.Pointer[[]filter.Merge] // as of the last run
}

// planMerges notes the merges that are due after a successful run.
func (f *Follower) planMerges() { f.merger.due.Store(new(filter.Plan(f.manifest.Filtered()))) }

// Merge merges the filters that the runs of this Follower have left, so that a search makes few requests. It may be called during
// a Run, and holds up the next one only while it saves the manifest. After an error, it does nothing until another run has ended.
func (f *Follower) Merge(ctx context.Context) error {
	plan := f.merger.due.Swap(nil)
	if plan == nil {
		return nil
	}
	dir := f.dir.With(ctx)
	upkeep := writer.Upkeep{Dir: dir, Locked: func(change func(*layout.Manifest) error) error {
		return whenUnlocked(ctx, func() error { return f.changeBetweenRuns(dir, change) })
	}}
	if err := upkeep.Merge(ctx, *plan); err != nil {
		return fmt.Errorf("archive to %s: %w", dir, err)
	}
	return nil
}

func (f *Follower) changeBetweenRuns(dir storage.Store, change func(*layout.Manifest) error) error {
	f.merger.turn.Lock()
	defer f.merger.turn.Unlock()
	return changeLocked(dir, &f.manifest, func(m *layout.Manifest) error {
		if m.Owner.Database != f.guard.identity.ID {
			return fmt.Errorf("%s %w", dir, errOtherOwner)
		}
		f.merger.due.Store(nil) // a run has planned the merges that this change records
		return change(m)
	})
}
