package outbox

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
)

// row is a waiting message.
type row struct {
	channel string
	id      int64
	expired bool
	message api.Message
}

// rowColumns omits a time to deliver that has passed, because the broker refuses one that is a day old.
const rowColumns = `o.name, coalesce(o.id, 0), coalesce(o.expires_at <= now(), false), o.payload, coalesce(o.routing_key, ''), o.headers::text,
    coalesce(o.content_type, ''), coalesce(o.priority, 0), case when o.deliver_at > now() then o.deliver_at end, o.expires_at,
    coalesce(o.dedup_id, ''), o.caused_by`

// readRows runs a query that selects rowColumns.
func readRows(ctx context.Context, tx pgx.Tx, sql string, args ...any) (all []row, err error) {
	var (
		r row
		m = &r.message
	)
	rows, _ := tx.Query(ctx, sql, args...) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{
		&r.channel, &r.id, &r.expired, &m.PayloadBase64, &m.RoutingKey, (*[]byte)(&m.Headers),
		&m.ContentType, &m.Priority, &m.DeliverAt, &m.ExpiresAt, &m.DedupID, &m.CausedBy,
	}, func() error {
		all = append(all, r)
		r = row{}
		return nil
	})
	return all, err
}

// part names the rows of one channel in a batch. It is stored as JSON.
type part struct {
	Channel string  `json:"channel"`
	IDs     []int64 `json:"ids"`
}

// partsOf groups consecutive rows of a channel.
func partsOf(rows []row) (parts []part) {
	for i := range rows {
		if i == 0 || rows[i].channel != rows[i-1].channel {
			parts = append(parts, part{Channel: rows[i].channel})
		}
		last := &parts[len(parts)-1]
		last.IDs = append(last.IDs, rows[i].id)
	}
	return parts
}

const deleteRowsSQL = `-- outbox.deleteRows
delete from leat.outbox o where o.channel = $1 and o.id = any ($2)`

func deleteRows(ctx context.Context, tx pgx.Tx, parts []part) error {
	var statements pgx.Batch
	for _, p := range parts {
		statements.Queue(deleteRowsSQL, p.Channel, p.IDs)
	}
	return tx.SendBatch(ctx, &statements).Close()
}

// progress is the outbox's side of the protocol. The zero value is that of a new outbox.
type progress struct {
	number  int64 // increases with each change
	name    string
	last    mark  // the last one that the broker has confirmed
	expired int64 // rows that have expired so far

	token string // of the pending batch; "" if there is none
	parts []part // of the pending batch
	age   time.Duration
}

const readProgressSQL = `-- outbox.readProgress
select p.number, p.name, p.version, p.last_token, p.forwarded, p.expired, p.token, p.parts, clock_timestamp() - p.written_at
from leat.outbox_progress p
order by p.number desc
limit 1`

func readProgress(ctx context.Context, db querier) (p progress, err error) {
	err = db.QueryRow(ctx, readProgressSQL).Scan(&p.number, &p.name, &p.last.version, &p.last.Token, &p.last.Forwarded, &p.expired, &p.token, &p.parts, &p.age)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return p, fmt.Errorf("read the outbox's progress: %w", err)
	}
	return p, nil
}

// writeProgressSQL replaces the row by one with a higher key. Under an old snapshot, an update would make each
// read pass all earlier versions.
const writeProgressSQL = `-- outbox.writeProgress
with replaced as (delete from leat.outbox_progress p where p.number = $1)
insert into leat.outbox_progress (number, name, version, last_token, forwarded, expired, token, parts)
values ($1 + 1, $2, $3, $4, $5, $6, $7, $8)`

func (p *progress) write(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, writeProgressSQL, p.number, p.name, p.last.version, p.last.Token, p.last.Forwarded, p.expired, p.token, p.parts)
	return err
}

// settle ends the pending batch as the ledger has decided.
func (p *progress) settle(ctx context.Context, tx pgx.Tx, outcome mark) error {
	parts := p.parts
	p.last, p.token, p.parts = outcome, "", nil
	if outcome.Void {
		return nil
	}
	return deleteRows(ctx, tx, parts)
}

// stamp makes rows the pending batch, and returns them. It deletes those that have expired instead, and returns them apart.
func (p *progress) stamp(ctx context.Context, tx pgx.Tx, rows []row) (live []row, expired []part, err error) {
	if isExpired := func(r row) bool { return r.expired }; slices.ContainsFunc(rows, isExpired) {
		gone := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return !r.expired })
		p.expired += int64(len(gone))
		rows, expired = slices.DeleteFunc(rows, isExpired), partsOf(gone)
		err = deleteRows(ctx, tx, expired)
	}
	if len(rows) > 0 {
		p.token, p.parts = rand.Text(), partsOf(rows)
	}
	return rows, expired, err
}

const pendingRowsSQL = `-- outbox.pendingRows
select ` + rowColumns + `
from (select o.channel as name, o.* from leat.outbox o where o.channel = $1 and o.id = any ($2)) o
order by o.id`

// pendingRows reads the rows of the pending batch again. It returns none if the batch has to be voided, because
// one of them has expired or was deleted.
func (p *progress) pendingRows(ctx context.Context, tx pgx.Tx) (all []row, err error) {
	for _, part := range p.parts {
		rows, err := readRows(ctx, tx, pendingRowsSQL, part.Channel, part.IDs)
		if err != nil || len(rows) < len(part.IDs) || slices.ContainsFunc(rows, func(r row) bool { return r.expired }) {
			return nil, err
		}
		all = append(all, rows...)
	}
	return all, nil
}

// The backoff doubles from a quarter of a second up to 15 s, unless the broker asks for more.
const refuseSQL = `-- outbox.refuse
insert into leat.outbox_refusals (channel, id, error, attempts, refused_at, retry_at)
select $1, $2, $3, a.earlier + 1, now(), now() + greatest($4, least(interval '250 ms' * 2 ^ least(a.earlier, 10), interval '15 s'))
from coalesce((select r.attempts from leat.outbox_refusals r where r.channel = $1 and r.id = $2), 0) a (earlier)
on conflict (channel) do update
set (id, error, attempts, refused_at, retry_at) = (excluded.id, excluded.error, excluded.attempts, excluded.refused_at, excluded.retry_at)
returning attempts`

// refusal is a row that the broker has refused.
type refusal struct {
	channel    string
	id         int64
	reason     string
	retryAfter time.Duration
}

// write holds the channel back until the next attempt, and returns the number of attempts so far.
func (r *refusal) write(ctx context.Context, tx pgx.Tx) (attempts int, err error) {
	err = tx.QueryRow(ctx, refuseSQL, r.channel, r.id, r.reason, r.retryAfter).Scan(&attempts)
	return attempts, err
}
