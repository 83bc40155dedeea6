package commands

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// ReturnRequest selects messages of an error queue. Exactly one of IDs, Filter and All is set.
type ReturnRequest struct {
	Queue  string // the error queue
	Actor  string // for the log; "" when not known
	IDs    []domain.MessageID
	Filter *ReturnFilter
	All    bool
	// To is another queue that gets the messages, also those that no queue has forwarded. Default: each goes to its source.
	To string
	// ToID leaves out the messages that have come after it. 0 is no bound.
	ToID domain.MessageID
	// DryRun counts the messages that would return if each found room, and changes nothing.
	DryRun bool
	// Permits reports whether messages may return to a queue. With To, it reports whether the caller may know about that queue's
	// dead letters. Default: true for any queue.
	Permits func(queue string) bool
	// MayDelay reports whether a queue may be a delay queue. What has expired in one is healthy work, so it returns only if IDs,
	// Filter.From or Filter.Reason selects it. Default: none may.
	MayDelay func(queue string) (bool, error)
	// Progress gets the result so far after each page; its maps change afterwards. Default: none.
	Progress func(ReturnResult)
}

// ReturnFilter selects the messages that match each field that is set. The fields describe the dead letter that was forwarded. Any other
// message has no source, reason, detail or error class, and the time of its arrival counts as that of its death.
type ReturnFilter struct {
	From       string  // the queue in which they failed; with To, also an earlier one, whose failure the other fields then describe
	Reason     string  // why they failed, one of eventstore.DeathReasons
	RoutingKey *string // the key that they had before deadLetterKey; nil is any
	WithoutKey bool    // selects those that had no routing key; excludes RoutingKey
	Detail     *string // reason that the last consumer gave, or "" for none; nil is any
	ErrorClass *string // error class that the last consumer gave, or "" for none; nil is any
	DiedAfter  time.Time
	DiedBefore time.Time
}

// ReturnResult says what Return did with the selected messages.
type ReturnResult struct {
	Returned    map[string]int64                    // by the queue that has got them
	CircuitOpen int64                               // those of Returned that an open circuit now holds as dead letters
	Skipped     map[ReturnObstacle]int64            // messages that stay in the error queue
	Failed      map[domain.MessageID]ReturnObstacle // those of Skipped that were selected by IDs
	Position    domain.Position                     // upper bound on the positions of the command's events
	ToID        domain.MessageID                    // only in a dry run: it has counted no later message
}

// ReturnObstacle says why a message cannot return.
type ReturnObstacle struct {
	// Reason is one of:
	//   - not_dead_letter: no queue has forwarded the message as a dead letter;
	//   - forbidden: Permits has refused its source;
	//   - source_gone: its source was deleted;
	//   - kept: its source has kept the dead letter, so a return would run the message twice. With To, that may be an earlier source;
	//   - queue_full: the queue to which it would go evicts messages when it is full, and has no room for it;
	//   - delay_queue: it has expired in a queue for which MayDelay holds, and the request has not asked for that;
	//   - in_flight, delayed or dead: it is not ready in the error queue;
	//   - busy: another transaction holds it, its FIFO key, or a queue that evicts;
	//   - not_found: the error queue has no message with its ID.
	Reason string
	Source string // the queue in which it failed; "" if there is none, or if it is forbidden
}

// returnPageSize is about how many messages Return plans at once. Each takes several lookups in the log.
const returnPageSize = 2000

// Return moves the ready messages of an error queue back to the queues that forwarded them as dead letters. There they
// are new messages with the same origins, headers and priorities, and with the routing keys that they had before
// deadLetterKey. They follow no links. Limits and circuits treat them like messages that Recover sends to another channel.
//
// With To, it moves the selected ready messages of any standard queue to that queue instead. That undoes all forwards since
// they failed there, or else since their first failure. A message stays if one of those forwards has kept its dead letter.
//
// Many messages take several transactions. After an error, or when the context has ended, call Return again for the rest.
// Messages that fail again meanwhile stay in the error queue.
func (b Broker) Return(ctx context.Context, req ReturnRequest) (ReturnResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return ReturnResult{}, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return ReturnResult{}, err
	}
	job := returnJob{broker: b, req: req, filter: *cmp.Or(req.Filter, &ReturnFilter{}), permitted: map[string]bool{}, delays: map[string]bool{}}
	err = job.run(ctx)
	if core.IsGone(err) && len(job.result.Returned) == 0 {
		b.env.Channels.Forget(req.Queue)
		b.env.Channels.Forget(req.To)
		err = job.run(ctx)
	}
	return job.result, err
}

func (r *ReturnRequest) check() error {
	var f check.Faults
	f.Label("actor", r.Actor)
	checkToID(&f, "toId", r.ToID)
	if err := checkSelection(&f, r.IDs, r.Filter != nil, r.All); err != nil {
		return err
	}
	if r.To != "" {
		f.Name("to", r.To)
		if r.To == r.Queue {
			f.Invalid(-1, "to", "must be another queue than the one that has the messages")
		}
	}
	if r.Filter != nil {
		r.Filter = new(*r.Filter) // copy, to leave the caller's filter unchanged
		r.Filter.check(&f)
	}
	return f.Err()
}

// check also normalizes WithoutKey to an empty RoutingKey.
func (f *ReturnFilter) check(all *check.Faults) {
	if *f == (ReturnFilter{}) {
		all.Invalid(-1, "filter", "is empty: to select all messages, use all")
	}
	if f.From != "" {
		all.Name("filter.from", f.From)
	}
	f.RoutingKey = all.KeySelector("filter.", f.RoutingKey, f.WithoutKey, false)
	checkCause(all, f.Reason, f.Detail, f.ErrorClass)
}

// returnJob is the state of a running Return.
type returnJob struct {
	broker    Broker
	req       ReturnRequest
	filter    ReturnFilter // the zero value if the request has none
	queue     core.Channel
	target    core.Channel // only with To
	result    ReturnResult
	last      int64           // the last ID that it may select
	permitted map[string]bool // what Permits has said
	delays    map[string]bool // what MayDelay has said
	busySince time.Time       // since when each attempt has met a lock; zero if the last one met none
}

// returnPage selects messages by their IDs up to upTo, or else by the first IDs of their runs, which are in (after, upTo].
type returnPage struct {
	ids         []int64
	after, upTo int64
	size        int // the page ends with the run that reaches this many messages
}

const lastAssignedSQL = `-- commands.lastAssigned
select coalesce(pg_sequence_last_value('leat.position_seq'), 0)`

func (j *returnJob) run(ctx context.Context) error {
	j.result = ReturnResult{Returned: map[string]int64{}, Skipped: map[ReturnObstacle]int64{}}
	if err := j.findQueues(ctx); err != nil {
		return err
	}
	if err := stmt.QueryRow(ctx, j.broker.env.Pool, lastAssignedSQL, nil, &j.result.Position); err != nil {
		return err
	}
	// A message that fails again gets a new copy in the error queue, whose ID is beyond this position.
	j.last = min(int64(j.result.Position), cmp.Or(int64(j.req.ToID), math.MaxInt64))
	if j.req.DryRun {
		j.result.ToID = domain.MessageID(j.last)
	}
	if j.req.IDs != nil {
		return j.returnIDs(ctx)
	}
	return j.returnPages(ctx)
}

func (j *returnJob) findQueues(ctx context.Context) (err error) {
	env := j.broker.env
	if j.queue, err = env.Channels.FindQueue(ctx, env.Pool, j.req.Queue); err != nil {
		return err
	}
	if j.queue.FIFO {
		refusal := domain.NewError(domain.InvalidField,
			"%s is a FIFO queue, and only the messages of a standard queue can be returned or moved. Name the error queue, or recover this queue's own dead letters.",
			j.req.Queue)
		refusal.Subcode = domain.SubcodeWrongKind
		return refusal
	}
	switch {
	case j.req.To != "": // then the source may have been deleted
		j.target, err = env.Channels.FindQueue(ctx, env.Pool, j.req.To)
	case j.filter.From != "":
		_, err = env.Channels.FindQueue(ctx, env.Pool, j.filter.From)
	}
	return err
}

// returnPages returns the selected messages, page by page.
func (j *returnJob) returnPages(ctx context.Context) error {
	counted := map[int64]ReturnObstacle{} // skipped messages beyond the end of their page, which the next has too if their run is split
	for after := int64(0); ; {
		plan, err := j.plan(ctx, returnPage{after: after, upTo: j.last, size: min(j.broker.deadLetterPageSize, returnPageSize)})
		if err != nil || len(plan) == 0 {
			return err
		}
		page := returnPage{after: after, upTo: plan[0].PageEnd, size: math.MaxInt32}
		returned, skipped, err := j.returnPage(ctx, page, plan)
		if err != nil {
			return err
		}
		for id, obstacle := range counted {
			if _, again := skipped[id]; again || returned[id] {
				j.result.Skipped[obstacle]--
				delete(counted, id)
			}
		}
		for id, obstacle := range skipped {
			j.result.Skipped[obstacle]++
			counted[id] = obstacle
		}
		after = page.upTo
		maps.DeleteFunc(counted, func(id int64, _ ReturnObstacle) bool { return id <= after })
		maps.DeleteFunc(j.result.Skipped, func(_ ReturnObstacle, n int64) bool { return n == 0 })
		j.reportProgress()
	}
}

func (j *returnJob) returnIDs(ctx context.Context) error {
	page := returnPage{upTo: j.last}
	for _, id := range j.req.IDs {
		page.ids = append(page.ids, int64(id))
	}
	plan, err := j.plan(ctx, page)
	if err != nil {
		return err
	}
	returned, skipped, err := j.returnPage(ctx, page, plan)
	if err != nil {
		return err
	}
	j.result.Failed = map[domain.MessageID]ReturnObstacle{}
	for _, id := range page.ids {
		if !returned[id] {
			j.result.Failed[domain.MessageID(id)] = cmp.Or(skipped[id], ReturnObstacle{Reason: "not_found"})
		}
	}
	for _, obstacle := range j.result.Failed {
		j.result.Skipped[obstacle]++
	}
	j.reportProgress()
	return nil
}

func (j *returnJob) reportProgress() {
	if j.req.Progress != nil {
		j.req.Progress(j.result)
	}
}

// returnPage carries out the plan of a page. While some of its messages are busy, it plans the page again. Going on
// instead would let later messages of their FIFO keys overtake them.
func (j *returnJob) returnPage(
	ctx context.Context, page returnPage, plan []plannedReturn,
) (returned map[int64]bool, skipped map[int64]ReturnObstacle, err error) {
	returned = map[int64]bool{}
	for pause := core.BusyBackoff.Min; ; {
		var byTarget map[string][]plannedReturn
		byTarget, skipped = j.sort(plan)
		busy := false
		for _, target := range slices.Sorted(maps.Keys(byTarget)) {
			noRoom, err := j.returnTo(ctx, target, byTarget[target], returned)
			if err != nil {
				return nil, nil, err
			}
			for _, m := range byTarget[target] {
				if _, full := slices.BinarySearch(noRoom, m.ID); full {
					skipped[m.ID] = j.obstacle("queue_full", m.Source)
				} else if !returned[m.ID] {
					skipped[m.ID] = j.obstacle("busy", m.Source)
					busy = true
				}
			}
		}
		if !busy {
			j.busySince = time.Time{}
			return returned, skipped, nil
		}
		j.busySince = cmp.Or(j.busySince, time.Now())
		if again, err := j.broker.awaitRetry(ctx, j.busySince, &pause); err != nil || !again {
			return returned, skipped, err
		}
		if plan, err = j.plan(ctx, page); err != nil {
			return nil, nil, err
		}
	}
}

const returnMessagesSQL = `-- commands.returnMessages
select r.returned, r.no_room, r.circuit_open, pg_sequence_last_value('leat.position_seq')
from leat_core.return_messages($1, $2, nullif($3, ''), $4, $5, $6, moving => $7) r`

// recordReturnSQL keeps a queue with deleteAfter from being deleted right after it has got messages back. The return holds its lock.
const recordReturnSQL = `-- commands.recordReturn
select leat_core.record_use(array[$1::integer], '0')`

// returnTo returns messages to a queue in one transaction, and adds to returned those that have gone. noRoom has those that
// do not fit, in ascending order. The others were busy.
func (j *returnJob) returnTo(ctx context.Context, target string, messages []plannedReturn, returned map[int64]bool) (noRoom []int64, err error) {
	if j.req.DryRun {
		for _, m := range messages {
			returned[m.ID] = true
		}
		j.result.Returned[target] += int64(len(messages))
		return nil, nil
	}
	var (
		ids, done   []int64
		parents     []pgtype.Int8
		runs        []pgtype.TID
		circuitOpen int64
	)
	for _, m := range messages {
		ids = append(ids, m.ID)
		parents = append(parents, m.Parent)
		runs = append(runs, m.Run)
	}
	targetID := cmp.Or(j.target.ID, messages[0].SourceID)
	args := []any{j.queue.ID, targetID, j.req.Actor, ids, slices.Compact(runs), parents, j.req.To != ""}
	err = stmt.Run(ctx, j.broker.env.Pool, stmt.OneRow(returnMessagesSQL, args, &done, &noRoom, &circuitOpen, &j.result.Position),
		stmt.NoRow(recordReturnSQL, targetID))
	if err != nil {
		return nil, err
	}
	for _, id := range done {
		returned[id] = true
		j.result.Returned[target]++
	}
	j.result.CircuitOpen += circuitOpen
	// The transaction itself wakes the target's consumers. Those of the error queue may have skipped the runs that it locked.
	j.broker.env.Notifier.Committed(j.queue.ID)
	return noRoom, nil
}
