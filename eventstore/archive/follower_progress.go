package archive

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/storage"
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
}

// recordedProgress is what advanceArchivedToSQL returns.
type recordedProgress struct {
	heldBack   bool // by an erasure
	unhindered bool // no erasure or repair waits for the end of the run
	failed     bool // the status shows a failure
}

// advanceArchivedToSQL records how far the log is archived, but stops before the first message.erased event after position $4,
// which has not been applied to the files yet. This makes retention keep that event, which is all that stops brokers
// from serving the erased content from the archive.
const advanceArchivedToSQL = `-- archive.advanceArchivedTo
update leat.archiver
set archived_to = greatest(archived_to, least($2, (select min(e.position) - 1 from leat_core.rare_log('{message.erased}', $4) e where e.position > $4))),
    files = $3
where location = $1
returning archived_to < $2, archived_to >= $2 and damaged = '{}' and not exists (select from leat.archive_erasures), failure <> ''`

// record records the manifest's end. If that fails, the next file or the end of the run makes up for it.
func (p *runProgress) record(ctx context.Context) (r recordedProgress) {
	m := &p.follower.manifest
	_ = p.follower.pool.QueryRow(ctx, advanceArchivedToSQL, p.dir.String(), m.Last(), len(m.Files), m.Erased).Scan(&r.heldBack, &r.unhindered, &r.failed)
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
