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
	"leat/eventstore"
)

// rowKey identifies a row.
type rowKey struct {
	channel string
	id      int64
}

// row is a waiting message.
type row struct {
	rowKey
	message api.Message
	call    api.OutboxCall
	// deadline is the message's ExpiresAt by this host's clock, which may differ from the database's.
	deadline time.Time
	expired  bool
}

// part names consecutive rows of a batch that have the same channel, in ascending order. It is stored as JSON.
type part struct {
	Channel string  `json:"channel"`
	IDs     []int64 `json:"ids"`
}

func addToParts(parts []part, key rowKey) []part {
	if len(parts) == 0 || parts[len(parts)-1].Channel != key.channel {
		parts = append(parts, part{Channel: key.channel})
	}
	last := &parts[len(parts)-1]
	last.IDs = append(last.IDs, key.id)
	return parts
}

// partsOf groups consecutive rows of a channel.
func partsOf(rows []row) (parts []part) {
	for i := range rows {
		parts = addToParts(parts, rows[i].rowKey)
	}
	return parts
}

func countRows(parts []part) (n int) {
	for _, p := range parts {
		n += len(p.IDs)
	}
	return n
}

// isRegrouped reports whether some rows come before others with lower IDs.
func isRegrouped(parts []part) bool {
	for i := 1; i < len(parts); i++ {
		if before := parts[i-1].IDs; parts[i].IDs[0] < before[len(before)-1] {
			return true
		}
	}
	return false
}

// fromSpansSQL finds the rows that spansOf names. It leaves the planner no choice: with the statistics of an empty table, that would
// compare each row of a channel with each element of a list of IDs.
const fromSpansSQL = `
from unnest($1::text[], $2::bigint[], $3::bigint[]) s (channel, first, last)
cross join lateral (select o.ctid, o.* from leat.outbox o where o.channel = s.channel and o.id between s.first and s.last order by o.id offset 0) o`

// spansOf returns the arguments of fromSpansSQL: the channel, and the first and last ID, of each run of consecutive IDs.
func spansOf(parts []part) []any {
	var (
		channels      []string
		firsts, lasts []int64
	)
	for _, p := range parts {
		for i, id := range p.IDs {
			if i > 0 && id == p.IDs[i-1]+1 {
				lasts[len(lasts)-1] = id
			} else {
				channels, firsts, lasts = append(channels, p.Channel), append(firsts, id), append(lasts, id)
			}
		}
	}
	return []any{channels, firsts, lasts}
}

// readRowsSQL omits a time to deliver that has passed, because the broker refuses one that is a day old. It also omits the headers that
// a handler has copied from an earlier call. An outbox may lack the column client, and the name then refers to that of the outer query.
const readRowsSQL = `-- outbox.readRows
select r.*
from (select null::text as client offset 0) missing
cross join lateral (
    select o.channel, o.id, o.payload, o.routing_key, (o.headers - '{leat-outbox-client,leat-outbox-time}'::text[])::text, o.content_type,
        o.priority, case when o.deliver_at > statement_timestamp() then o.deliver_at end, o.expires_at, coalesce(o.dedup_id, ''), o.caused_by,
        coalesce(client, ''), o.created_at, statement_timestamp()` + fromSpansSQL + `
) r`

// readRows returns the rows that parts name, in that order, as far as they exist.
func readRows(ctx context.Context, tx pgx.Tx, parts []part) ([]row, error) {
	var (
		r     row
		m     = &r.message
		now   time.Time
		all   = make([]row, 0, countRows(parts))
		began = time.Now()
	)
	rows, _ := tx.Query(ctx, readRowsSQL, spansOf(parts)...) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{
		&r.channel, &r.id, &m.PayloadBase64, &m.RoutingKey, (*[]byte)(&m.Headers), &m.ContentType,
		&m.Priority, &m.DeliverAt, &m.ExpiresAt, &m.DedupID, &m.CausedBy, &r.call.Client, &r.call.At, &now,
	}, func() error {
		if m.ExpiresAt != nil {
			r.deadline, r.expired = began.Add(m.ExpiresAt.Sub(now)), !m.ExpiresAt.After(now)
		}
		if !eventstore.IsLabel(r.call.Client) { // which characters leat.publish refuses depends on the database's locale
			r.call.Client = ""
		}
		all = append(all, r)
		r = row{}
		return nil
	})
	return all, err
}

const deleteRowsSQL = `-- outbox.deleteRows
delete from leat.outbox d where d.ctid = any (array(select o.ctid` + fromSpansSQL + `))`

func deleteRows(ctx context.Context, tx pgx.Tx, parts []part) error {
	_, err := tx.Exec(ctx, deleteRowsSQL, spansOf(parts)...)
	return err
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

// settle ends the pending batch as the ledger has decided. It returns the rows that it has set aside.
func (p *progress) settle(ctx context.Context, tx pgx.Tx, outcome mark) (aside []part, err error) {
	parts := p.parts
	p.last, p.token, p.parts = outcome, "", nil
	if outcome.Void {
		return setAside(ctx, tx, parts, outcome.Conflicts)
	}
	return nil, deleteRows(ctx, tx, parts)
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

// pendingRows reads the rows of the pending batch again. It returns none if the batch has to be voided, because
// one of them has expired or was deleted.
func (p *progress) pendingRows(ctx context.Context, tx pgx.Tx) ([]row, error) {
	rows, err := readRows(ctx, tx, p.parts)
	if err != nil || len(rows) < countRows(p.parts) || slices.ContainsFunc(rows, func(r row) bool { return r.expired }) {
		return nil, err
	}
	return rows, nil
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
	rowKey
	reason     string
	retryAfter time.Duration
}

// write holds the channel back until the next attempt, and returns the number of attempts so far.
func (r *refusal) write(ctx context.Context, tx pgx.Tx) (attempts int, err error) {
	err = tx.QueryRow(ctx, refuseSQL, r.channel, r.id, r.reason, r.retryAfter).Scan(&attempts)
	return attempts, err
}
