package eventstore

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

const (
	// OutboxPrefix and an outbox's name make the name of its stream.
	OutboxPrefix = "leat-outbox."
	// OutboxKey is the routing key of that stream's messages.
	OutboxKey = "leat-outbox"
)

// Outbox is a table in an application's own database, as far as the broker knows it. It exists for as long as the stream in which
// its forwarders record their batches (cmd/leat/internal/outbox). All times are by the clock of the broker's database.
type Outbox struct {
	Name    string
	Version int64     // the number of batches that its stream has recorded
	Now     time.Time // when this was read

	ReportedAt     *time.Time // nil: it has never reported
	ForwardedUntil *time.Time // every row that was written before has left it; nil: no forwarder could tell yet
	Report         OutboxReport

	// A forwarder can neither report nor forward without a broker, so these count only the time in which one was serving.
	Silent time.Duration // since the last report; 0 if a forwarder that does not report has taken over
	Behind time.Duration // the wait of the oldest row, up to the last report
}

// Stream returns the name of the outbox's stream, on which all rights on the outbox depend.
func (o *Outbox) Stream() string { return OutboxPrefix + o.Name }

// OutboxReport is what a forwarder has seen in its outbox. It is stored as JSON.
type OutboxReport struct {
	Waiting       int64       `json:"waiting"`
	OldestSeconds float64     `json:"oldestSeconds"` // the age of the oldest waiting row
	Refused       int64       `json:"refused"`
	RefusedRows   []OutboxRow `json:"refusedRows"`
	SetAside      int64       `json:"setAside"`
	SetAsideRows  []OutboxRow `json:"setAsideRows"`
	Forwarded     int64       `json:"forwarded"`
	Expired       int64       `json:"expired"`
	Duplicates    int64       `json:"duplicates"`
	Unroutable    int64       `json:"unroutable"`
	Failure       string      `json:"failure"`
}

// OutboxRow is a row that the broker has refused.
type OutboxRow struct {
	Row     int64  `json:"row"`
	Channel string `json:"channel"`
	Error   string `json:"error"`
}

// outboxColumns measures a wait by the broker that has served through most of it. Like leat_core.idle_for, it takes off that
// broker's downtime, but no more than would reach beyond its last outage. A batch that is much newer than the last report
// comes from a forwarder of 1.15.0, as after a rollback.
const outboxColumns = `
select substr(c.name, length('` + OutboxPrefix + `') + 1),
       coalesce(k.version, 0),
       clock_timestamp(),
       o.reported_at,
       o.forwarded_until,
       coalesce(o.report, '{}'),
       case when (select e.at from leat_core.event(k.message_id) e limit 1) > o.reported_at + interval '30 s' then '0' else greatest(w.silent, '0') end,
       greatest(w.behind, '0')
from leat.channels c
left join leat.outboxes o on o.channel_id = c.id
left join lateral (
    select k.version, k.message_id from leat.stream_keys k
    where k.channel_id = c.id and k.routing_key = '` + OutboxKey + `'
    order by k.version desc
    limit 1
) k on true
cross join lateral (
    select max(b.served_at - least(quiet + b.downtime, greatest(quiet, b.resumed_at))) as silent,
           max(o.reported_at - least(waiting + b.downtime, greatest(waiting, b.resumed_at))) as behind
    from leat.brokers b
    cross join greatest(b.since, o.reported_at) quiet
    cross join greatest(b.since, o.reported_at - (o.report -> 'oldestSeconds')::float8 * interval '1 s') waiting
    where o.channel_id is not null and b.until > clock_timestamp()
) w
where c.kind = 'stream' and c.deleted_at is null`

// outboxesSQL has a range for the index of names, which cannot serve LIKE in most collations. Its ends sort the same in all of them.
const outboxesSQL = `-- eventstore.outboxes` + outboxColumns + `
  and c.name between 'leat-outbox' and 'leat-outbp'
  and c.name like '` + OutboxPrefix + `_%'
order by c.name`

// Outboxes lists the outboxes by name.
func (s *Store) Outboxes(ctx context.Context) ([]Outbox, error) {
	rows, _ := s.pool.Query(ctx, outboxesSQL) // CollectRows returns the error
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Outbox])
	if err != nil {
		return nil, fmt.Errorf("list the outboxes: %w", FromPg(err))
	}
	return all, nil
}

const outboxSQL = `-- eventstore.outbox` + outboxColumns + `
  and c.name = $1`

// Outbox returns one outbox, or fails with ChannelNotFound.
func (s *Store) Outbox(ctx context.Context, name string) (Outbox, error) {
	rows, _ := s.pool.Query(ctx, outboxSQL, OutboxPrefix+name) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Outbox])
	if err != nil {
		return Outbox{}, fmt.Errorf("read the outbox %s: %w", name, FromPg(err))
	} else if len(found) == 0 {
		return Outbox{}, noOutboxError(name)
	}
	return found[0], nil
}

func noOutboxError(name string) error {
	return domain.NewError(domain.ChannelNotFound, "There is no outbox %q, because there is no stream %q.", name, OutboxPrefix+name)
}

// replaceReportSQL does not wait for the disk. If a crash loses it, an earlier report remains, which claims less.
const replaceReportSQL = `-- eventstore.replaceReport
update leat.outboxes o
set reported_at = clock_timestamp(), forwarded_until = case when $2 <= clock_timestamp() then $2 else o.forwarded_until end, report = $3
where o.channel_id = (select c.id from leat.channels c where c.name = $1 and c.deleted_at is null)
returning set_config('synchronous_commit', 'off', true)`

// firstReportSQL also removes the reports of the outboxes that were retired.
const firstReportSQL = `-- eventstore.firstReport
with retired as (
    delete from leat.outboxes o where not exists (select from leat.channels c where c.id = o.channel_id and c.deleted_at is null offset 0)
)
insert into leat.outboxes as o (channel_id, reported_at, forwarded_until, report)
select c.id, clock_timestamp(), case when $2 <= clock_timestamp() then $2 end, $3
from leat.channels c
where c.name = $1 and c.kind = 'stream' and c.deleted_at is null
on conflict (channel_id) do update set reported_at = excluded.reported_at`

// ReportOutbox replaces the last report of an outbox, or fails with ChannelNotFound. If forwardedUntil is nil or in the future,
// the earlier one stays. The reports of several forwarders may come in any order, because a time that was true once stays true.
func (s *Store) ReportOutbox(ctx context.Context, name string, forwardedUntil *time.Time, report OutboxReport) error {
	for _, sql := range []string{replaceReportSQL, firstReportSQL} {
		written, err := s.pool.Exec(ctx, sql, OutboxPrefix+name, forwardedUntil, report)
		if err != nil {
			return fmt.Errorf("store the report of the outbox %s: %w", name, FromPg(err))
		} else if written.RowsAffected() > 0 {
			return nil
		}
	}
	return noOutboxError(name)
}

const forgetOutboxErrorsSQL = `-- eventstore.forgetOutboxErrors
update leat.outboxes o set report = o.report - '{failure,refusedRows,setAsideRows}'::text[]`

// ForgetOutboxErrors removes the errors from all reports, because they may quote a message. The report of a silent or retired outbox
// would keep them for good. A forwarder that runs reports again those that still apply.
func (s *Store) ForgetOutboxErrors(ctx context.Context) error {
	if _, err := s.pool.Exec(ctx, forgetOutboxErrorsSQL); err != nil {
		return fmt.Errorf("remove the errors from the reports of outboxes: %w", FromPg(err))
	}
	return nil
}
