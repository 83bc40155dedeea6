package deliver

import (
	"slices"
	"time"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// slowLookup is core.SlowScan in SQL.
const slowLookup = `interval '50 ms'`

// The check costs a few index lookups per queue, whatever the table statistics say. Without the LIMIT clauses, the
// planner might read all messages of all queues. The subquery q reads the clock just before the lookups of each queue.
const (
	forceIndexScanSQL = `-- commands.forceIndexScan
select set_config('enable_seqscan', 'off', true),
       set_config('enable_bitmapscan', 'off', true),
       set_config('jit', 'off', true)`
	findReadySQL = `-- commands.findReady
select array(
    select q.id
    from (
        select u.id, c.id is null as gone, c.mode, c.paused, c.max_priority, clock_timestamp() as began
        from unnest($1::integer[]) u (id)
        left join leat.channels c on c.id = u.id and c.deleted_at is null
    ) q
    left join lateral (
        select (leat_core.floor_of(q.id)).ids from leat.queue_floors f where f.channel_id = q.id order by f.turn desc limit 1
    ) f on true
    left join lateral (
        (
            select true as found
            from leat.queue_runs r
            where r.channel_id = q.id and r.state = ` + stmt.Ready + ` and not r.fifo and q.mode = 'standard' and q.paused = '' and f.ids is null
            order by r.rank, r.first_id
            limit 1
        )
        union all
        select true from leat_core.ready_runs(q.id, q.max_priority, f.ids) r where q.mode = 'standard' and q.paused = '' and f.ids is not null
        limit 1
    ) r on true
    left join lateral (
        select true as found
        from leat.lanes l
        where l.channel_id = q.id and l.state = ` + stmt.LaneReady + ` and l.head_id >= coalesce(f.ids[1], 0) and q.mode = 'fifo' and q.paused = ''
        order by l.head_id
        limit 1
    ) l on true
    where q.gone or r.found or l.found or clock_timestamp() - q.began > ` + slowLookup + `
       or not exists (select from leat.views_alive))`
)

// ensureFallbackCheck starts the fallback check if it does not run. The caller holds mu.
func (dl *Deliverer) ensureFallbackCheck() {
	if !dl.fallbackRunning {
		dl.fallbackRunning = true
		dl.env.Hold()
		go dl.fallbackCheckLoop()
	}
}

// fallbackCheckLoop polls for messages that arrived without a wake-up. Each second, one statement checks all queues with a
// sleeping dispatcher. If the notifier asks for more frequent checks, the extra ones cover only queues with new events.
// While the log is idle, it checks only queues whose dispatchers have just gone to sleep. It exits when no dispatcher
// is sleeping.
func (dl *Deliverer) fallbackCheckLoop() {
	defer dl.env.Leave()
	var (
		full time.Time       // time of the last check of all queues
		seen domain.Position // the checks have covered all events up to here
		scan eventstore.QuietScan
	)
	for {
		every := dl.env.Notifier.LookEvery()
		select {
		case <-time.After(every):
		case <-dl.fallbackCheckNow:
			full = time.Time{}
			scan.Reset()
		case <-dl.env.Stopping:
			return
		}
		queues, unchecked := dl.sleepingQueues()
		if len(queues) == 0 {
			return
		}
		began := time.Now()
		covered := queues
		if every < fallbackInterval {
			scan.Reset()
		} else if !dl.isScanDue(&scan, len(queues)) {
			queues = unchecked
		}
		var changed []domain.ChannelID
		known := every < fallbackInterval && len(queues) > fullCheckMaxQueues
		if known {
			changed, known = dl.changedQueues(&seen, maxEventsScannedPerQueue*len(queues))
		}
		if known && time.Since(full) < fallbackInterval {
			queues = changed
			covered = changed
		} else {
			full = time.Now()
			queues = append(queues, changed...)
		}
		if len(queues) > 0 {
			dl.wake(dl.findReady(queues)...)
		}
		dl.recordCheck(covered, began)
	}
}

// recordCheck notes that each of these queues was empty when a check began, or has been woken since.
func (dl *Deliverer) recordCheck(queues []domain.ChannelID, began time.Time) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, id := range queues {
		if d := dl.dispatchers[id]; d != nil {
			d.checkedAt = began
		}
	}
}

func (dl *Deliverer) isScanDue(scan *eventstore.QuietScan, queues int) bool {
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	return scan.Due(ctx, dl.env.Pool, queues)
}

// Thresholds that decide when reading the new events is cheaper than checking every queue.
const (
	fullCheckMaxQueues       = 8
	maxEventsScannedPerQueue = 10
)

const changedQueuesSQL = `-- commands.changedQueues
select coalesce(array_agg(distinct e.channel_id) filter (where e.channel_id is not null), '{}'), count(*) < $2
from (select e.channel_id from leat_core.active_events() e where e.position > $1 order by e.position limit $2) e`

// changedQueues returns the queues that have a dispatcher on this broker and events after the position *seen. It then
// advances *seen to the settled position. known is false if the list may be incomplete, for
// example because there were too many events to read.
func (dl *Deliverer) changedQueues(seen *domain.Position, most int) (queues []domain.ChannelID, known bool) {
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	var settled domain.Position
	err := stmt.Run(ctx, dl.env.Pool, stmt.NoRow(forceIndexScanSQL), stmt.OneRow(settledPositionSQL, nil, &settled),
		stmt.OneRow(changedQueuesSQL, []any{int64(*seen), int64(most)}, &queues, &known))
	if err != nil {
		return nil, false
	}
	known = known && *seen > 0
	*seen = settled
	dl.mu.Lock()
	defer dl.mu.Unlock()
	return slices.DeleteFunc(queues, func(id domain.ChannelID) bool { return dl.dispatchers[id] == nil }), known
}

// sleepingQueues returns the queues whose dispatcher goroutine is asleep, and those among them that have not been checked for
// messages since it fell asleep. If no dispatcher is asleep, the periodic check (fallbackCheckLoop) stops.
func (dl *Deliverer) sleepingQueues() (queues, unchecked []domain.ChannelID) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for id, d := range dl.dispatchers {
		if !d.asleep {
			continue
		}
		if !d.fallbackChecked {
			d.fallbackChecked = true
			unchecked = append(unchecked, id)
		}
		queues = append(queues, id)
		if len(d.waiters) == 0 { // a publish has delivered directly to the last waiting poll
			d.endPause()
		}
	}
	dl.fallbackRunning = len(queues) > 0
	return queues, unchecked
}

// findReady returns the queues whose dispatchers must be woken: those with deliverable messages, and deleted ones. If
// the views are lost or the check fails, it returns all queues, so that each dispatcher reports the error to its
// waiters. It also returns a queue whose own lookups were slow, so that its dispatcher takes over polling it.
func (dl *Deliverer) findReady(queues []domain.ChannelID) (found []domain.ChannelID) {
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	ids := make([]int32, len(queues))
	for i, id := range queues {
		ids[i] = int32(id)
	}
	err := stmt.Run(ctx, dl.env.Pool, stmt.NoRow(forceIndexScanSQL), stmt.OneRow(findReadySQL, []any{ids}, &found))
	if err != nil {
		return queues
	}
	return found
}
