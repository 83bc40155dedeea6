package outbox

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// Limits of a batch. A request may have 10,000 messages, 16 MiB and 100 parts, and the ledger's mark is one of each.
const (
	batchRows     = 5000
	batchBytes    = 2 << 20 // a batch ends with the row that reaches this size
	batchChannels = 99
)

// backlog is what one forwarder knows of the waiting rows: their channels, and where each begins. With it, a batch reads
// neither the rows of a channel that is held back, nor the deleted ones that an old snapshot keeps in the index.
// The zero value knows nothing, and finds all rows again.
type backlog struct {
	channels map[string]*cursor
	snapshot string // of the last discovery; the cursors cover all rows that it sees
	origin   string // identifies the server and the table, outside of which the snapshot means nothing
	turn     int64  // counts the batches
	wasAlone bool   // the last batch was that of an isolated channel
}

// cursor is the place of a channel that may have waiting rows.
type cursor struct {
	first int64 // no known row has a lower ID
	turn  int64 // the last batch that has read the channel
	// A channel with a limit is isolated: it gets batches of its own, with at most so many rows, so that its
	// refusals void no other channel's batch.
	limit     int
	notBefore time.Time
}

// emptySnapshot sees no transaction.
const emptySnapshot = "1:1:"

// discoverSQL finds the rows that have committed since the snapshot $1. It goes by transaction, because a late commit can have
// any ID. A restored table may have transaction IDs from the future, which only the first discovery reads. OFFSET keeps the
// planner from reading the whole primary key for its order.
const discoverSQL = `-- outbox.discover
select pg_current_snapshot()::text, concat(pg_postmaster_start_time(), ' ', pg_relation_filenode('leat.outbox')),
    array_agg(c.channel), array_agg(c.first)
from (
    select n.channel, min(n.id) as first
    from (
        select o.channel, o.id from leat.outbox o
        where o.xid >= pg_snapshot_xmax($1::text::pg_snapshot)
          and o.xid < case when $1 = '` + emptySnapshot + `' then '9223372036854775807' else pg_snapshot_xmax(pg_current_snapshot()) end
        union all
        select o.channel, o.id from leat.outbox o
        where o.xid = any (array(select x from pg_snapshot_xip($1::text::pg_snapshot) x where pg_visible_in_snapshot(x, pg_current_snapshot())))
        offset 0
    ) n
    group by n.channel
) c`

// discover adds the rows that have committed since its last call, and reports whether there are any.
func (b *backlog) discover(ctx context.Context, db querier) (arrived bool, err error) {
	var (
		snapshot, origin string
		channels         []string
		firsts           []int64
	)
	if err := db.QueryRow(ctx, discoverSQL, cmp.Or(b.snapshot, emptySnapshot)).Scan(&snapshot, &origin, &channels, &firsts); err != nil {
		return false, fmt.Errorf("look for new rows: %w", err)
	}
	if b.snapshot == "" {
		b.channels = map[string]*cursor{}
	} else if origin != b.origin {
		*b = backlog{}
		return b.discover(ctx, db)
	}
	b.snapshot, b.origin = snapshot, origin
	for i, channel := range channels {
		if c := b.channels[channel]; c != nil {
			c.first = min(c.first, firsts[i])
		} else {
			b.channels[channel] = &cursor{first: firsts[i]}
		}
	}
	return len(channels) > 0, nil
}

// A refusal lasts as long as its row.
const refusalsSQL = `-- outbox.refusals
with ended as (
    delete from leat.outbox_refusals r
    where not exists (select from leat.outbox o where o.channel = r.channel and o.id = r.id offset 0)
    returning r.channel
)
select r.channel, r.retry_at - clock_timestamp()
from leat.outbox_refusals r
where r.channel not in (select e.channel from ended e)`

// readRefusals holds back the channels whose refused row is not due for a retry.
func (b *backlog) readRefusals(ctx context.Context, tx pgx.Tx) error {
	for _, c := range b.channels {
		c.notBefore = time.Time{}
	}
	var (
		channel string
		wait    time.Duration
	)
	rows, _ := tx.Query(ctx, refusalsSQL) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&channel, &wait}, func() error {
		if c := b.channels[channel]; c != nil {
			c.limit = max(c.limit, 1)
			c.notBefore = time.Now().Add(min(wait, idleInterval)) // an operator may skip the row meanwhile
		}
		return nil
	})
	return err
}

// untilDue returns the time until a channel can be sent, or idleInterval if that is shorter.
func (b *backlog) untilDue() time.Duration {
	wait, now := idleInterval, time.Now()
	for _, c := range b.channels {
		wait = min(wait, c.notBefore.Sub(now))
	}
	return wait
}

// choose returns the channels of the next batch, and its limit of rows. The channels that have waited longest come first.
// Isolated ones get at most every other batch, however many they are.
func (b *backlog) choose() (channels []string, limit int) {
	var shared, isolated []string
	now := time.Now()
	for channel, c := range b.channels {
		switch {
		case c.notBefore.After(now):
		case c.limit > 0:
			isolated = append(isolated, channel)
		default:
			shared = append(shared, channel)
		}
	}
	byTurn := func(x, y string) int {
		return cmp.Or(cmp.Compare(b.channels[x].turn, b.channels[y].turn), cmp.Compare(b.channels[x].first, b.channels[y].first))
	}
	b.turn++
	b.wasAlone = len(isolated) > 0 && (len(shared) == 0 || !b.wasAlone)
	if b.wasAlone {
		channel := slices.MinFunc(isolated, byTurn)
		return []string{channel}, b.channels[channel].limit
	}
	slices.SortFunc(shared, byTurn)
	return shared[:min(len(shared), batchChannels)], batchRows
}

// nextRowsSQL returns the first rows of some channels, and a row of nulls for a channel that has none.
const nextRowsSQL = `-- outbox.nextRows
select ` + rowColumns + `
from (
    select c.name, o.*, sum(o.size) over (rows unbounded preceding) - o.size as bytes_before
    from unnest($1::text[], $2::bigint[]) c (name, first)
    left join lateral (select o.* from leat.outbox o where o.channel = c.name and o.id >= c.first order by o.id limit $3) o on true
    limit $3
) o
where o.id is null or o.bytes_before < $4`

// next returns the rows of the next batch, grouped by channel. tx has to read from one snapshot: otherwise a transaction
// that commits after the discovery could have some of its rows before a cursor, and the later ones would overtake them.
func (b *backlog) next(ctx context.Context, tx pgx.Tx) ([]row, error) {
	if _, err := b.discover(ctx, tx); err != nil {
		return nil, err
	}
	if err := b.readRefusals(ctx, tx); err != nil {
		return nil, err
	}
	channels, limit := b.choose()
	if len(channels) == 0 {
		return nil, nil
	}
	firsts := make([]int64, len(channels))
	for i, channel := range channels {
		firsts[i] = b.channels[channel].first
	}
	rows, err := readRows(ctx, tx, nextRowsSQL, channels, firsts, limit, batchBytes)
	for i := range rows {
		if r := &rows[i]; r.id == 0 {
			delete(b.channels, r.channel)
		} else if c := b.channels[r.channel]; c.turn != b.turn {
			c.turn, c.first = b.turn, r.id
		}
	}
	return slices.DeleteFunc(rows, func(r row) bool { return r.id == 0 }), err
}

// passed doubles the limit of isolated channels whose rows have left the outbox, until they share batches again.
func (b *backlog) passed(parts []part) {
	for _, p := range parts {
		if c := b.channels[p.Channel]; c != nil {
			if c.limit *= 2; c.limit >= batchRows {
				c.limit = 0
			}
		}
	}
}

// isolate narrows a refusal down to one row, over the next batches. suspects are the parts that may have caused it,
// and index is that of the refused message, or -1. It reports whether the first row of the only suspect is the cause.
func (b *backlog) isolate(suspects []part, index int) (found bool) {
	limit := max(index, 1)
	if len(suspects) > 1 {
		limit = batchRows
	}
	for _, p := range suspects {
		if c := b.channels[p.Channel]; c != nil {
			c.limit = limit
		}
	}
	return len(suspects) == 1 && (index == 0 || len(suspects[0].IDs) == 1)
}
