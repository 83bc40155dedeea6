package archive

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// unappliedSQL returns the events with unapplied erasures: erased messages that still have a payload, and events edited
// by erasures after $1.
const unappliedSQL = `-- archive.unapplied
select e.position
from leat.events x, unnest(x.message_ids) i (id), leat.events e
where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and e.position = i.id and e.payload is not null
union
select d.position from leat_core.edited_events($1) d`

const erasePayloadsSQL = `-- archive.erasePayloads
with erased as (
    update leat.events e
    set payload = null, headers = jsonb_build_object('leat-erased', x.position)
    from leat.events x, unnest(x.message_ids) i (id)
    where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and e.position = i.id and e.payload is not null
    returning x.data ? 'archived' as archived
)
select count(*) from erased where archived`

const applyEditsSQL = `-- archive.applyEdits
select leat_core.apply_edits(x.position)
from (
    select x.position from leat.events x
    where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and x.position > $1 and x.data ? 'edits'
    order by x.position
) x`

// applyErasures applies the erasures that an interrupted leat archive run did not apply to the files.
func (r *Restore) applyErasures(ctx context.Context, tx pgx.Tx) error {
	rows, _ := tx.Query(ctx, unappliedSQL, r.manifest.Erased)
	positions, err := pgx.CollectRows(rows, pgx.RowTo[eventstore.Position])
	if err != nil || len(positions) == 0 {
		return err
	}
	redaction, err := eventstore.BeginRedaction(ctx, tx, positions)
	if err != nil {
		return err
	}
	var unplanned int64
	if err := tx.QueryRow(ctx, erasePayloadsSQL).Scan(&unplanned); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, applyEditsSQL, r.manifest.Erased); err != nil {
		return err
	}
	if unplanned > 0 {
		r.notef("The erasure of %d messages in the archive was interrupted, so their keys and failures are back. Run leat erase --archive.", unplanned)
	}
	return redaction.Finish(ctx, "leat")
}
