package forwarding

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries/internal/stmt"
)

// ErrorQueue is a queue in which messages wait that have failed in other queues, and that those have not kept.
type ErrorQueue struct {
	Name         string
	Messages     int64 // all its ready and delayed messages
	NotForwarded int64 // those of them that no queue has forwarded

	// These are empty unless a consumer has failed some of the messages. An expiry may be the end of a delay after all.
	FailedIn []string // the queues in which consumers have failed them
	Fix      string   // a command that returns such messages, and no others
}

// errorQueueSample is how many rows of a queue are read to tell whether it is an error queue.
const errorQueueSample = 1000

// waitingForwardsSQL follows the links from the dead-letter targets of the queues $1, or of all queues, and looks into each queue that it
// reaches, and into the queues $2. Routes alone cannot tell which of these get dead letters, because that depends on keys and headers.
const waitingForwardsSQL = `-- queries.waitingForwards
with recursive reached (id) as (
    select c.dead_letter_to
    from (
        select c.dead_letter_to, c.dead_letter_keep from leat.channels c where $1::text[] is null and c.deleted_at is null
        union all
        select c.dead_letter_to, c.dead_letter_keep from leat.channels c where c.name = any ($1) and c.deleted_at is null
    ) c
    where not c.dead_letter_keep and c.dead_letter_to is not null
    union
    select l.target_id from reached r cross join lateral (select l.target_id from leat.links l where l.source_id = r.id offset 0) l
), candidates (id) as (
    select r.id from reached r
    union
    select c.id from leat.channels c where c.name = any ($2::text[]) and c.deleted_at is null
)
select c.id,
       c.name,
       coalesce(s.id, 0),
       m.source,
       coalesce(m.reason, ''),
       coalesce(m.earlier, ''),
       coalesce(s.dead_letter_key, ''),
       m.expires,
       coalesce(s.dead_letter_to, 0),
       m.sampled = $3
from candidates t
cross join lateral (select c.id, c.name from leat.channels c where c.id = t.id and c.kind = 'queue' offset 0) c
cross join lateral (
    select r.*, count(*) as runs, sum(count(*)) over () as sampled
    from (
        select d.deaths #>> '{0,queue}' as source, d.deaths #>> '{0,reason}' as reason, d.deaths #>> '{1,queue}' as earlier, r.expires_at is not null as expires
        from leat.queue_runs r
        cross join lateral ( -- a message that has returned here stands for the failure before its own
            select case when r.headers #>> '{leat-deaths,0,queue}' = c.name then (r.headers -> 'leat-deaths') - 0 else r.headers -> 'leat-deaths' end
        ) d (deaths)
        where r.channel_id = c.id and r.state <= ` + stmt.Delayed + `
        limit $3
    ) r
    group by r.source, r.reason, r.earlier, r.expires
) m
left join lateral (
    select s.id, s.dead_letter_key, case when not s.dead_letter_keep then s.dead_letter_to end as dead_letter_to
    from leat.channels s
    where s.name = m.source and s.deleted_at is null
    offset 0
) s on true
where m.source <> c.name
order by c.name, m.runs desc, m.source, m.reason`

// waitingForwards stands for those messages in the sample of a queue that were forwarded in the same way.
type waitingForwards struct {
	Forward
	entry   domain.ChannelID // the channel to which From moves its dead letters; 0 if it keeps them
	partial bool             // the queue may have more than the sample
	failed  bool
}

func scanWaitingForwards(row pgx.CollectableRow) (w waitingForwards, err error) {
	err = row.Scan(&w.To.ID, &w.To.Name, &w.From.ID, &w.From.Name, &w.Reason, &w.Earlier.Name, &w.Key, &w.Expires, &w.entry, &w.partial)
	return w, err
}

func (w *waitingForwards) isConsumersFailure() bool {
	return w.failed && slices.Contains([]string{"rejected", "non_retryable", "retries_exhausted"}, w.Reason)
}

// FindErrorQueues returns the error queues that have failures of the given sources, or of any queue if that is nil, and those of the queues
// in also that are error queues. They are in the order of their names, and their messages are not counted. It reads only a part of
// each queue, so it may also name a long one that has only the failures of other sources.
func FindErrorQueues(ctx context.Context, db stmt.Batcher, sources, also []string) (found []ErrorQueue, err error) {
	list, err := stmt.WithGenericPlan(ctx, db, scanWaitingForwards, waitingForwardsSQL, sources, also, errorQueueSample)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	if err := markFailures(ctx, db, list); err != nil {
		return nil, err
	}
	wanted := func(w waitingForwards) bool {
		return w.failed && (sources == nil || w.partial || slices.Contains(sources, w.From.Name) || slices.Contains(also, w.To.Name))
	}
	for len(list) > 0 {
		n := slices.IndexFunc(list, func(w waitingForwards) bool { return w.To != list[0].To })
		if n < 0 {
			n = len(list)
		}
		if slices.ContainsFunc(list[:n], wanted) {
			found = append(found, errorQueueOf(list[:n]))
		}
		list = list[n:]
	}
	return found, nil
}

// markFailures sets failed. A message keeps its header leat-deaths when an operator sends it elsewhere, so it counts only in a queue to which
// its source can have forwarded it.
func markFailures(ctx context.Context, db stmt.Batcher, list []waitingForwards) error {
	var forwards []Forward
	var entries []domain.ChannelID
	for _, w := range list {
		forwards = append(forwards, w.Forward)
		entries = append(entries, w.entry)
	}
	rules, err := ReadRules(ctx, db, forwards)
	if err != nil {
		return err
	}
	routes, err := ReadRoutes(ctx, db, distinct(entries))
	for i, w := range list {
		list[i].failed = w.entry != 0 && routes.MayReach(Waypoint{Channel: w.entry}, w.To.ID, w.To.Name) && rules.Judge(&w.Forward) == Failed
	}
	return err
}

// errorQueueOf describes a queue by its forwards, of which the commonest come first.
func errorQueueOf(forwards []waitingForwards) ErrorQueue {
	queue := ErrorQueue{Name: forwards[0].To.Name}
	var reason string
	mixed := forwards[0].partial
	for _, w := range forwards {
		if w.isConsumersFailure() {
			queue.FailedIn = append(queue.FailedIn, w.From.Name)
			reason = cmp.Or(reason, w.Reason)
		} else if w.entry != 0 || w.hasExpired() { // no return takes a rejection that its queue has kept
			mixed = true
		}
	}
	if reason == "" {
		return queue
	}
	slices.Sort(queue.FailedIn)
	queue.FailedIn = slices.Compact(queue.FailedIn)
	selection := []string{"--all"}
	if mixed {
		selection = []string{"--reason", reason}
	}
	queue.Fix = literal.ShellCommand("leat dead-letters return", []string{queue.Name}, selection...)
	return queue
}
