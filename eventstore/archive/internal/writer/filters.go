package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// Upkeep adds indexes and merges filters. It reads and computes without the archive's lock, and needs it only to record a
// step's result. So archiving and erasures go on meanwhile, and a step leaves out the files that they have replaced.
type Upkeep struct {
	Dir storage.Store
	// Locked calls change with the current manifest, while the caller is the archive's only writer.
	Locked func(change func(*layout.Manifest) error) error
}

// save saves the entries that a step has changed. Upkeep puts no writer's name into the manifest, so a save without a change could
// bring back an earlier version in a bucket, and with it a writer that a sweep has fenced off.
func (u Upkeep) save(m *layout.Manifest, entries []int) error {
	if len(entries) == 0 {
		return nil
	}
	return m.SaveEntries(u.Dir, entries...)
}

// ErrFiltersDropped means that merges are complete, but that some files have lost their filters.
var ErrFiltersDropped = errors.New("searches are slower until leat archive --index has run")

// Merge carries out a plan, and the merges that are due after it.
func (u Upkeep) Merge(ctx context.Context, plan []filter.Merge) error {
	dropped := 0
	for len(plan) > 0 {
		var results []filter.Merged
		var failure error
		for i := 0; i < len(plan) && failure == nil; i++ {
			merged, err := plan[i].Write(ctx, u.Dir)
			if err == nil {
				results = append(results, merged)
			}
			failure = err
		}
		if len(results) == 0 {
			return fmt.Errorf("merge filters: %w", failure)
		}
		var applied appliedMerges
		err := u.Locked(func(m *layout.Manifest) error {
			applied = applyMerges(m, results)
			plan = filter.Plan(m.Filtered())
			return u.save(m, applied.entries)
		})
		dropped += applied.dropped
		for i := 0; err == nil && i < len(applied.unused); i++ {
			err = u.Dir.Remove(applied.unused[i])
		}
		if err = cmp.Or(failure, err); err != nil {
			return fmt.Errorf("merge filters: %w", err)
		}
	}
	if dropped > 0 {
		return fmt.Errorf("the filters of %d files are damaged: %w", dropped, ErrFiltersDropped)
	}
	return nil
}

// appliedMerges says what merges have changed in a manifest.
type appliedMerges struct {
	entries []int
	unused  []string // the indexes that no entry names any longer
	dropped int      // files that have lost a damaged filter
}

// applyMerges changes the entries that are still as the merges have found them.
func applyMerges(m *layout.Manifest, results []filter.Merged) (a appliedMerges) {
	for _, merged := range results {
		used := false
		for _, move := range merged.Moves {
			if move.File >= len(m.Files) || m.Files[move.File].Filtered() != move.Old {
				continue
			}
			m.Files[move.File].Filter = move.New
			a.entries = append(a.entries, move.File)
			a.unused = append(a.unused, move.Old.IndexName())
			if move.New == "" {
				a.dropped++
			} else {
				used = true
			}
		}
		if !used && merged.Name != "" {
			a.unused = append(a.unused, merged.Name)
		}
	}
	slices.Sort(a.unused)
	a.unused = slices.Compact(a.unused)
	return a
}

// A step of AddIndexes ends at any of these limits. They bound how long it holds the lock, its memory, and the work that an
// interruption loses.
const (
	maxStepFiles = 50
	maxStepBytes = 64 << 20
	maxStepTime  = time.Minute
)

// Indexing is a run of Upkeep.AddIndexes.
type Indexing struct {
	Upgrade  bool // also replace the intact indexes of earlier releases, whose files have no filters
	Damage   *layout.DamageList
	Progress func(files int) // the number of files that are done
	Added    int

	step      []indexedFile
	stepBytes int
	stepBegan time.Time
}

type indexedFile struct {
	number  int
	file    layout.File
	indexes *layout.Indexes
	err     error
}

// AddIndexes replaces the indexes and filters of some files, which are the first of the archive, if they are missing or damaged.
// It begins with the files that have no filter, so a run that resumes another has nothing to read first.
func (u Upkeep) AddIndexes(ctx context.Context, files []layout.File, run *Indexing) error {
	var others []int
	done := 0
	advance := func(i int, needed bool) (err error) {
		if err = ctx.Err(); err == nil && needed {
			err = u.index(ctx, run, i, files[i])
		}
		done++
		run.Progress(done)
		return err
	}
	for i := range files {
		if files[i].Filter != "" || !run.Upgrade {
			others = append(others, i)
		} else if err := advance(i, true); err != nil {
			return err
		}
	}
	var digests []domain.Digest
	err := u.finishStep(ctx, run)
	if err == nil {
		digests, err = u.filterDigests(ctx, files, others)
	}
	for n := 0; err == nil && n < len(others); n++ {
		var intact bool
		if intact, err = u.isIndexed(&files[others[n]], digests[n] != domain.Digest{}); err == nil {
			err = advance(others[n], !intact)
		}
	}
	if err != nil {
		return err
	}
	return u.finishStep(ctx, run)
}

// filterDigests reads the filters of some files, where merges have put them by now.
func (u Upkeep) filterDigests(ctx context.Context, files []layout.File, numbers []int) ([]domain.Digest, error) {
	current := make([]filter.File, len(numbers))
	err := u.Locked(func(m *layout.Manifest) error {
		for n, i := range numbers {
			if i < len(m.Files) && m.Files[i].Name == files[i].Name {
				current[n] = m.Files[i].Filtered()
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return filter.Digests(ctx, u.Dir, filter.Files{Len: len(current), At: func(n int) filter.File { return current[n] }})
}

// isIndexed reports whether a file has all that the release which has indexed it writes.
func (u Upkeep) isIndexed(f *layout.File, hasFilter bool) (bool, error) {
	x, err := f.ReadIndex(u.Dir)
	summary := f.ReadSummary()
	if x == nil || summary == nil {
		return false, err
	}
	if f.Filter == "" && summary.Version != index.CurrentVersion {
		return x.Detailed() && summary.Version == x.Summary().Version, nil
	}
	current := func(k *index.Keys) bool { return k.Version == index.CurrentVersion && k.ListsKinds() }
	return hasFilter && (f.Events == 0 || current(summary) && current(x.Summary())), nil
}

// index adds a file to the current step.
func (u Upkeep) index(ctx context.Context, run *Indexing, number int, f layout.File) error {
	if len(run.step) == 0 {
		run.stepBegan = time.Now()
	}
	built := indexedFile{number: number, file: f}
	built.err = f.WithVerified(u.Dir, func(file io.ReaderAt) (err error) {
		built.indexes, err = f.BuildIndexes(file)
		return err
	})
	run.step = append(run.step, built)
	if built.err == nil {
		run.stepBytes += built.indexes.Size()
	}
	if built.err == nil && len(run.step) < maxStepFiles && run.stepBytes < maxStepBytes && time.Since(run.stepBegan) < maxStepTime {
		return nil
	}
	return u.finishStep(ctx, run)
}

// finishStep stores the indexes of a step, and merges their filters. It writes them under the lock, because the index of a file
// that an erasure has replaced could confirm a guess at what was erased.
func (u Upkeep) finishStep(ctx context.Context, run *Indexing) error {
	step := run.step
	run.step, run.stepBytes = nil, 0
	if len(step) == 0 {
		return nil
	}
	var (
		plan    []filter.Merge
		failure error
		entries []int
	)
	err := u.Locked(func(m *layout.Manifest) error {
		for _, built := range step {
			switch {
			case built.number >= len(m.Files) || m.Files[built.number].Name != built.file.Name:
			case built.err != nil:
				failure = run.Damage.Absorb(ctx, built.err)
			default:
				if err := m.Files[built.number].SaveIndexes(u.Dir, built.indexes); err != nil {
					return err
				}
				entries = append(entries, built.number)
			}
		}
		plan = filter.Plan(m.Filtered())
		return u.save(m, entries)
	})
	if err == nil {
		run.Added += len(entries)
	}
	if err = cmp.Or(err, failure); err != nil {
		return err
	}
	if err := u.Merge(ctx, plan); !errors.Is(err, ErrFiltersDropped) { // this run checks those files too
		return err
	}
	return nil
}
