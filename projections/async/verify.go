package async

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
)

// Difference is a row of a projection that differs from the log. Either Log or View is nil.
type Difference struct {
	Projection string
	Channel    domain.ChannelID
	Log, View  json.RawMessage
}

// differencesSQL selects the rows that differ between two CTEs, "log" (expected) and "view" (stored). It is appended to
// a WITH clause that defines them.
const differencesSQL = `
select d.channel_id, to_jsonb(d) - '{logged,generation}'::text[] || jsonb_build_object('projection', $5::text), d.logged
from (
    select false as logged, v.* from (table view except all table log) v
    union all
    select true, l.* from (table log except all table view) l
) d
order by d.channel_id
limit $4`

const verifyFailuresSQL = `-- async.verifyFailures
with log as (` + failingKeysChunkedHeadSQL + failingKeysTailSQL + `
), view as (
    select generation, channel_id, routing_key, reason, failures, dead, first_at, last_at, last_message
    from leat.failing_keys
    where generation = $1
)` + differencesSQL

const verifyConsumersSQL = `-- async.verifyConsumers
with e as ( -- two rows per group of events, with its earliest and its latest time
    select *
    from leat_core.walk($q$
        select coalesce(x.channel_id, 0), left(coalesce(x.actor, ''), 200), x.kind, coalesce(x.data ->> 'reason', ''),
            unnest(array[min(x.at), max(x.at)]), unnest(array[sum(cardinality(x.message_ids)), 0])
        from leat.events x
        where x.position >= $1 and x.position < $2 and x.message_ids is not null
        group by 1, 2, 3, 4
    $q$, leat_core.parts($2, $3)) e (channel integer, actor text, kind leat.event_kind, reason text, at timestamptz, messages bigint)
), log as (` + consumerActivitySQL + `
), view as (
    select generation, channel_id, consumer, first_seen, last_seen, delivered, acked, failed, released
    from leat.consumer_activity
    where generation = $1
)` + differencesSQL

// Each row is either one counter of one minute, or a queue depth, which is the sum of its per-minute changes.
const verifyStatisticsSQL = `-- async.verifyStatistics
with counted as (
    select c.channel_id, c.minute, c.kind, sum(c.count) as count
    from leat_core.walk($q$
        select coalesce(e.channel_id, 0), date_bin('1 min', e.at, 'epoch'), case when e.kind = 'message.redriven' then 'message.recovered' else e.kind end,
            sum(coalesce(cardinality(e.message_ids), 1)
                + case when e.message_ranges is null then 0 else (select coalesce(sum(upper(r) - lower(r)), 0)::bigint from unnest(e.message_ranges) r) end)
        from leat.events e
        where e.position >= $1 and e.position < $2
        group by 1, 2, 3
    $q$, leat_core.parts($2, $3)) c (channel_id integer, minute timestamptz, kind leat.event_kind, count numeric)
    group by 1, 2, 3
), counters (name) as (
    select unnest('{published,copied,delivered,acked,retried,lease_expired,released,dead_lettered,recovered,expired,purged,discarded}'::text[])
), minutes as (
    select m.channel_id, m.minute, p.key as counter, p.value::bigint as count
    from leat.channel_minutes m
    cross join lateral jsonb_each(to_jsonb(m)) p
    where m.generation = $1 and p.value <> '0' and p.key = any (array(table counters) || '{waiting,dead}')
), live as (
    select c.id from leat.channels c where c.deleted_at is null
), log as (
    select c.channel_id, c.minute, k.name, c.count
    from counted c
    join counters k on c.kind::text = 'message.' || k.name and c.count <> 0
    union all
    select m.channel_id, null, m.counter, sum(m.count)
    from minutes m
    where m.counter in ('waiting', 'dead') and m.channel_id in (table live)
    group by m.channel_id, m.counter
    having sum(m.count) <> 0
), view as (
    select m.* from minutes m where m.counter not in ('waiting', 'dead')
    union all
    select d.channel_id, null, v.counter, v.count
    from leat.queue_depths d
    cross join lateral (values ('waiting', d.waiting), ('dead', d.dead)) v (counter, count)
    where d.generation = $1 and v.count <> 0 and d.channel_id in (table live)
)` + differencesSQL

const verifyCausesSQL = `-- async.verifyCauses
with log as (
    select 0 as channel_id, c.cause, c.effect
    from leat_core.walk($q$
        select unnest(leat_core.cause_ids(e.data -> 'causedBy')), e.position from leat.events e
        where e.position >= $1 and e.position < $2 and e.kind = 'message.published' and e.data ? 'causedBy'
    $q$, leat_core.parts($2, $3)) c (cause bigint, effect bigint)
), view as (
    select 0 as channel_id, cause, effect from leat.message_causes where generation = $1
)` + differencesSQL

var verifySQLByProjection = map[Projection]string{
	Statistics{}: verifyStatisticsSQL, Consumers{}: verifyConsumersSQL, Failures{}: verifyFailuresSQL, Causes{}: verifyCausesSQL,
}

const verifiableGenerationSQL = `-- async.verifiableGeneration
select p.generation, p.position
from leat.projections p
where p.name = $1 and p.version = $2 and p.state = 'live'
  and not exists (select from leat.projections b where b.name = $1 and b.state = 'building')
  and not exists (select from leat.log_begin)
  and not exists (select from leat_core.gaps() g where g.restored is null)
  and not exists (
      select from leat_core.walk($q$
          select true from leat_core.events_in($1, $2) e where e.kind = 'projection.skipped' and e.data ->> 'projection' = $3 limit 1
      $q$, leat_core.parts(), $1::text, 1) e (skipped boolean))`

// Verify compares the counts of each projection with the log, up to its checkpoint, and returns at most
// limit differences of each. It does not compare latencies, or the flows between channels. It leaves out a projection that is being
// rebuilt, has skipped an event, or counts events that have left the log.
func Verify(ctx context.Context, pool *pgxpool.Pool, limit int) (all []Difference, err error) {
	for _, p := range All() {
		err := pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
			found, err := verify(ctx, tx, p, limit)
			all = append(all, found...)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("verify projection %s: %w", p.Name(), err)
		}
	}
	return all, nil
}

// beginVerifySQL disables hash aggregation, because a hashed EXCEPT keeps all rows in memory regardless of work_mem,
// while a sorted one spills to disk. It also locks the log before the snapshot is taken, because a snapshot alone would
// not stop retention from dropping partitions.
const beginVerifySQL = "set local jit = off; set local enable_hashagg = off; lock table only leat.events in access share mode"

func verify(ctx context.Context, tx pgx.Tx, p Projection, limit int) ([]Difference, error) {
	if _, err := tx.Exec(ctx, beginVerifySQL); err != nil {
		return nil, err
	}
	var r Range
	if err := tx.QueryRow(ctx, verifiableGenerationSQL, p.Name(), p.Version()).Scan(&r.Generation, &r.UpTo); errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	rows, err := tx.Query(ctx, verifySQLByProjection[p], r.Generation, r.After, r.UpTo, limit, p.Name())
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (Difference, error) {
		d := Difference{Projection: p.Name()}
		logged := false
		err := row.Scan(&d.Channel, &d.View, &logged)
		if logged {
			d.Log, d.View = d.View, nil
		}
		return d, err
	})
}

// Repair starts a new generation of each projection that differs from the log. Brokers build it in
// the background.
func Repair(ctx context.Context, pool *pgxpool.Pool) error {
	differences, err := Verify(ctx, pool, 1)
	for _, d := range differences {
		_, failed := New(Config{Pool: pool}).Rebuild(ctx, d.Projection, "leat", false)
		err = errors.Join(err, failed)
	}
	return err
}
