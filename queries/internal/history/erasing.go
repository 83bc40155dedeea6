package history

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// archiverState is read before the manifest, which then has all that was archived, and the erasures that have left the queue.
type archiverState struct {
	reached domain.Position // the archiver has written the archive up to here, and verified that it belongs to this log
	pending []archive.PendingErasure
}

// An erasure stays queued for as long as a file is damaged, although it has reached all others.
const archiverStateSQL = `-- queries.archiverState
select coalesce((select a.archived_to from leat.archiver a), 0),
       (select json_agg(json_build_object('Selection', x.selection, 'Last', x.last_position, 'Selected', x.selected))
        from leat.archive_erasures x, leat.archiver a
        where leat_core.erasure_is_due(x.due_at) and a.damaged = '{}')`

func (db *Database) archiverState(ctx context.Context) (s archiverState, err error) {
	err = db.Pool.QueryRow(ctx, archiverStateSQL).Scan(&s.reached, &s.pending)
	return s, err
}

// erasedSinceSQL lists the messages erased after a position. The archive still has their content until the archiver's
// next run.
const erasedSinceSQL = `-- queries.erasedSince
select unnest(e.message_ids)
from leat_core.rare_log('{message.erased}', $1) e
where e.position > $1
order by 1`

// loadErasures finds out what the log has erased, and the files have not.
func (a *Archive) loadErasures(ctx context.Context, pending []archive.PendingErasure) error {
	erased, err := stmt.Collect(ctx, a.db.Pool, pgx.RowTo[domain.MessageID], erasedSinceSQL, a.Files.Erased)
	a.erasing = archive.NewErasing(a.Files, erased, pending)
	return err
}

// IsErased reports whether an erasure covers a published message whose content may still be in the archive. If it cannot tell,
// the whole query fails.
func (a *Archive) IsErased(id domain.MessageID) bool {
	if a.erasing == nil || domain.Position(id) > a.End {
		return false
	}
	erased, err := a.erasing.Covers(id)
	a.failure = cmp.Or(a.failure, err)
	return erased || err != nil
}

// checkNotErased withholds a message that the log has erased, until the archive has erased it too.
func (a *Archive) checkNotErased(b *record.Creation) error {
	if !a.IsErased(b.Origin) {
		return nil
	}
	e := domain.NewError(domain.Busy, "Message %d is being erased in the archive; try again soon.", b.ID)
	e.RetryAfter = time.Second
	return e
}

var errArchiveErasing = &domain.Error{
	Code: domain.Busy, Index: -1, RetryAfter: time.Second,
	Message: "An erasure has yet to reach the archive; try again soon. If this lasts, the broker's status says why.",
}

// checkNotErasing returns errArchiveErasing if an erasure may yet change an archived event.
func (a *Archive) checkNotErasing(e *wire.Event) error {
	if a.erasing == nil {
		return nil
	}
	changes, err := a.erasing.MayChange(e)
	if err == nil && changes {
		return errArchiveErasing
	}
	return err
}
