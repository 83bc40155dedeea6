package projection

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api/internal/apptx"
	"leat/eventstore/domain"
)

// offsetRows holds a replication point's rows of the offsets table. Key n has the last applied message of partition n. The
// negative key -1-n has a bookkeeping row, which records the broker's last check of that partition's stored offset.
type offsetRows map[int]domain.StoredOffset

// lockedRows holds a replication point's rows of the offsets table, and says which of them the transaction has locked.
type lockedRows struct {
	rows       offsetRows
	lockedKeys []int
}

// offsetStore accesses one point's rows in the offsets table.
type offsetStore struct {
	table         string // quoted identifier
	stream, point string
}

const isTableMissingSQL = `-- projection.isTableMissing
select to_regclass($1) is null`

// ensureTable creates the offsets table if it is missing, and checks that it can be used.
func (c offsetStore) ensureTable(ctx context.Context, tx *apptx.Tx) error {
	if err := tx.CreateTable(ctx, c.table, isTableMissingSQL, "leat_offsets", `stream text not null, point text not null, partition integer not null,
		stream_offset bigint not null, message_id bigint not null, primary key (stream, point, partition)`); err != nil {
		return err
	}
	if err := c.checkPrivileges(ctx, tx); err != nil {
		return err
	}
	_, err := c.read(ctx, tx) // fails if the table has other columns
	return err
}

// checkPrivileges fails if the role cannot use the offsets table. It runs only at the start. Later a missing privilege
// counts as an outage, because a restore grants them last.
func (c offsetStore) checkPrivileges(ctx context.Context, tx *apptx.Tx) error {
	var denied *string
	if err := tx.Row(ctx, `-- projection.denied
		select string_agg(p, ', ') from unnest(array['SELECT', 'INSERT', 'UPDATE']) p
		where not has_any_column_privilege($1::text, p)`, c.table).Scan(&denied); err != nil || denied == nil {
		return err
	}
	return fmt.Errorf("the database role needs %s on the offsets table", *denied)
}

// advisoryLockKeySQL is the advisory lock key of a replication point. The locks are shared and block nobody: they only mark
// the projectors' sessions, so that frozen ones can be found and terminated.
const advisoryLockKeySQL = `hashtext(concat_ws('/', to_regclass($4)::oid, $1::text, $2::text))`

// lock locks offset rows against other projectors until the transaction ends. A failure to lock does not count as a
// failure of a message.
func (c offsetStore) lock(ctx context.Context, tx *apptx.Tx, locked []int) (lockedRows, error) {
	h := lockedRows{rows: offsetRows{}, lockedKeys: locked}
	err := tx.Exec(ctx, `-- projection.announce
		select set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '5s'), true),
			array_agg(pg_advisory_xact_lock_shared(`+advisoryLockKeySQL+`, p)::text)
		from unnest($3::text::integer[]) p`, c.stream, c.point, arrayText(locked), c.table)
	if err == nil && len(locked) > 0 {
		err = tx.Exec(ctx, `-- projection.lock
			insert into `+c.table+` as c select $1::text, $2::text, p, -1, 0 from unnest($3::text::integer[]) p order by p
			on conflict (stream, point, partition) do update set stream_offset = c.stream_offset`, c.stream, c.point, arrayText(locked))
	}
	if err != nil {
		return h, newDatabaseOutage(err)
	}
	stored, err := c.read(ctx, tx)
	if err != nil {
		return h, newDatabaseOutage(err)
	}
	for _, row := range stored {
		h.rows[row.Partition] = row
	}
	return h, nil
}

func (c offsetStore) read(ctx context.Context, tx *apptx.Tx) (stored []domain.StoredOffset, err error) {
	collect := func(row pgx.Row) error {
		var o domain.StoredOffset
		err := row.Scan(&o.Partition, &o.Offset, &o.MessageID)
		stored = append(stored, o)
		return err
	}
	err = tx.Query(ctx, collect, `-- projection.read
		select partition, stream_offset, message_id from `+c.table+` where stream = $1 and point = $2`, c.stream, c.point)
	return stored, err
}

// arrayText returns numbers as the text of an array, because not every driver can send a slice.
func arrayText[N int | int64](numbers []N) string {
	return "{" + strings.Join(strings.Fields(strings.Trim(fmt.Sprint(numbers), "[]")), ",") + "}"
}

// bindToLog records the log of the offsets, and fails if they belong to another.
func (c offsetStore) bindToLog(ctx context.Context, tx *apptx.Tx, log domain.LogID) error {
	var other string
	err := tx.Row(ctx, `-- projection.other_log
		select lpad(to_hex(message_id), 16, '0') from `+c.table+`
		where stream = $1 and point = 'leat:' || $2 and message_id <> ('x' || $3)::bit(64)::bigint
		  and exists (select from `+c.table+` where stream = $1 and point = $2 and stream_offset >= 0)`,
		c.stream, c.point, string(log)).Scan(&other)
	if err == nil {
		return offsetMismatchError(fmt.Sprintf("The offsets of point %s in %s belong to log %s, but this broker has log %s. If the stream has "+
			"moved, and the read model has all of its earlier messages, delete these offsets and start again.", c.point, c.table, other, log))
	}
	if errors.Is(err, pgx.ErrNoRows) {
		err = tx.Exec(ctx, `-- projection.adopt
			insert into `+c.table+` select $1::text, 'leat:' || $2, -1, -1, id from (select ('x' || $3)::bit(64)::bigint) log (id)
			where not exists (select from `+c.table+` where stream = $1 and point = 'leat:' || $2 and message_id = id)
			on conflict (stream, point, partition) do update set message_id = excluded.message_id`, c.stream, c.point, string(log))
	}
	if err != nil {
		return newDatabaseOutage(err)
	}
	return nil
}

// save writes the new offsets to the locked rows of the offsets table.
func (c offsetStore) save(ctx context.Context, tx *apptx.Tx, h lockedRows) error {
	if len(h.lockedKeys) == 0 {
		return nil
	}
	var streamOffsets, ids []int64
	for _, n := range h.lockedKeys {
		streamOffsets = append(streamOffsets, int64(h.rows[n].Offset))
		ids = append(ids, int64(h.rows[n].MessageID))
	}
	err := tx.Exec(ctx, `-- projection.save
		update `+c.table+` c set stream_offset = n.stream_offset, message_id = n.message_id
		from unnest($3::text::integer[], $4::text::bigint[], $5::text::bigint[]) n (partition, stream_offset, message_id)
		where c.stream = $1 and c.point = $2 and c.partition = n.partition`,
		c.stream, c.point, arrayText(h.lockedKeys), arrayText(streamOffsets), arrayText(ids))
	if err != nil {
		return fmt.Errorf("save offsets %s: %w", c.table, err)
	}
	return nil
}

func (c offsetStore) terminateIdleLockers(ctx context.Context, tx *apptx.Tx, locked []int, idle time.Duration) (ended bool, err error) {
	err = tx.Row(ctx, `-- projection.evict
		select coalesce(bool_or(pg_terminate_backend(a.pid)), false)
		from pg_stat_activity a
		where a.datname = current_database() and a.wait_event_type = 'Client'
		  and a.state_change < clock_timestamp() - make_interval(secs => $5)
		  and a.pid in (
			select l.pid from pg_locks l
			where l.locktype = 'advisory' and l.objsubid = 2 and l.classid = `+advisoryLockKeySQL+`::oid and l.objid::integer = any ($3::text::integer[]))`,
		c.stream, c.point, arrayText(locked), c.table, idle.Seconds()).Scan(&ended)
	return ended, err
}
