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
	Fix      string   // a command that returns such messages, and no others; if their queues are deleted, it has the placeholder QUEUE

	Deleted string // the deleted queue that Fix names, if any
}

// errorQueueSample is how many rows of a queue are read to tell whether it is an error queue.
const errorQueueSample = 1000

// frontSample is how many rows are read of a queue to which no dead-letter target leads, to tell whether one did earlier.
const frontSample = 100

// waitingForwardsSQL follows the links from the dead-letter targets of the queues $1, or of all queues, and looks into each queue that it
// reaches, and into the queues $2. Routes alone cannot tell which of these get dead letters, because that depends on keys and headers.
// Without $1, it also looks into each queue that has a former dead letter at its front, because the route may be gone.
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
    union
    select c.id
    from leat.channels c
    where $1::text[] is null and c.deleted_at is null and c.mode = 'standard' and exists (
        select
        from (select r.headers from leat.queue_runs r where r.channel_id = c.id and r.state <= ` + stmt.Delayed + ` limit $4) r
        where r.headers ? 'leat-deaths')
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
       s.has_target is true,
       s.dead_letter_keep is true,
       m.oldest,
       m.sampled = $3
from candidates t
cross join lateral (select c.id, c.name from leat.channels c where c.id = t.id and c.kind = 'queue' offset 0) c
cross join lateral (
    select r.source, r.reason, r.earlier, r.expires, min(r.id) as oldest, count(*) as runs, sum(count(*)) over () as sampled
    from (
        select d.deaths #>> '{0,queue}' as source, d.deaths #>> '{0,reason}' as reason, d.deaths #>> '{1,queue}' as earlier, r.expires_at is not null as expires,
            d.deaths #>> '{0,to}' as entry, r.ids[1] as id
        from leat.queue_runs r
        cross join lateral ( -- a message that has returned here stands for the failure before its own
            select case when r.headers #>> '{leat-deaths,0,queue}' = c.name then (r.headers -> 'leat-deaths') - 0 else r.headers -> 'leat-deaths' end
        ) d (deaths)
        where r.channel_id = c.id and r.state <= ` + stmt.Delayed + `
        limit $3
    ) r
    group by r.source, r.reason, r.earlier, r.expires, r.entry
) m
left join lateral (
    select c.id, c.dead_letter_key, c.dead_letter_to, ` + HasTargetSQL + ` as has_target, c.dead_letter_keep
    from leat.channels c
    where c.name = m.source and c.deleted_at is null and c.epoch < m.oldest -- a younger queue only has the same name
    offset 0
) s on true
where m.source <> c.name
order by c.name, m.runs desc, m.source, m.reason`

// waitingForwards stands for those messages in the sample of a queue that were forwarded in the same way.
type waitingForwards struct {
	Forward
	entry     domain.ChannelID // the channel to which From now sends its dead letters, or queueOfKey
	hasTarget bool             // From exists, and has such a channel
	kept      bool             // From has not given up the dead letters
	oldest    domain.MessageID
	partial   bool // the queue may have more than the sample

	moved  bool // From has moved them to this queue
	gone   bool // From was deleted since
	failed bool
}

func scanWaitingForwards(row pgx.CollectableRow) (w waitingForwards, err error) {
	err = row.Scan(&w.To.ID, &w.To.Name, &w.From.ID, &w.From.Name, &w.Reason, &w.Earlier.Name, &w.Key, &w.Expires,
		&w.entry, &w.hasTarget, &w.kept, &w.oldest, &w.partial)
	return w, err
}

func (w *waitingForwards) isConsumersFailure() bool {
	return w.failed && slices.Contains([]string{"rejected", "non_retryable", "retries_exhausted"}, w.Reason)
}

// FindErrorQueues returns the error queues that have failures of the given sources, or of any queue if that is nil, and those of the queues
// in also that are error queues. They are in the order of their names, and their messages are not counted. It reads only a part of
// each queue, so it may also name a long one that has only the failures of other sources.
func FindErrorQueues(ctx context.Context, db stmt.Batcher, sources, also []string) (found []ErrorQueue, err error) {
	list, err := stmt.WithGenericPlan(ctx, db, scanWaitingForwards, waitingForwardsSQL, sources, also, errorQueueSample, frontSample)
	if err != nil || len(list) == 0 {
		return nil, err
	}
	if err := markMoves(ctx, db, list); err != nil {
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

// markMoves sets moved. A message keeps its header leat-deaths when an operator sends it elsewhere, so it counts only in a queue to which
// its source has forwarded it. The present routes usually show that. The log, which costs more, is asked where they do not.
func markMoves(ctx context.Context, db stmt.Batcher, list []waitingForwards) error {
	var entries []domain.ChannelID
	for _, w := range list {
		entries = append(entries, w.entry)
	}
	routes, err := ReadRoutes(ctx, db, distinct(entries))
	if err != nil {
		return err
	}
	var unexplained []*waitingForwards
	for i := range list {
		w := &list[i]
		start := Waypoint{Channel: w.entry}
		if w.entry == queueOfKey {
			start.Key = w.Key
		}
		if w.hasTarget && routes.MayReach(start, w.To.ID, w.To.Name) {
			w.moved = !w.kept
		} else {
			unexplained = append(unexplained, w)
		}
	}
	return markLoggedMoves(ctx, db, unexplained)
}

const loggedMovesSQL = `-- queries.loggedMoves
select f.id, f.source, f.gone
from (select m.queue, array_agg(m.id order by m.id) as ids from unnest($1::integer[], $2::bigint[]) m (queue, id) group by m.queue) q
cross join lateral leat_core.forwards_to_undo(q.queue, q.ids, null, true) f
where f.own and not f.kept`

// markLoggedMoves lets the oldest message of each group stand for it.
func markLoggedMoves(ctx context.Context, db stmt.Batcher, list []*waitingForwards) error {
	if len(list) == 0 {
		return nil
	}
	var queues []domain.ChannelID
	var ids []int64
	byOldest := map[domain.MessageID]*waitingForwards{}
	for _, w := range list {
		queues = append(queues, w.To.ID)
		ids = append(ids, int64(w.oldest))
		byOldest[w.oldest] = w
	}
	type move struct {
		ID     domain.MessageID
		Source domain.ChannelID
		Gone   bool
	}
	moves, err := stmt.WithGenericPlan(ctx, db, pgx.RowToStructByPos[move], loggedMovesSQL, stmt.Int32s(queues), ids)
	for _, m := range moves {
		w := byOldest[m.ID]
		w.From.ID, w.moved, w.gone = m.Source, true, m.Gone
	}
	return err
}

// markFailures sets failed.
func markFailures(ctx context.Context, db stmt.Batcher, list []waitingForwards) error {
	var forwards []Forward
	for _, w := range list {
		forwards = append(forwards, w.Forward)
	}
	rules, err := ReadRules(ctx, db, forwards)
	for i, w := range list {
		list[i].failed = w.moved && rules.Judge(&w.Forward) == Failed
	}
	return err
}

// errorQueueOf describes a queue by its forwards, of which the commonest come first.
func errorQueueOf(forwards []waitingForwards) ErrorQueue {
	queue := ErrorQueue{Name: forwards[0].To.Name}
	var reason, deleted string
	mixed := forwards[0].partial
	for _, w := range forwards {
		if !w.isConsumersFailure() {
			mixed = mixed || w.moved || w.hasExpired() // no return takes a rejection that its queue has kept
			continue
		}
		queue.FailedIn = append(queue.FailedIn, w.From.Name)
		if w.gone {
			deleted = cmp.Or(deleted, w.From.Name)
		} else {
			reason = cmp.Or(reason, w.Reason)
		}
	}
	slices.Sort(queue.FailedIn)
	queue.FailedIn = slices.Compact(queue.FailedIn)
	var selection []string
	switch {
	case reason != "" && mixed:
		selection = []string{"--reason", reason}
	case reason != "":
		selection = []string{"--all"}
	case deleted != "":
		selection = []string{"--from", deleted, "--to", "QUEUE"}
		queue.Deleted = deleted
	default:
		return queue
	}
	queue.Fix = literal.ShellCommand("leat dead-letters return", []string{queue.Name}, selection...)
	return queue
}
