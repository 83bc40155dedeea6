//go:build unix

package system

import (
	"encoding/json"
	"hash/fnv"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// leaseMargin is how long a member is sure to keep the partition of a message that it gets. On a machine that stalls
// for longer, it may lose the partition as if it had frozen.
const leaseMargin = 4 * time.Second

// repairedMessage is a message of the repaired stream, and what became of it.
type repairedMessage struct {
	Key     string
	Outcome string // what a wait reports in the end

	handlings []*handling
	givenUp   map[domain.Position]bool // the generations in which the point has parked or skipped it
	skipped   bool                     // by the operator, with leat point skip
	committed bool                     // by a member whose handler had finished it
}

func (m *repairedMessage) partition() int {
	hash := fnv.New64a()
	hash.Write([]byte(m.Key))
	return int(hash.Sum64() % repairPartitions)
}

// repairEvent is an event of the repaired point.
type repairEvent struct {
	Position domain.Position
	Kind     domain.Kind
	Data     struct {
		Next      int
		Positions map[int]int
		Match     json.RawMessage
		Outcome   string
		Failures  struct {
			Offset     int
			Generation domain.Position
		}
	}
}

// check compares what the point has passed and reported with the handlers' records. The members have ended.
func (o *repairs) check() {
	o.Helper()
	rows, _ := o.pool.Query(o.Context(), `
		select e.routing_key, leat.point_outcome($1, $2, e.stream_offset)
		from leat.events e
		where e.channel_id = (select c.id from leat.channels c where c.name = $1) and e.stream_offset is not null
		order by e.stream_offset`, repairStream, repairPoint)
	messages, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[repairedMessage])
	require.NoError(o, err)
	rows, _ = o.pool.Query(o.Context(), `
		select e.position, e.kind::text, e.data from leat.events e where e.data ->> 'point' = $1 order by e.position`, repairPoint)
	events, err := pgx.CollectRows(rows, pgx.RowToStructByPos[repairEvent])
	require.NoError(o, err)

	for offset, m := range messages {
		m.givenUp = map[domain.Position]bool{}
		o.waits = append(o.waits, waitResult{domain.Offset(offset), m.Outcome, time.Now()})
	}
	for _, h := range o.handlings {
		messages[h.Offset].handlings = append(messages[h.Offset].handlings, h)
	}
	for _, e := range events {
		if e.Data.Outcome == "parked" || e.Data.Outcome == "skipped" {
			m := messages[e.Data.Failures.Offset]
			m.givenUp[e.Data.Failures.Generation] = true
			m.skipped = m.skipped || e.Data.Outcome == "skipped"
		}
	}
	o.checkKeyOrder()
	o.checkCommits(messages, events)
	o.checkWaits(messages)
	o.count("handler calls of the repaired group", len(o.handlings))
}

// checkCommits: a commit passes a message only if a handler has finished it since the last repair, the filter of that
// time omits it, or an event says that the point has given up on it.
func (o *repairs) checkCommits(messages []*repairedMessage, events []repairEvent) {
	o.Helper()
	var (
		generation domain.Position
		cursors    []int
		filtered   bool
	)
	for _, e := range events {
		switch {
		case e.Kind == eventstore.PointCreated || e.Kind == eventstore.PointReset:
			generation = e.Position
			cursors = slices.Repeat([]int{e.Data.Next}, repairPartitions)
		case e.Data.Match != nil:
			generation = e.Position
			filtered = string(e.Data.Match) != "null"
		case e.Data.Outcome == "skipped":
			generation = e.Position
		}
		for partition, last := range e.Data.Positions {
			for offset := cursors[partition]; offset <= last; offset++ {
				switch m := messages[offset]; {
				case m.partition() != partition, m.givenUp[generation], filtered && m.Key == omittedKey:
				case slices.ContainsFunc(m.handlings, func(h *handling) bool { return !h.failed && h.Generation == generation }):
					m.committed = true
				default:
					o.violation(0, "skipped in silence: the commit at %d passed offset %d, which no handler had finished", e.Position, offset)
				}
			}
			cursors[partition] = last + 1
		}
	}
}

// checkKeyOrder: a handler begins only after the earlier ones of its key have ended, and the offsets of a key go back
// only for a redelivery or a repair.
func (o *repairs) checkKeyOrder() {
	o.Helper()
	type run struct {
		key        string
		generation domain.Position
	}
	begun := map[run][]domain.Offset{}
	previous := map[string]*handling{}
	for _, h := range o.handlings {
		r := run{h.RoutingKey, h.Generation}
		if offsets := begun[r]; len(offsets) == 0 || h.Offset > offsets[len(offsets)-1] {
			begun[r] = append(offsets, h.Offset)
		} else if !slices.Contains(offsets, h.Offset) {
			o.violation(0, "out of order: offset %d of key %s began after %d", h.Offset, h.RoutingKey, offsets[len(offsets)-1])
		}
		before := previous[h.RoutingKey]
		if before != nil && before.ended.After(h.began) && o.keptPartition(before, h.began) && o.keptPartition(h, h.began) {
			o.violation(0, "two at once: member %d began offset %d of key %s in generation %d, while member %d was handling offset %d of generation %d",
				h.member, h.Offset, h.RoutingKey, h.Generation, before.member, before.Offset, before.Generation)
		}
		previous[h.RoutingKey] = h
	}
}

// keptPartition reports whether neither a fault nor a lost connection can have taken a handler's partition by a time. A
// handler may begin just after its member has lost the connection, and the broker may notice a loss before the member.
func (o *repairs) keptPartition(h *handling, at time.Time) bool {
	disconnected := slices.ContainsFunc(o.members[h.member].losses, func(lost time.Time) bool {
		return lost.After(h.began.Add(-time.Second)) && lost.Before(at.Add(leaseMargin))
	})
	return h.began.After(o.calmSince) && at.Sub(h.began) < leaseMargin && !disconnected
}

// checkWaits: committed means that a handler had finished the message, and parked that one had failed. A message
// that was handled and committed is not reported as skipped, unless the operator has skipped its replay.
func (o *repairs) checkWaits(messages []*repairedMessage) {
	o.Helper()
	for _, w := range o.waits {
		m := messages[w.offset]
		if w.outcome == "skipped" || w.outcome == "committed" && m.Key == omittedKey {
			continue
		}
		outcomeOf := map[bool]string{false: "committed", true: "parked"}
		if !slices.ContainsFunc(m.handlings, func(h *handling) bool { return outcomeOf[h.failed] == w.outcome && !h.ended.After(w.at) }) {
			o.violation(0, "false outcome: a wait reported offset %d as %s, but no handler had ended that way", w.offset, w.outcome)
		}
	}
	for offset, m := range messages {
		if m.Outcome == "skipped" && m.committed && !m.skipped {
			o.violation(0, "false outcome: a wait reported offset %d as skipped, but it was handled and committed", offset)
		}
	}
}

// checkPause: a member that knows of a pause begins no handler. The first one may have been on its way already.
func (o *repairs) checkPause(reason string, until time.Time) {
	o.Helper()
	begun := map[int]int{}
	o.locked(func() {
		for _, h := range o.handlings {
			if h.paused == reason && h.began.Before(until) {
				begun[h.member]++
			}
		}
	})
	for member, n := range begun {
		if n > 1 {
			o.violation(0, "not paused: member %d began %d handlers after it had learned of the pause", member, n)
		}
	}
}
