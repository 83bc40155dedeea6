package archive

import (
	"cmp"
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// maxFilesHeldBack is how many files a run writes after the event of an erasure, before it applies that erasure so that retention
// can go on. A shorter run applies all erasures at its end, where they share the rewrite of a file.
const maxFilesHeldBack = 16

// runProgress lets the status and retention follow a long run of a Follower.
type runProgress struct {
	follower   *Follower
	dir        storage.Store
	recovering bool // the last run did not finish, and nothing says that this one will fail too

	filesHeldBack int
	keptUpAt      time.Time        // when the run last looked for new events during an erasure
	heldAt        *domain.Position // the archive's end before the files that were added during an erasure; nil without any
}

// recordedProgress is what advanceArchivedToSQL returns.
type recordedProgress struct {
	heldBack   bool // by an erasure
	unhindered bool // no erasure or repair waits for the end of the run
	failed     bool // the status shows a failure
}

// advanceArchivedToSQL records how far the log is archived. It holds retention before the first message.erased event after
// position $4, which has not been applied to the files yet: that event is all that stops brokers from serving the erased content
// from the archive. The archive counts as ending there too, unless the erasure is under way, which holds retention at $5.
const advanceArchivedToSQL = `-- archive.advanceArchivedTo
update leat.archiver a
set archived_to = greatest(a.archived_to, case when $5::bigint is null then least($2, u.position) else $2 end),
    held_at = least(u.position, $5),
    files = $3
from (select min(e.position) - 1 as position from leat_core.rare_log('{message.erased}', $4) e where e.position > $4) u
where a.location = $1
returning coalesce(u.position < $2, false),
          coalesce(u.position >= $2, true) and a.damaged = '{}' and not exists (select from leat.archive_erasures),
          a.failure <> ''`

// record records the manifest's end. If that fails, the next file or the end of the run makes up for it.
func (p *runProgress) record(ctx context.Context) (r recordedProgress) {
	m := &p.follower.manifest
	_ = p.follower.pool.QueryRow(ctx, advanceArchivedToSQL, p.dir.String(), m.Last(), len(m.Files), m.Erased, p.heldAt).Scan(&r.heldBack, &r.unhindered, &r.failed)
	return r
}

// goesOn reports whether the run may go on to the events that were sealed since it began. That is the fastest way to catch up,
// but erasures and repairs need a new run.
func (p *runProgress) goesOn(ctx context.Context) bool {
	r := p.record(ctx)
	return r.unhindered && !r.failed
}

// afterFile records a new file.
func (p *runProgress) afterFile(ctx context.Context) error {
	f := p.follower
	r := p.record(ctx)
	if r.failed && r.unhindered && p.recovering { // the file shows that the failure of the last run is over
		p.recovering = false
		_, err := f.pool.Exec(ctx, recordFailureSQL, p.dir.String(), "")
		return eventstore.FromPg(err)
	}
	if !r.heldBack {
		p.filesHeldBack = 0
		return nil
	}
	p.filesHeldBack++
	if p.filesHeldBack < maxFilesHeldBack {
		return nil
	}
	p.filesHeldBack = 0
	if err := erase.ApplyArchived(ctx, &f.manifest, f.source, p.dir); err != nil {
		return err
	}
	p.record(ctx)
	return nil
}

// watchfulSource is a Source that knows when new events are due to be archived.
type watchfulSource interface {
	ArchiveIsBehind(ctx context.Context) (bool, error)
}

// keepUpInterval is how often a run that is busy with erasures looks for new events.
const keepUpInterval = time.Second

// applyRequests carries out erasures, and archives new events meanwhile, because a search can take days.
func (p *runProgress) applyRequests(ctx context.Context, requests []*erase.Request) (done []int64, err error) {
	f := p.follower
	archiver := erase.Archiver{AfterFile: func() error { return p.afterFile(ctx) }}
	if source, ok := f.source.(watchfulSource); ok {
		archiver.KeepUp = func(ctx context.Context) error { return p.keepUp(ctx, source) }
	}
	p.keptUpAt = time.Now()
	defer func() { p.heldAt = nil }()
	return erase.ApplyRequests(ctx, &f.manifest, f.source, p.dir, requests, archiver)
}

// keepUp is erase.Archiver.KeepUp.
func (p *runProgress) keepUp(ctx context.Context, source watchfulSource) error {
	if time.Since(p.keptUpAt) < keepUpInterval {
		return nil
	}
	defer func() { p.keptUpAt = time.Now() }()
	if behind, err := source.ArchiveIsBehind(ctx); err != nil || !behind {
		return err
	}
	f := p.follower
	p.heldAt = cmp.Or(p.heldAt, new(f.manifest.Last()))
	p.record(ctx)
	return writer.CatchUp(ctx, &f.manifest, f.source, p.dir, func(_, _ domain.Position) { p.record(ctx) })
}
