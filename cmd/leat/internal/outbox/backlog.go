package outbox

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// Limits of a batch. A request may have 10,000 messages, 16 MiB and 100 parts, and the ledger's mark is one of each.
const (
	batchRows  = 5000
	batchBytes = 2 << 20 // a batch ends with the row that reaches this size
	batchParts = 99
)

// backlog is what one forwarder knows of the waiting rows: their channels, and where each begins. With it, a batch reads
// neither the rows of a channel that is held back, nor the deleted ones that an old snapshot keeps in the index.
// The zero value knows nothing, and finds all rows again.
type backlog struct {
	channels map[string]*cursor
	snapshot string // of the last discovery; the cursors cover all rows that it sees
	origin   string // identifies the server and the table, outside of which the snapshot means nothing

	limit        int       // of the rows in a batch, while they grow again after a refusal; 0: batchRows
	suspect      int64     // ID of a row that may have caused a refusal, and gets a batch of its own
	wasRetry     bool      // the last batch was the retry of a refused row
	inOrderUntil time.Time // batches are not regrouped until then, because the broker has refused one that was
}

// cursor is the place of a channel that may have waiting rows.
type cursor struct {
	first     int64     // no known row has a lower ID
	refused   bool      // the channel is held back. Its first row is retried in a batch of its own, which voids no other channel's
	notBefore time.Time // of that retry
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
		c.refused, c.notBefore = false, time.Time{}
	}
	var (
		channel string
		wait    time.Duration
	)
	rows, _ := tx.Query(ctx, refusalsSQL) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&channel, &wait}, func() error {
		if c := b.channels[channel]; c != nil {
			c.refused = true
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

// choose returns the channels of the next batch, and its limit of rows: either all channels that are not held back, or the one whose
// retry has been due for longest. Retries get at most every other batch, however many they are.
func (b *backlog) choose() (channels []string, limit int) {
	var retry string
	now := time.Now()
	for channel, c := range b.channels {
		if !c.refused {
			channels = append(channels, channel)
		} else if !c.notBefore.After(now) && (retry == "" || c.notBefore.Before(b.channels[retry].notBefore)) {
			retry = channel
		}
	}
	b.wasRetry = retry != "" && (len(channels) == 0 || !b.wasRetry)
	if b.wasRetry {
		return []string{retry}, 1
	}
	return channels, cmp.Or(b.limit, batchRows)
}

// next returns the rows of the next batch. tx has to read from one snapshot: otherwise a transaction that commits
// after the discovery could have some of its rows before a cursor, and the later ones would overtake them.
func (b *backlog) next(ctx context.Context, tx pgx.Tx) ([]row, error) {
	if _, err := b.discover(ctx, tx); err != nil {
		return nil, err
	}
	if err := b.readRefusals(ctx, tx); err != nil {
		return nil, err
	}
	channels, limit := b.choose()
	s := selection{limit: limit, suspect: b.suspect, mayRegroup: time.Now().After(b.inOrderUntil)}
	if err := b.merge(ctx, tx, channels, &s); err != nil || len(s.keys) == 0 {
		return nil, err
	}
	return readRows(ctx, tx, s.parts())
}

// passed notes that the broker has stored a batch. After a retry, or a suspect, that has passed alone, the next rows may well be
// refused. So batches then start small, and double.
func (b *backlog) passed(parts []part) {
	switch {
	case len(parts) > 0 && parts[0].IDs[0] == b.suspect, b.wasRetry:
		b.limit, b.suspect = 2, 0
	case b.limit*2 >= batchRows:
		b.limit = 0
	default:
		b.limit *= 2
	}
}

// narrow has the next batches find the row that has caused a refusal. They keep the order, because no channel is held back yet.
// suspect is the first row that may be the cause, or 0 if the broker has named none. It reports whether the batch had only that row.
func (b *backlog) narrow(parts []part, suspect int64) (found bool) {
	found = countRows(parts) == 1
	switch {
	case found && b.wasRetry:
	case found:
		b.limit, b.suspect = 0, 0
	case suspect != 0:
		b.suspect = suspect
	default:
		b.limit = 1
	}
	return found
}
