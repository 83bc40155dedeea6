package replication_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// G7: whatever readers and operators do, a point never skips a matching message unless a reader has handled it in that
// generation of the point, or the log records the decision to skip it. The test drives the brokers' periodic work
// itself.
func TestG7PointModel(t *testing.T) {
	t.Parallel()
	seeds, steps := 2, 250
	if !testing.Short() {
		seeds, steps = 20, 600
	}
	m := newPointModel(t)
	for seed := range seeds {
		m.play(uint64(seed), []int{4, 1}[seed%2], steps)
	}
	m.verify()
}

func TestG7PointModelWithSplits_Long(t *testing.T) {
	t.Parallel()
	m := newPointModel(t)
	m.splitEvery = 70
	for seed := range dbtest.Rounds(2, 20) {
		m.play(uint64(seed), []int{3, 1}[seed%2], 250)
	}
	m.verify()
}

func newPointModel(t *testing.T) *pointModel {
	l := newLab(t)
	_, err := l.pool.Exec(ctx, `select leat_core.declare_channel('parked', 'queue', 'standard', '{}', 'test')`)
	require.NoError(t, err)
	m := &pointModel{lab: l}
	for _, broker := range []lab{l, l.another()} {
		m.points = append(m.points, broker.Points)
		m.hubs = append(m.hubs, startHub(t, replication.HubConfig{Pool: l.pool, Points: broker.Points}))
	}
	for n := range 60 {
		m.must(`select leat.publish('s', '1', $1, jsonb_build_object('n', $2::integer))`, modelKey(n), n%3)
	}
	return m
}

func modelKey(n int) string { return []string{"a", "a.b", "b", "c.b", "d", "a.c", "b"}[n%7] }

// modelFilters has the filters as the log has them, each with the offsets that it selects.
var modelFilters = []struct {
	json    string
	selects func(n int) bool
}{
	{`null`, func(int) bool { return true }},
	{`{"type": "topic", "pattern": "a.#"}`, func(n int) bool { return modelKey(n)[0] == 'a' }},
	{`{"type": "exact", "pattern": "b"}`, func(n int) bool { return modelKey(n) == "b" }},
	{`{"mode": "any", "type": "headers", "headers": {"n": 1.0, "other": null}}`, func(n int) bool { return n%3 == 1 }},
}

type pointModel struct {
	lab
	points []*replication.Points
	hubs   []*replication.Hub

	splitEvery int // steps; 0: never
	inGroup    bool

	random     *rand.Rand
	point      string
	partitions int
	readers    []*modelReader // includes ended readers, which keep processing their buffered messages
	handled    map[delivery]bool
}

type delivery struct {
	generation domain.Position
	offset     domain.Offset
}

type modelMessage struct {
	delivery
	lease domain.Lease
}

type modelReader struct {
	name  string
	sub   *replication.Subscription // nil for a reader that uses SQL
	inbox []modelMessage
	done  []modelMessage // handled, and perhaps not committed
}

func (m *pointModel) play(seed uint64, partitions, steps int) {
	m.random, m.point, m.partitions = rand.New(rand.NewPCG(seed, 42)), fmt.Sprint("seed ", seed), partitions
	m.readers, m.handled, m.inGroup = nil, map[delivery]bool{}, partitions > 1
	_, err := m.Declare(ctx, "", "s", m.point, partitions, from(0))
	require.NoError(m.t, err)
	m.must(`select leat_core.set_failure_policy('s', $1, 2, 'parked', '{"baseDelay": 0}', 'operator')`, m.point)
	for step := range steps {
		switch n := m.random.IntN(100); {
		case m.splitEvery > 0 && (step+1)%m.splitEvery == 0:
			m.split()
		case n < 8 || len(m.readers) == 0:
			m.join(m.random.IntN(3) == 0)
		case n < 16:
			m.operate()
		case n < 26:
			m.tend()
		default:
			m.act(m.readers[max(m.random.IntN(len(m.readers)), len(m.readers)-1-m.random.IntN(3))])
		}
	}
	m.drain()
	m.check()
}

// split doubles the partitions, except that a point without a group first becomes single-active.
func (m *pointModel) split() {
	if m.inGroup {
		m.partitions *= 2
	}
	m.inGroup = true
	m.must(`select leat_core.share_point('s', $1, $2, true, 'operator')`, m.point, m.partitions)
	m.must(`update leat.point_cursors set leased_until = now() where name = $1`, m.point) // no reader returns under its name
	m.readers = slices.DeleteFunc(m.readers, func(r *modelReader) bool { return r.sub == nil && m.partitions > 1 })
}

func (m *pointModel) must(sql string, args ...any) {
	m.t.Helper()
	_, err := m.pool.Exec(ctx, sql, args...)
	require.NoError(m.t, err)
}

// accepted reports whether a call succeeded. Only errors about the point's state are acceptable.
func (m *pointModel) accepted(err error) bool {
	m.t.Helper()
	if e, ok := errors.AsType[*domain.Error](eventstore.FromPg(err)); ok {
		require.Contains(m.t, []domain.Code{domain.PointMoved, domain.PointTaken, domain.CommitBehind, domain.OffsetAhead}, e.Code, e.Message)
	} else if !errors.Is(err, replication.ErrClosed) {
		require.NoError(m.t, err)
	}
	return err == nil
}

func (m *pointModel) tend() {
	for _, points := range m.points {
		require.NoError(m.t, points.Tend(ctx))
	}
}

func (m *pointModel) join(inSQL bool) *modelReader {
	r := &modelReader{name: fmt.Sprint("reader ", len(m.readers))}
	if !inSQL || m.partitions > 1 {
		var err error
		r.sub, err = m.hubs[m.random.IntN(2)].Subscribe(ctx, domain.SubscribeRequest{Stream: "s", Point: m.point, Member: r.name, Window: 8})
		require.NoError(m.t, err)
	}
	m.readers = append(m.readers, r)
	return r
}

func (m *pointModel) operate() {
	cursors := m.positions(m.point)
	next := cursors[m.random.IntN(len(cursors))]
	switch m.random.IntN(6) {
	case 0: // reset to a message being processed, so its stale commit has a valid-looking offset
		if r := m.readers[len(m.readers)-1]; len(r.inbox) > 0 {
			require.NoError(m.t, m.Reset(ctx, "operator", "s", m.point, from(r.inbox[0].offset)))
			m.transact(r, 0)
		}
	case 1:
		require.NoError(m.t, m.Reset(ctx, "operator", "s", m.point, from(domain.Offset(m.random.IntN(int(next)+2)%60))))
	case 2:
		m.must(`select leat_core.set_match('s', $1, $2::text::jsonb, 'operator')`, m.point, modelFilters[m.random.IntN(len(modelFilters))].json)
	case 3:
		_, err := m.pool.Exec(ctx, `select leat.skip_point('s', $1, $2)`, m.point, next)
		m.accepted(err)
	case 4:
		m.accepted(m.Commit(ctx, "operator", "s", m.point, none, domain.StreamPosition{Offset: next}))
	case 5: // advance the point as retention does before it trims the stream
		m.must(`select leat_core.skip_unmatched_before_trim(c.id, 0, $1) from leat.channels c where c.name = 's'`, min(next+10, 60))
	}
	m.must(`update leat.point_cursors set leased_until = now() where name = $1 and (owner).joined = lease`, m.point) // no reader returns for its reservation
}

func (m *pointModel) act(r *modelReader) {
	switch n := m.random.IntN(100); {
	case n < 2 && r.sub != nil:
		r.sub.Close()
	case n < 6 && r.sub != nil: // the reader's broker is killed, or is suspended until its leases expire
		if n < 4 {
			r.sub.Crash()
		}
		require.NoError(m.t, m.crash(r.name))
	case n < 35 && len(r.done) > 0:
		m.commit(r, r.done[max(0, len(r.done)-1-m.random.IntN(3))], n%2 == 0)
	case len(r.inbox) == 0:
		m.receive(r)
	case n < 50:
		m.transact(r, m.random.IntN(min(3, len(r.inbox))))
	case n < 62:
		m.fail(r)
	default:
		m.handle(r, 1+m.random.IntN(len(r.inbox)))
	}
}

func (m *pointModel) receive(r *modelReader) {
	if r.sub == nil {
		rows, _ := m.pool.Query(ctx, `select generation, stream_offset from leat.read_point('s', $1, 5)`, m.point)
		var one modelMessage
		_, err := pgx.ForEachRow(rows, []any{&one.generation, &one.offset}, func() error {
			r.inbox = append(r.inbox, one)
			return nil
		})
		require.NoError(m.t, err)
		return
	}
	batch, err := r.sub.Next(ctx, 5*time.Millisecond)
	if !m.accepted(err) {
		r.sub.Close()
	}
	for i, message := range batch.Messages {
		one := modelMessage{delivery: delivery{r.sub.Subscribed().Generation, message.Offset}}
		if batch.Leases != nil {
			one.lease = batch.Leases[i]
		}
		r.inbox = append(r.inbox, one)
	}
}

func (m *pointModel) handle(r *modelReader, n int) {
	for _, one := range r.inbox[:n] {
		m.handled[one.delivery] = true
		if r.sub != nil {
			m.accepted(r.sub.Ack(one.lease, one.offset))
		}
	}
	r.done, r.inbox = append(r.done, r.inbox[:n]...), r.inbox[n:]
}

func (m *pointModel) commit(r *modelReader, one modelMessage, manual bool) {
	last := domain.StreamPosition{Offset: one.offset}
	if manual || r.sub == nil {
		m.accepted(m.points[m.random.IntN(2)].CommitIn(ctx, r.name, "s", m.point, one.generation, one.lease, last))
	} else {
		m.accepted(r.sub.Commit(ctx, one.lease, last))
	}
}

// transact counts a message as handled only if its commit is accepted. The commit must be refused if earlier messages
// are still unhandled.
func (m *pointModel) transact(r *modelReader, i int) {
	one := r.inbox[i]
	var moved bool
	err := m.pool.QueryRow(ctx, `select leat_core.advance_point('s', $1, $2, $2, $3, null, $4, nullif($5::bigint, 0), $6)`,
		m.point, one.offset, r.name, one.lease.Partition, one.lease.Generation, one.generation).Scan(&moved)
	if m.accepted(err) && moved {
		m.handled[one.delivery] = true
	}
}

// fail reports a failure of the next message, as the clients do.
func (m *pointModel) fail(r *modelReader) {
	one := r.inbox[0]
	if before := one; before.offset > 0 {
		before.offset--
		m.commit(r, before, true)
	}
	var outcome string
	err := m.pool.QueryRow(ctx, `select outcome from leat_core.count_failure('s', $1, $2, 'bad', $3, $4, $5, nullif($6::bigint, 0))`,
		m.point, one.offset, r.name, one.generation, one.lease.Partition, one.lease.Generation).Scan(&outcome)
	if !m.accepted(err) || outcome == "parked" {
		r.done, r.inbox = append(r.done, one), r.inbox[1:] // the reader moves on, although the message was not handled
	}
}

// drain lets one reader with manual commits bring all partitions to the end.
func (m *pointModel) drain() {
	for _, r := range m.readers {
		if r.sub != nil {
			r.sub.Close()
		}
	}
	m.tend()
	m.must(`update leat.point_cursors set leased_until = now() - interval '1 min' where name = $1`, m.point)
	r := m.join(false)
	for deadline := time.Now().Add(timeout); slices.Min(m.positions(m.point)) < 60; m.tend() {
		require.True(m.t, time.Now().Before(deadline), "%s stays at %v", m.point, m.positions(m.point))
		m.receive(r)
		m.handle(r, len(r.inbox))
		for _, one := range r.done {
			m.commit(r, one, true)
		}
		r.done = nil
	}
	r.sub.Close()
}

type pointEvent struct {
	Position domain.Position
	Kind     string
	Actor    string
	Data     struct {
		Next, Offset int
		Partitions   int
		Positions    map[int]int
		Match        json.RawMessage
		Outcome      string
		Failures     struct{ Generation, Offset int }
	}
}

// check replays the log of the point.
func (m *pointModel) check() {
	rows, _ := m.pool.Query(ctx, `
		select position, kind::text, coalesce(actor, ''), data from leat.events
		where kind::text like 'point.%' and data ->> 'point' = $1 order by position`, m.point)
	events, err := pgx.CollectRows(rows, pgx.RowToStructByPos[pointEvent])
	require.NoError(m.t, err)
	decided := map[delivery]bool{}
	for _, e := range events {
		if f := e.Data.Failures; e.Data.Outcome == "parked" || e.Data.Outcome == "skipped" {
			decided[delivery{domain.Position(f.Generation), domain.Offset(f.Offset)}] = true
		}
	}
	var generation domain.Position
	var cursors []int
	selects, passed, generations := modelFilters[0].selects, 0, 0
	for _, e := range events {
		switch {
		case e.Kind == "point.created" || e.Kind == "point.reset":
			cursors = slices.Repeat([]int{e.Data.Next}, max(e.Data.Partitions, len(cursors)))
		case e.Data.Partitions > 0:
			cursors = slices.Repeat(cursors, e.Data.Partitions/len(cursors))
		case e.Data.Match != nil:
			for _, f := range modelFilters {
				if strings.ReplaceAll(f.json, " ", "") == strings.ReplaceAll(string(e.Data.Match), " ", "") {
					selects = f.selects
				}
			}
		case e.Kind == "point.committed":
			if e.Data.Positions == nil {
				e.Data.Positions = map[int]int{0: e.Data.Offset}
			}
			for partition, last := range e.Data.Positions {
				for n := cursors[partition]; n <= last && e.Actor != "operator"; n++ {
					if one := (delivery{generation, domain.Offset(n)}); selects(n) && replication.PartitionOf(modelKey(n), len(cursors)) == partition {
						require.True(m.t, m.handled[one] || decided[one], "%s: event %d of %s skips offset %d", m.point, e.Position, e.Actor, n)
						passed++
					}
				}
				cursors[partition] = last + 1
			}
			continue
		case e.Data.Outcome != "skipped":
			continue
		}
		generation = e.Position
		generations++
	}
	m.t.Logf("%s: %d messages passed in %d generations, %d by a decision", m.point, passed, generations, len(decided))
	require.Positive(m.t, passed)
}
