package archive

import (
	"context"

	"github.com/jackc/pgx/v5"
)

const finishErasuresSQL = `-- archive.finishErasures
select leat_core.finish_erasures()`

const lastTimeSQL = `-- archive.lastTime
select max(e.at) from (select e.at from leat.events e where e.position <= $1 order by e.position desc limit 100000) e`

const beginEpochSQL = `-- archive.beginEpoch
select (leat_core.begin_epoch($1, jsonb_strip_nulls(jsonb_build_object('archive', $2::text, 'missing', $3::jsonb))) ->> 'epoch')::bigint`

// missingSQL lists what the restore could not bring back, such as passwords. Each row is a note for the operator, with
// the names that it concerns.
const missingSQL = `-- archive.missing
with declared as (
    select distinct on (1) e.data ->> 'schedule' as name, e.kind
    from leat.events e
    join leat.channels c on c.id = e.channel_id and c.deleted_at is null
    where e.kind in ('schedule.declared', 'schedule.deleted') and leat_core.is_rare(e.kind, e.data)
    order by 1, e.position desc
)
select m.note || ': ' || string_agg(m.name, ', ' order by m.name) || '.'
from (
    select 'Set the passwords of these users again', u.name
    from leat.users u
    where u.has_password and not exists (select from leat.passwords p where p.user_name = u.name)
    union all
    select 'These tokens no longer work; create new ones', format('%s of %s', t.id, t.user_name)
    from leat.tokens t
    where t.revoked_at is null and coalesce(t.expires_at, 'infinity') > clock_timestamp()
      and not exists (select from leat.token_secrets s where s.id = t.id)
    union all
    select 'These mirrors resume after leat archive --takeover, and need their credentials in the broker''s environment', m.name from leat.mirrors m
    union all
    select 'These relays need their tables, which are not archived', r.name from leat.relays r where to_regclass(r.source) is null
    union all
    select 'These relays start again at the first row, because their release did not log progress', r.name from leat.relays r where r.cluster = 0
    union all
    select 'Declare these schedules again, because their release did not log the message', d.name
    from declared d
    where d.kind = 'schedule.declared' and not exists (select from leat.schedules s where s.name = d.name)
    union all
    select 'These republishes of an earlier release cannot be listed or resumed', e.position::text
    from leat.events e
    where e.kind = 'republish.started' and leat_core.is_rare(e.kind, e.data) and not exists (select from leat.republishes r where r.id = e.position)
) m (note, name)
group by m.note
order by m.note`

// finish begins a new epoch on the rebuilt read models, and releases the database to brokers.
func (r *Restore) finish(ctx context.Context, tx pgx.Tx) error {
	if err := tx.QueryRow(ctx, lastTimeSQL, r.result.To).Scan(&r.result.At); err != nil {
		return err
	}
	r.result.At = r.result.At.UTC()
	missing, err := r.finishGaps(ctx, tx)
	if err != nil {
		return err
	}
	batch := &pgx.Batch{}
	batch.Queue(`select leat_core.restore_log_identity()`)
	batch.Queue(`delete from leat.home`)
	batch.Queue(`select leat_core.notice_restore(true)`) // records the identity of this database
	batch.Queue(beginEpochSQL, r.result.At, r.manifest.digest(), missing).QueryRow(func(row pgx.Row) error { return row.Scan(&r.result.Epoch) })
	batch.Queue(finishErasuresSQL)
	batch.Queue(missingSQL).Query(func(rows pgx.Rows) (err error) {
		r.result.Notes, err = pgx.AppendRows(r.result.Notes, rows, pgx.RowTo[string])
		return err
	})
	batch.Queue(`delete from leat.archive_restore`)
	return tx.SendBatch(ctx, batch).Close()
}
