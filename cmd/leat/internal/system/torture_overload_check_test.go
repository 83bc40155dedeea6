//go:build unix

package system

import (
	"slices"
	"sort"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// What the summary says about the overloaded queues.
const (
	evictedMessages = "messages evicted"
	expiredMessages = "messages expired"
)

// overloadEventsSQL returns a row for each message of each event of a queue.
const overloadEventsSQL = `
select m.id, e.position, e.at, e.kind::text, coalesce(e.data ->> 'reason', ''), coalesce(convert_from(e.payload, 'UTF8'), ''),
    e.due_at is not null, e.expires_at
from leat.events e
cross join lateral (
    select e.position where e.kind = 'message.published'
    union all
    select unnest(e.message_ids)
    union all
    select generate_series(lower(r), upper(r) - 1) from unnest(e.message_ranges) r
) m (id)
where e.channel_id = (select c.id from leat.channels c where c.name = $1) and e.kind::text like 'message.%'
order by e.position, m.id`

type overloadEvent struct {
	ID, Position    int64
	At              time.Time
	Kind            string
	Reason, Payload string
	Delays          bool
	Expires         *time.Time
}

func (e overloadEvent) evicts() bool { return e.Reason == "queue_full" }

func (e overloadEvent) expires() bool { return e.Kind == "message.expired" }

const sealsSQL = `select position, (data ->> 'to')::bigint from leat.events where kind = 'log.sealed' order by position`

// logSeal proves that all events up to To had committed when its own position was assigned.
type logSeal struct{ Position, To int64 }

// sealedBefore returns how far the log was sealed when a position was assigned.
func sealedBefore(seals []logSeal, position int64) int64 {
	n := sort.Search(len(seals), func(i int) bool { return seals[i].Position >= position })
	if n == 0 {
		return 0
	}
	return seals[n-1].To
}

// timeline has the events of a message, beginning with its publish.
type timeline []overloadEvent

// check tests what a user assumes of a limit and a TTL:
//
//  1. Every confirmed message is delivered, or is recorded as evicted or expired. With a limit of N, it is evicted only if at least N
//     newer or delayed messages are waiting.
//  2. While messages are ready, unexpired and within their keys' limits, a worker that keeps polling gets one.
func (o *overload) check() {
	o.Helper()
	rows, err := o.pool.Query(o.Context(), sealsSQL)
	require.NoError(o, err)
	seals, err := pgx.CollectRows(rows, pgx.RowToStructByPos[logSeal])
	require.NoError(o, err)
	for _, q := range o.queues {
		rows, err := o.pool.Query(o.Context(), overloadEventsSQL, q.name)
		require.NoError(o, err)
		events, err := pgx.CollectRows(rows, pgx.RowToStructByPos[overloadEvent])
		require.NoError(o, err)
		timelines, byPayload := map[int64]timeline{}, map[string]timeline{}
		for _, e := range events {
			timelines[e.ID] = append(timelines[e.ID], e)
			byPayload[timelines[e.ID][0].Payload] = timelines[e.ID]
		}
		o.checkEndings(q, byPayload)
		o.checkEvictions(q, events, timelines, seals)
		if !q.blocks { // there, a batch may wait behind earlier ones of its key
			o.checkDroughts(q, byPayload)
		}
	}
}

func (o *overload) checkEndings(q *overloadedQueue, timelines map[string]timeline) {
	o.Helper()
	for _, batch := range q.confirmed {
		for _, payload := range batch.payloads {
			switch l := timelines[payload]; {
			case l == nil:
				o.violation(0, "%s of %s was confirmed, and is not in the log", payload, q.name)
			case l[len(l)-1].Kind == "message.acked":
			case q.limit > 0 && slices.ContainsFunc(l, overloadEvent.evicts):
				o.count(evictedMessages, 1)
			case q.expires && slices.ContainsFunc(l, overloadEvent.expires):
				o.count(expiredMessages, 1)
			default:
				o.violation(l[0].ID, "%s of %s was neither handled, nor evicted, nor has it expired", payload, q.name)
			}
		}
	}
}

func (o *overload) checkEvictions(q *overloadedQueue, events []overloadEvent, timelines map[int64]timeline, seals []logSeal) {
	o.Helper()
	var arrivals []overloadEvent
	for _, e := range events {
		if e.Kind == "message.published" {
			arrivals = append(arrivals, e)
		}
		if !e.evicts() {
			continue
		}
		published := arrivals[len(arrivals)-1].Position
		others, sealed := 0, sealedBefore(seals, published)
		for _, other := range slices.Backward(arrivals) {
			if waits, delayed := timelines[other.ID].mayWaitAt(e, published, sealed); waits && (other.ID > e.ID || delayed) {
				others++
			}
			if others == q.limit {
				break
			}
		}
		if others < q.limit {
			o.violation(e.ID, "it was evicted from %s, whose limit is %d, while only %d newer or delayed messages were waiting", q.name, q.limit, others)
		}
	}
}

// mayWaitAt reports whether a publish, at the position published, may have seen the message waiting when it made this eviction, and
// whether as a delayed one. The log does not say when a claim or a sweep has committed, so a doubt counts as yes. Evictions do not
// overlap, an ack proves that its delivery has committed, and a seal proves that for an expiry.
func (l timeline) mayWaitAt(eviction overloadEvent, published, sealed int64) (waits, delayed bool) {
	for _, e := range l {
		switch {
		case e.Position > eviction.Position:
		case e.evicts(), e.Kind == "message.acked" && e.Position < published, e.expires() && e.Position <= sealed:
			return false, false
		case e.Kind != "message.delivered":
			delayed = delayed || e.Delays
		case e.Position < published:
			delayed = false
		}
	}
	return true, delayed
}

// maxLockedBatches is how many batches of a queue may be locked without a trace in the log: by an open transaction of the test,
// by an eviction in a frozen session, and by polls and acks that have timed out.
const maxLockedBatches = 8

func (o *overload) checkDroughts(q *overloadedQueue, timelines map[string]timeline) {
	o.Helper()
	for _, drought := range q.droughts {
		var ready []int64
		for _, batch := range q.confirmed {
			isReady := func(payload string) bool { return timelines[payload].isUntouchedUntil(drought.ended) }
			mayHoldKey := func(payload string) bool {
				return !isReady(payload) && !timelines[payload].hasEndedBefore(drought.began)
			}
			if batch.at.Before(drought.began) && slices.ContainsFunc(batch.payloads, isReady) && !slices.ContainsFunc(batch.payloads, mayHoldKey) {
				ready = append(ready, timelines[batch.payloads[0]][0].ID)
			}
		}
		if len(ready) > maxLockedBatches {
			o.violation(ready[0], "the worker of %s got nothing from %s to %s, while the messages of %d keys were ready",
				q.name, drought.began.UTC().Format(time.StampMilli), drought.ended.UTC().Format(time.StampMilli), len(ready))
			return
		}
	}
}

// hasEndedBefore reports whether the message had left its queue by this time, as all have when the round is over.
func (l timeline) hasEndedBefore(began time.Time) bool {
	return l != nil && l[len(l)-1].At.Before(began)
}

// isUntouchedUntil reports whether the message was ready from its publish until this time.
func (l timeline) isUntouchedUntil(end time.Time) bool {
	return l != nil && !l[0].Delays && (l[0].Expires == nil || l[0].Expires.After(end)) && (len(l) == 1 || l[1].At.After(end))
}
