package queries

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/history"
	"leat/queries/internal/stmt"
)

// A run does not say that it was recovered, so that comes from the log. Beyond these limits, a wait counts from the publish.
// It may also do so after a week, which is as far as recoveringQueuesSQL reads the statistics.
const (
	maxRecoveredBacklog = 100_000 // ready and delayed messages of a queue
	maxRecoveryLookups  = 20      // messages of a queue whose history is read
)

// recoveringQueuesSQL spares most queues the search of the log. It finds those that have recovered something during their longest wait,
// according to their statistics or to the events that these still lack.
const recoveringQueuesSQL = `-- queries.recoveringQueues
select n.index, c.id
from unnest($1::integer[], $2::text[], $3::interval[]) n (index, name, wait)
join leat.channels c on c.name = n.name and c.deleted_at is null
left join leat.projections p on p.name = 'statistics' and p.state = 'live'
where exists (
    select
    from (
        select m.recovered - m.redriven as recovered
        from leat.channel_minutes m
        where m.generation = p.generation and m.channel_id = c.id and m.minute > statement_timestamp() - n.wait - interval '2 minutes'
          and (select t.dead_lettered <> '{}' from leat.channel_totals t where t.generation = p.generation and t.channel_id = c.id)
        order by m.minute desc
        limit 10080
    ) m
    where m.recovered > 0
) or exists (
    select
    from (
        select e.kind
        from leat_core.active_events() e
        where (e.channel_id, e.position) > (c.id, coalesce(p.position, 0)) and e.channel_id <= c.id and e.message_ids is not null
        order by e.channel_id, e.position
        limit 1000
    ) e
    where e.kind = 'message.recovered'
)`

// allowSortSQL undoes preferHashAggregateSQL. The penalty for a sort that cannot be avoided would hide the costs of the other steps.
const allowSortSQL = `-- queries.allowSort
select set_config('enable_sort', 'on', true)`

// restartRecoveredWaits sets AlertOldest and AlertWait of the queues whose oldest message is a recovered dead letter.
func restartRecoveredWaits(ctx context.Context, tx pgx.Tx, backlogs []Backlog) error {
	var (
		indexes []int
		names   []string
		waits   []time.Duration
	)
	for i, b := range backlogs {
		if wait := max(b.Wait, b.AlertWait); wait >= time.Second && b.Ready+b.Delayed <= maxRecoveredBacklog {
			indexes = append(indexes, i)
			names = append(names, b.Queue)
			waits = append(waits, wait)
		}
	}
	if len(indexes) == 0 {
		return nil
	}
	type queue struct {
		Index int
		ID    domain.ChannelID
	}
	queues, err := stmt.WithGenericPlan(ctx, tx, pgx.RowToStructByPos[queue], recoveringQueuesSQL, indexes, names, waits)
	if err != nil || len(queues) == 0 {
		return err
	}
	if _, err := tx.Exec(ctx, allowSortSQL); err != nil {
		return err
	}
	for _, q := range queues {
		if err := restartRecoveredWait(ctx, tx, q.ID, &backlogs[q.Index]); err != nil {
			return err
		}
	}
	return nil
}

// waitingMessagesSQL returns no row if the queue has more than $2 messages that are ready or delayed.
const waitingMessagesSQL = `-- queries.waitingMessages
select array_agg(r.id order by r.id) filter (where r.waits and r.due_at is null),
       min(array[(date_part('epoch', r.due_at) * 1000)::bigint, r.id]) filter (where r.waits and r.due_at <= statement_timestamp())
from (
    select unnest(r.ids) as id,
           r.due_at,
           r.expires_at is null or (select c.expected_wait > '0' or not ` + forwarding.OnlyForwardsSQL + ` from leat.channels c where c.id = $1) as waits
    from leat.queue_runs r
    where r.channel_id = $1 and r.state <= ` + stmt.Delayed + `
    limit $2::integer + 1
) r
having count(*) <= $2`

type waitingMessages struct {
	Ready    []domain.MessageID // those without a due time, in ascending order
	FirstDue []int64            // as longestWaitingSQL takes it
}

const longestWaitSQL = `-- queries.longestWait
select o.id, statement_timestamp() - o.since
from (select nullif($1::bigint, 0), $2::bigint[]) f (ready, due)
cross join lateral (` + longestWaitingSQL + `) o`

type messageWait struct {
	ID   domain.MessageID
	Wait time.Duration
}

// restartRecoveredWait takes the longest wait among the recovered messages at the front of a queue, the first one behind them, and the
// one that was due first.
func restartRecoveredWait(ctx context.Context, tx pgx.Tx, queue domain.ChannelID, b *Backlog) error {
	known, err := history.Recoveries(ctx, tx, queue, cmp.Or(b.AlertOldest, b.Oldest))
	if err != nil || len(known) == 0 {
		return err
	}
	waiting, err := stmt.WithGenericPlan(ctx, tx, pgx.RowToStructByPos[waitingMessages], waitingMessagesSQL, queue, maxRecoveredBacklog)
	if err != nil || len(waiting) == 0 {
		return err
	}
	waits, next, err := recoveredFront(ctx, tx, queue, waiting[0].Ready, known)
	if err != nil || len(waits) == 0 {
		return err
	}
	others, err := stmt.WithGenericPlan(ctx, tx, pgx.RowToStructByPos[messageWait], longestWaitSQL, next, waiting[0].FirstDue)
	if err != nil {
		return err
	}
	longest := slices.MaxFunc(append(waits, others...), func(a, b messageWait) int { return cmp.Compare(a.Wait, b.Wait) })
	b.AlertOldest = longest.ID
	b.AlertWait = max(longest.Wait, 0)
	return nil
}

// recoveredFront returns the waits of the ready messages up to next, which is the first without a known recovery, or 0.
func recoveredFront(
	ctx context.Context, tx pgx.Tx, queue domain.ChannelID, ready []domain.MessageID, known []history.Recovery,
) (waits []messageWait, next domain.MessageID, err error) {
	ages := recoveryAges{}
	ages.add(ready, known)
	lookups := 1 // the one that has found known
	for _, id := range ready {
		if _, recovered := ages[id]; !recovered && lookups < maxRecoveryLookups {
			lookups++
			more, err := history.Recoveries(ctx, tx, queue, id)
			if err != nil {
				return nil, 0, err
			}
			ages.add(ready, more)
		}
		age, recovered := ages[id]
		if !recovered {
			return waits, id, nil
		}
		waits = append(waits, messageWait{id, age})
	}
	return waits, 0, nil
}

// recoveryAges has the time since the last recovery of each message.
type recoveryAges map[domain.MessageID]time.Duration

func (ages recoveryAges) add(ready []domain.MessageID, recoveries []history.Recovery) {
	for _, r := range recoveries {
		for _, span := range r.Ranges {
			first, _ := slices.BinarySearch(ready, span[0])
			end, _ := slices.BinarySearch(ready, span[1])
			for _, id := range ready[first:end] {
				ages[id] = min(r.Age, cmp.Or(ages[id], r.Age))
			}
		}
	}
}
