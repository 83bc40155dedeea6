package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// The background scrub reads each file once per this many archive intervals, 30 days by default, but no faster than
// scrubBytesPerSecond.
const (
	intervalsPerScrubPass = 720
	scrubBytesPerSecond   = 1 << 20 // bytes per second
)

// integrityChecker holds the state of the integrity checks. They only read the archive, so they need not wait for a run.
type integrityChecker struct {
	sync.Mutex
	listing *layout.Listing // during a check
	guard   ownerGuard
}

// After a large file, scrubbed_at lies some minutes in the future. More than a day means that the clock was ahead.
const checksDueSQL = `-- archive.checksDue
select a.archived_to,
       coalesce((select b.first_position from leat.log_begin b), 1),
       coalesce((select b.event from leat.log_begin b), 0),
       case when a.wanted_to <= a.archived_to then a.wanted_to else 0 end,
       a.files > 0 and (a.scrubbed_at + a.every * $2::float8 / greatest(a.files, 1) <= clock_timestamp()
           or a.scrubbed_at > clock_timestamp() + interval '1 day'),
       a.scrubbed_from,
       a.damaged,
       a.wanted_kept
from leat.archiver a
where a.location = $1 and not a.needs_takeover`

// dueChecks describes the integrity checks that are due.
type dueChecks struct {
	archivedTo                 domain.Position
	logBegin, lastDropPosition domain.Position // where the complete part of the log begins, and the position of the log.dropped event
	checkRequestedTo           domain.Position // retention waits for the files up to here to be checked; 0: it is not waiting
	scrubDue                   bool
	scrubbedFrom               domain.Position
	damagedFiles               []string
	keptRangesToCheck          positionRanges // positions of events that compaction has kept, and that retention now waits to drop
}

type positionRanges = pgtype.Multirange[pgtype.Range[int64]]

// anyDamaged reports whether the manifest or one of the files is already known to be damaged.
func (c *dueChecks) anyDamaged(files []layout.File) bool {
	return slices.ContainsFunc(c.damagedFiles, layout.IsPart) || slices.ContainsFunc(files, func(file layout.File) bool { return slices.Contains(c.damagedFiles, file.Name) })
}

// Check verifies the archive files whose events retention is about to drop from the log, and reports whether retention
// should try again. If retention is not waiting, it occasionally verifies one of the other files. Any damage found is
// repaired by the next Run. Check may be called during a Run.
func (f *Follower) Check(ctx context.Context) (released bool, err error) {
	return f.runDueChecks(ctx, true)
}

func (f *Follower) runDueChecks(ctx context.Context, scrub bool) (released bool, err error) {
	f.checker.Lock()
	defer f.checker.Unlock()
	dir := f.dir.With(ctx)
	var c dueChecks
	err = f.pool.QueryRow(ctx, checksDueSQL, dir.String(), intervalsPerScrubPass).
		Scan(&c.archivedTo, &c.logBegin, &c.lastDropPosition, &c.checkRequestedTo, &c.scrubDue, &c.scrubbedFrom, &c.damagedFiles, &c.keptRangesToCheck)
	if errors.Is(err, pgx.ErrNoRows) {
		return false, nil
	} else if c.scrubDue = c.scrubDue && scrub; err != nil || c.checkRequestedTo == 0 && len(c.keptRangesToCheck) == 0 && !c.scrubDue {
		return false, eventstore.FromPg(err)
	}
	if f.checker.listing, err = f.reader.Listing(ctx); err == nil {
		err = layout.CheckEnd(f.checker.listing.Last(), c.archivedTo)
	}
	if err == nil && (c.checkRequestedTo > 0 || len(c.keptRangesToCheck) > 0) { // a file that another database has rewritten matches its digest too
		err = f.checker.guard.checkLogCoversArchive(ctx, dir, f.checker.listing, false)
	}
	if err == nil && c.checkRequestedTo > 0 {
		released, err = f.checkExpiredEventFiles(ctx, dir, &c)
	}
	if err == nil && len(c.keptRangesToCheck) > 0 && !released {
		released, err = f.checkKeptEventFiles(ctx, dir, &c)
	}
	if err == nil && c.scrubDue && !released {
		err = f.scrub(ctx, dir, &c)
	}
	if err != nil {
		_, _ = f.pool.Exec(ctx, recordFailureSQL, dir.String(), err.Error()) // the caller reports the error in any case
		return false, fmt.Errorf("check the archive %s: %w", dir, err)
	}
	return released, nil
}

// recordCheckedToSQL records how far the archive has been checked, provided that the digest $4 proves that the files belong to
// this log.
const recordCheckedToSQL = `-- archive.recordCheckedTo
update leat.archiver set checked_to = $2, checked_at = clock_timestamp(), wanted_to = nullif(wanted_to, $2)
where location = $1 and leat_core.digest_at($3) = $4`

// checkExpiredEventFiles reads the files from the beginning of the log to the position that retention wants to drop.
func (f *Follower) checkExpiredEventFiles(ctx context.Context, dir storage.Store, c *dueChecks) (intact bool, err error) {
	var files []layout.File
	for file := range f.checker.listing.Files() {
		if file.From <= c.checkRequestedTo && (file.To >= c.logBegin || file.Kept() && file.Seal == c.lastDropPosition) {
			files = append(files, *file)
		}
	}
	if len(files) == 0 || c.checkRequestedTo < c.logBegin || c.anyDamaged(files) {
		return false, nil
	}
	if intact, err = f.verifyFiles(ctx, dir, files); err != nil || !intact {
		return false, err
	}
	last := &files[len(files)-1]
	done, err := f.pool.Exec(ctx, recordCheckedToSQL, dir.String(), c.checkRequestedTo, last.To, last.Digest.String())
	if err == nil && done.RowsAffected() == 0 {
		return false, fmt.Errorf("the log has no seal for the end of %s: the archive belongs to another log", last.Name)
	}
	return err == nil, eventstore.FromPg(err)
}

// maxKeptCheckBytes limits what one call of checkKeptEventFiles reads, because archiving waits for it.
const maxKeptCheckBytes = 256 << 20

// recordKeptCheckedSQL records that the wanted positions $2 are checked up to $3, or all of them for null. So are the other
// positions of their files, which begin at $4 and end at $5.
const recordKeptCheckedSQL = `-- archive.recordKeptChecked
update leat.archiver a
set wanted_kept = a.wanted_kept - c.positions, checked_kept = a.checked_kept + c.positions
from (
    select $2::int8multirange * int8multirange(int8range(null, $3, '[]')) + coalesce(range_agg(int8range(f.low, f.high, '[]')), '{}') as positions
    from unnest($4::bigint[], $5::bigint[]) f (low, high)
) c
where a.location = $1 and a.wanted_kept = $2`

// checkKeptEventFiles reads the next files with events that compaction has kept, and that retention now wants to drop.
func (f *Follower) checkKeptEventFiles(ctx context.Context, dir storage.Store, c *dueChecks) (intact bool, err error) {
	var (
		files       []layout.File
		lows, highs []int64
		size        int64
		upTo        *int64
	)
	wanted := c.keptRangesToCheck
	for file := range f.checker.listing.Files() {
		low, high := int64(file.From), int64(file.To)
		for len(wanted) > 0 && wanted[0].Upper <= low {
			wanted = wanted[1:]
		}
		if len(wanted) == 0 || wanted[0].Lower > high {
			continue
		}
		files = append(files, *file)
		lows = append(lows, low)
		highs = append(highs, high)
		if size += file.Size; size >= maxKeptCheckBytes {
			upTo = &high
			break
		}
	}
	if c.anyDamaged(files) {
		return false, nil
	}
	if intact, err = f.verifyFiles(ctx, dir, files); err != nil || !intact {
		return false, err
	}
	_, err = f.pool.Exec(ctx, recordKeptCheckedSQL, dir.String(), c.keptRangesToCheck, upTo, lows, highs)
	return err == nil, eventstore.FromPg(err)
}

const recordScrubProgressSQL = `-- archive.recordScrubProgress
update leat.archiver set scrubbed_from = $3, scrubbed_at = clock_timestamp() + $4::interval where location = $1 and scrubbed_from = $2`

// scrub reads the next file of the background check. It goes backwards, so a pass ends however fast the archive grows.
func (f *Follower) scrub(ctx context.Context, dir storage.Store, c *dueChecks) error {
	var before, last *layout.File
	for last = range f.checker.listing.Files() {
		if last.From < c.scrubbedFrom {
			before = last
		}
	}
	file := cmp.Or(before, last)
	if file == nil {
		return nil
	}
	if _, err := f.verifyFiles(ctx, dir, []layout.File{*file}); err != nil {
		return err
	}
	_, err := f.pool.Exec(ctx, recordScrubProgressSQL, dir.String(), c.scrubbedFrom, file.From, time.Duration(file.Size)*(time.Second/scrubBytesPerSecond))
	return eventstore.FromPg(err)
}

// recordDamagedFilesSQL updates the list of damaged files. Newly found damage triggers an archiver run, and invalidates the last
// integrity check.
const recordDamagedFilesSQL = `-- archive.recordDamagedFiles
update leat.archiver
set damaged = array(select unnest(damaged) except select unnest($2::text[]) union select unnest($3::text[]) order by 1),
    unfinished = unfinished or not damaged @> $3,
    checked_to = case when damaged @> $3 then checked_to else 0 end,
    checked_kept = case when damaged @> $3 then checked_kept else '{}' end
where location = $1`

// recordDamagedFiles records which of some files are damaged.
func (f *Follower) recordDamagedFiles(ctx context.Context, inspected, damaged []string) error {
	_, err := f.pool.Exec(ctx, recordDamagedFilesSQL, f.dir.String(), inspected, append([]string{}, damaged...))
	return eventstore.FromPg(err)
}

// verifyFiles reads some files and the parts of the manifest that list them, and records their damage.
func (f *Follower) verifyFiles(ctx context.Context, dir storage.Store, files []layout.File) (intact bool, err error) {
	var names, damaged []string
	checks := map[string]func(context.Context, storage.Store) (damage, err error){}
	for i := range files {
		checks[files[i].Name] = files[i].Inspect
	}
	for p, listed := range f.checker.listing.Parts() {
		if slices.ContainsFunc(listed, func(file layout.File) bool { return checks[file.Name] != nil }) {
			checks[p.Name] = p.Inspect
		}
	}
	for name, check := range checks {
		damage, err := check(ctx, dir)
		if err != nil {
			return false, err
		}
		names = append(names, name)
		if damage != nil {
			damaged = append(damaged, name)
		}
	}
	if intact = len(damaged) == 0; !intact { // an erasure may have replaced the files meanwhile
		if f.checker.listing, err = f.reader.Listing(ctx); err != nil {
			return false, err
		}
		damaged = slices.DeleteFunc(damaged, func(name string) bool { return !f.checker.listing.Lists(name) })
	}
	return intact, f.recordDamagedFiles(ctx, names, damaged)
}
