package projections_test

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/projections/testdata/invariants"
)

var (
	historyCount = flag.Int("histories", 100, "how many histories TestG4G5Histories_Long runs")
	historySeed  = flag.Int("histories.seed", 0, "the seed of its first history; 0: a random one")
)

// G4 and G5: under any policy, whatever consumers and operators do, the log keeps the rules of package invariants.
func TestG4G5Histories(t *testing.T) {
	t.Parallel()
	seen := runHistories(t, 6, 5)
	for _, event := range []string{
		"circuit.half_opened", "circuit.closed hand", "circuit.closed probe", "message.redriven", "message.routed dead_letter",
		"publish duplicate", "publish busy",
	} {
		assert.Positive(t, seen[event], "the histories have no %s", event)
	}
}

func TestG4G5Histories_Long(t *testing.T) {
	t.Parallel()
	const perDatabase = 50 // nothing vacuums, so each history slows down the next
	first := *historySeed
	if first == 0 {
		first = 1 + dbtest.Random(t).IntN(1_000_000_000)
	}
	seen := map[string]int{}
	for done := 0; done < *historyCount; done += perDatabase {
		t.Run(fmt.Sprint("from ", first+done), func(t *testing.T) {
			for event, n := range runHistories(t, first+done, min(perDatabase, *historyCount-done)) {
				seen[event] += n
			}
		})
	}
	t.Log("events:", seen)
}

// fakeClockSQL makes Leat's functions read the time from a sequence of microseconds. So hours pass at once, without an
// edit of the log, and a seed gives the same history on any machine.
const fakeClockSQL = `
set local check_function_bodies = off;
create schema fake;
create sequence fake.micros;
create function fake.clock() returns timestamptz language sql
    return to_timestamp(4102444800) + nextval('fake.micros') * interval '1 microsecond';
alter table leat.events alter at set default fake.clock();
do $$
declare
    definition text;
begin
    for definition in
        select pg_get_functiondef(p.oid) from pg_proc p
        where p.pronamespace in ('leat'::regnamespace, 'leat_core'::regnamespace) and p.prosrc like '%clock_timestamp()%'
    loop
        execute regexp_replace(definition, '(pg_catalog\.)?clock_timestamp\(\)', 'fake.clock()', 'g');
    end loop;
end
$$`

// runHistories runs the histories of consecutive seeds in one session, and counts their events and the statuses of their publishes.
func runHistories(t *testing.T, first, count int) map[string]int {
	t.Helper()
	others := dbtest.New(t)
	config := others.Config()
	config.MaxConns = 1
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	exec(t, pool, fakeClockSQL)
	seen := map[string]int{}
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := &history{t: t, pool: pool, others: others, seen: seen, Rand: rand.New(rand.NewPCG(uint64(seed), 0))}
			h.run()
			reported := map[string]bool{}
			for _, v := range h.checker.Violations {
				if !reported[v.Problem] {
					t.Errorf("-histories=1 -histories.seed=%d: %s", seed, v)
				}
				reported[v.Problem] = true
			}
			for event, n := range h.checker.Seen {
				seen[event] += n
			}
		})
	}
	return seen
}

// history acts at random on a queue q. An exchange x leads to it, and a queue d takes its forwards and redrives. Unlike
// model, it expects no particular result of an action, so it can draw any policy.
type history struct {
	*rand.Rand
	t        *testing.T
	pool     *pgxpool.Pool
	others   *pgxpool.Pool // for a transaction that stays open
	checker  *invariants.Checker
	seen     map[string]int
	id       int64 // of q
	fifo     bool
	receipts []string // not yet settled, though their leases may have ended
}

func oneOf[T any](h *history, values ...T) T { return values[h.IntN(len(values))] }

func rowsOf[T any](h *history, sql string, args ...any) []T {
	h.t.Helper()
	rows, err := h.pool.Query(h.t.Context(), sql, args...)
	require.NoError(h.t, err, sql)
	values, err := pgx.CollectRows(rows, pgx.RowTo[T])
	require.NoError(h.t, err, sql)
	return values
}

// call runs a statement, which a full queue may refuse.
func (h *history) call(sql string, args ...any) {
	h.t.Helper()
	h.callIn(h.pool, sql, args...)
}

type session interface {
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
}

func (h *history) callIn(s session, sql string, args ...any) {
	h.t.Helper()
	_, err := s.Exec(h.t.Context(), sql, args...)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); !ok || refusal.Code != "LE092" {
		require.NoError(h.t, err, "%s %v", sql, args)
	}
}

// read lets the checker catch up with the log.
func (h *history) read() {
	require.NoError(h.t, h.checker.Read(h.t.Context(), h.pool))
}

func (h *history) run() {
	h.declare()
	// Each history has its own mix of actions: one that has them all rarely lets a circuit run its course.
	actions := []func(){h.publish, h.publishTwice, h.consume, h.consume, h.consume, h.consume, h.consume, h.wait}
	for _, action := range []func(){
		h.poll, h.settle, h.correct, h.correct, h.recoverByID, h.recoverByFilter, h.removeDead, h.changeWaiting,
		h.openCircuit, h.closeCircuit, h.alter, h.alter, h.rebuild, h.restore, h.arriveLate, h.correctSeveral,
	} {
		if h.IntN(5) < 2 {
			actions = append(actions, action)
		}
	}
	actions = append(actions, oneOf(h, h.correct, h.recoverByID, h.closeCircuit))
	h.publish()
	for range 30 + h.IntN(30) {
		oneOf(h, actions...)()
	}
	assert.Empty(h.t, rowsOf[string](h, `select v::text from leat_core.verify_views(true) v union all select v::text from leat_core.verify_lanes() v`),
		"the log and the views")
	h.checkKinds()
	h.drain()
}

func (h *history) declare() {
	h.call(`select leat_core.delete_channel(name, true, 'test') from leat.channels where deleted_at is null`)
	h.call(`select leat_core.checkpoint(0), setseed($1)`, h.Float64()) // the seed is for the jitter of retries
	h.checker = invariants.New(rowsOf[int64](h, `select coalesce(max(position), 0) from leat.events`)[0])
	mode := oneOf(h, "fifo", "fifo", "fifo", "fifo", "fifo", "standard")
	h.fifo = mode == "fifo"
	h.call(`select leat_core.declare_channel('d', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('x', 'exchange', 'fanout', '{}', 'test')`)
	h.id = rowsOf[int64](h, `select (c.channel).id from leat_core.declare_channel('q', 'queue', $1, $2::jsonb, 'test') c`, mode, h.json(h.policy()))[0]
	h.call(`select leat.declare_link('x', 'q')`)
}

func (h *history) json(value any) string {
	text, err := json.Marshal(value)
	require.NoError(h.t, err)
	return string(text)
}

// policy draws settings that a history reaches, and others that it never does.
func (h *history) policy() map[string]any {
	policy := map[string]any{
		"max_deliveries":        oneOf(h, 0, 1, 1, 2, 2, 3),
		"retry_strategy":        oneOf(h, "exponential", "fixed"),
		"base_delay":            oneOf(h, "0 s", "10 s", "8 min"),
		"max_delay":             "1 hour",
		"non_retryable":         oneOf(h, []string{}, []string{"invalid"}),
		"message_ttl":           oneOf(h, "0", "0", "10000 hours", "4 min", "15 min", "2 hours"),
		"dead_letter_expired":   oneOf(h, false, true),
		"dead_letter_to":        oneOf[any](h, nil, "d"),
		"dead_letter_keep":      oneOf(h, true, true, true, false),
		"dead_letter_retention": oneOf(h, "0", "0", "0", "3 min", "20 min"),
		"limit_messages":        oneOf(h, 0, 0, 1_000_000, 3, 6),
		"limit_bytes":           oneOf(h, 0, 0, 0, 1_000_000, 20),
		"producers":             oneOf(h, []string{}, listedProducers(h.pool)),
		"processing_timeout":    oneOf(h, "0", "24 hours"),
		"audited":               oneOf(h, false, true),
	}
	if h.fifo {
		policy["circuit"] = h.IntN(8) > 0
		policy["circuit_skip_expired"] = h.IntN(3) == 0
		policy["circuit_threshold"] = oneOf(h, 1, 1, 1, 2, 3)
		policy["circuit_cool_down"] = oneOf(h, "0", "30 s", "30 s", "5 min", "5 min", "5 min", "5 min", "5 min")
	} else {
		policy["overflow"] = oneOf(h, "reject", "dropOldest", "deadLetterOldest")
		policy["key_concurrency"] = oneOf(h, 0, 1, 2, 10_000)
	}
	return policy
}

func (h *history) alter() {
	patch := h.policy()
	for _, setting := range slices.Sorted(maps.Keys(patch)) {
		if h.IntN(4) > 0 {
			delete(patch, setting)
		}
	}
	patch["paused"] = oneOf(h, "", "", "", "", "maintenance")
	h.call(`select leat_core.alter_channel('q', $1::jsonb, 'operator')`, h.json(patch))
}

func (h *history) key() string { return oneOf(h, "a", "a", "a", "b") }

// rarely returns one of the intervals, or more often null.
func (h *history) rarely(intervals ...string) *string {
	if h.IntN(6) > 0 {
		return nil
	}
	return new(oneOf(h, intervals...))
}

func (h *history) publish() { h.publishIn(h.pool) }

func (h *history) publishIn(s session) {
	var keys []string
	var delays, ttls []*string
	for range 1 + h.IntN(3) {
		keys, delays, ttls = append(keys, h.key()), append(delays, h.rarely("2 min", "20 min")), append(ttls, h.rarely("4 min", "30 min"))
	}
	channel := oneOf(h, "q", "q", "x")
	if len(keys) == 1 && delays[0] == nil && ttls[0] == nil {
		h.callIn(s, `select leat.publish($1, '1234'::text, $2)`, channel, keys[0])
		return
	}
	h.callIn(s, `
		select leat.publish_batch($1, array_agg('1234'::text), array_agg(m.key), deliver_ats => array_agg(now + m.delay),
			expires_ats => array_agg(now + coalesce(m.delay, '0') + m.ttl))
		from fake.clock() now, unnest($2::text[], $3::text[]::interval[], $4::text[]::interval[]) m (key, delay, ttl)`, channel, keys, delays, ttls)
}

// publishTwice publishes with dedup IDs that earlier messages may have, and then again. The first attempt may meet a rebuild.
func (h *history) publishTwice() {
	p := &brokerPublish{channel: oneOf(h, "q", "q", "x")}
	request := 1
	for range 1 + h.IntN(3) {
		key := h.key()
		p.add(key, fmt.Sprint(key, h.IntN(10)), oneOf(h, listedProducer, listedProducer, unlistedProducer), request)
		request += h.IntN(2)
	}
	first := oneOf(h, p.write, p.write, p.writeDuringRebuild)(h.t, h.pool)
	for _, result := range append(first, p.repeat(h.t, h.pool)...) {
		h.seen["publish "+result.Status]++
	}
}

// arriveLate publishes in a transaction that is still open while a consumer settles, which may open a circuit. The sweeper
// may then be away for a whole cool-down.
func (h *history) arriveLate() {
	h.poll()
	conn, err := h.others.Acquire(h.t.Context())
	require.NoError(h.t, err)
	defer conn.Release()
	h.callIn(conn, "begin")
	began := h.lastPosition()
	h.publishIn(conn)
	written := h.lastPosition()
	h.settle()
	h.callIn(conn, "commit")
	h.checker.CommittedLate(invariants.LatePublish{Began: began, Written: written, Committed: h.lastPosition()})
	h.pass(oneOf(h, 0, 6*time.Minute))
}

// lastPosition returns the last position that any transaction has taken, committed or not.
func (h *history) lastPosition() int64 {
	return rowsOf[int64](h, `select last_value from leat.position_seq`)[0]
}

func (h *history) poll() {
	h.receipts = append(h.receipts, rowsOf[string](h, `select receipt from leat.poll('q', $1, $2::text::interval, $3) order by message_id`,
		oneOf(h, 1, 1, 1, 2, 5), oneOf(h, "30 s", "10 min"), oneOf(h, nil, nil, nil, []string{"a"}))...)
}

// settle settles some of the messages in flight, all in the same way.
func (h *history) settle() {
	if len(h.receipts) == 0 {
		return
	}
	if h.IntN(4) == 0 {
		h.Shuffle(len(h.receipts), func(i, j int) { h.receipts[i], h.receipts[j] = h.receipts[j], h.receipts[i] })
	}
	n := 1 + h.IntN(len(h.receipts))
	const ack, retry, reject = `leat.ack('q', $1, partial => true)`, `leat.nack('q', $1)`, `leat.nack('q', $1, 'deadLetter')`
	h.call("select "+oneOf(h, ack, ack, ack, ack, ack, ack, retry, retry, retry, retry, reject, reject, reject, reject, reject,
		`leat.nack('q', $1, error_class => 'invalid')`, `leat.nack('q', $1, delay => '12 min')`, `leat.nack('q', $1, 'discard')`,
		`leat.release('q', $1)`, `leat.release('q', $1, '12 min')`), h.receipts[:n])
	h.receipts = h.receipts[n:]
}

func (h *history) consume() {
	if h.poll(); len(h.receipts) == 0 && h.IntN(3) > 0 {
		oneOf(h, h.wait, h.wait, h.publish)()
		h.poll()
	}
	for len(h.receipts) > 0 && h.IntN(10) > 0 {
		h.settle()
	}
}

// wait lets time pass. Now and then, the next action comes before the sweeper.
func (h *history) wait() {
	h.pass(oneOf(h, time.Second, time.Minute, 6*time.Minute, 6*time.Minute, 13*time.Minute))
	if h.IntN(8) > 0 {
		h.sweep()
	}
}

func (h *history) pass(d time.Duration) {
	h.call(`select setval('fake.micros', nextval('fake.micros') + $1)`, d.Microseconds())
}

func (h *history) sweep() {
	for n := 0; rowsOf[bool](h, `select more from leat.sweep(null)`)[0]; n++ {
		require.Less(h.t, n, 100, "the sweeper never comes to rest")
	}
}

// deadLetters selects up to two dead letters. Like an operator, it prefers the one that failed last.
func (h *history) deadLetters() []int64 {
	ids := rowsOf[int64](h, `select message_id from leat.queue_messages where channel = 'q' and state = 'dead'
		order by reason = 'circuit_open', died_at desc, message_id`)
	if h.IntN(3) == 0 {
		h.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	}
	return ids[:min(len(ids), oneOf(h, 1, 1, 1, 2))]
}

func (h *history) correct() { h.correctAll(h.deadLetters()) }

// correctSeveral corrects up to three dead letters of any kind, in any order.
func (h *history) correctSeveral() {
	ids := rowsOf[int64](h, `select message_id from leat.dead_letters where queue = 'q' order by 1`)
	h.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	h.correctAll(ids[:min(len(ids), 3)])
}

func (h *history) correctAll(ids []int64) {
	for _, id := range ids {
		h.call(`select leat_core.correct_dead($1, $2, 'q', $3, '5678', null, null, $4::text::interval, 'operator')`, h.id, id, h.rarely("a", "b"), h.rarely("10 min"))
	}
}

func (h *history) recoverByID() {
	if ids := h.deadLetters(); len(ids) > 0 {
		h.call(`select leat.recover('q', $1, $2::text::interval, overtake => true)`, ids, h.rarely("10 min"))
	}
}

func (h *history) recoverByFilter() {
	h.call(`select leat.recover_all('q', $1, $2, ttl => $3::text::interval, target => $4)`,
		h.rarely("a", "b"), h.rarely("rejected", "circuit_open"), h.rarely("10 min"), h.rarely("d"))
}

func (h *history) removeDead() {
	if ids := h.deadLetters(); len(ids) > 0 {
		h.call(oneOf(h, `select leat.recover('q', $1, target => 'd')`, `select leat.recover('q', $1, target => 'x')`,
			`select leat_core.settle_dead_ids((leat_core.live_channel('q')).id, 'message.purged', $1, null, 'operator')`), ids)
	}
}

// changeWaiting purges, cancels or reschedules.
func (h *history) changeWaiting() {
	ids := rowsOf[int64](h, `select message_id from leat.queue_messages where channel = 'q' and state in ('ready', 'delayed')
		and coalesce(expires_at > fake.clock() + '10 min', true) order by 1`)
	switch n := h.IntN(6); {
	case n == 0:
		h.call(`select leat_core.purge_queue($1, 'operator')`, h.id)
	case n == 1 || len(ids) == 0:
		h.call(`select leat.cancel('q', $1)`, h.key())
	case n == 2:
		ids = append(ids, h.deadLetters()...)
		h.call(`select leat_core.change_waiting($1, $2, 'message.purged', 'operator')`, h.id, oneOf(h, ids...))
	default:
		h.call(`select leat_core.change_waiting($1, $2, 'message.altered', 'operator', fake.clock() + $3::text::interval)`,
			h.id, oneOf(h, ids...), oneOf(h, "0", "9 min"))
	}
}

// openCircuit closes one as often, or the key would stay blocked for the rest of most histories.
func (h *history) openCircuit() {
	if h.IntN(2) == 0 {
		h.closeCircuit()
		return
	}
	key := h.key()
	if h.fifo && !rowsOf[bool](h, `select changed from leat.open_circuit('q', $1)`, key)[0] {
		h.decideUnlogged("circuit.opened", key)
	}
}

func (h *history) closeCircuit() {
	if !h.fifo {
		return
	}
	recovers := h.IntN(3) > 0
	exceptSkipped := recovers && h.IntN(2) == 0
	renews := recovers && h.IntN(4) == 0
	one := fmt.Sprintf(`select '%s' as routing_key, * from leat_core.set_circuit('q', '%[1]s', 'closed', $1, leat_core.sql_actor(null), $2, $3, true)`, h.key())
	sql := oneOf(h, one, one, one, `select * from leat.close_circuits('q', $1, $2, $3, let_expire => true)`)
	for _, result := range rowsOf[invariants.Closed](h, `select to_jsonb(c) from (`+sql+`) c`, recovers, exceptSkipped, renews) {
		h.read()
		h.checker.Reported("q", result, exceptSkipped)
		if !result.Changed {
			h.decideUnlogged("circuit.closed", result.Key)
		}
	}
}

// decideUnlogged tells the checker of an operator's command that has appended no event.
func (h *history) decideUnlogged(kind, key string) {
	h.read()
	h.checker.ByHand(kind, "q", key, rowsOf[time.Time](h, `select fake.clock()`)[0])
}

func (h *history) rebuild() {
	h.call(oneOf(h, `select leat_core.rebuild_views()`, `select leat_core.checkpoint(0)`))
}

// restore leaves what a restore from an archive has: the log, without circuits or a checkpoint.
func (h *history) restore() {
	h.call(`delete from leat.circuits; delete from leat.checkpoints; delete from leat.checkpoint_runs; select leat_core.rebuild_views()`)
	h.call(`select leat_core.checkpoint(0)`)
	h.read()
	h.checker.Restored()
	h.checkKinds()
}

// checkKinds checks the kinds of the dead letters, in the SQL view and as the engine has them.
func (h *history) checkKinds() {
	type letter struct {
		ID   int64
		Kind string
	}
	h.read()
	for _, l := range rowsOf[letter](h, `
		select to_jsonb(d) from (
			select message_id as id, dead_kind as kind from leat.fifo_dead_letters where queue = 'q'
			union
			select unnest(r.ids), leat_core.dead_kind(r, leat_core.peek_circuit(r.channel_id, r.routing_key)) from leat.queue_runs r where r.fifo and r.died_at is not null
		) d`) {
		h.checker.Listed(l.ID, l.Kind)
	}
}

// drain acks all that it gets, until nothing has happened for longer than any delay or cool-down. A last message for each
// key shows whether a circuit that holds nothing is stuck.
func (h *history) drain() {
	h.call(`select leat_core.alter_channel('q', '{"paused": ""}', 'operator')`)
	h.call(`select leat.publish_batch('q', array['1', '2'], array['a', 'b'])`)
	ack := func(queue string) bool {
		receipts := rowsOf[string](h, `select receipt from leat.poll($1, 1000)`, queue)
		if len(receipts) > 0 {
			h.call(`select leat.ack($1, $2)`, queue, receipts)
		}
		return len(receipts) > 0
	}
	for round, idle := 0, 0; idle < 2; round++ {
		require.Less(h.t, round, 100, "the queue never comes to rest")
		before := maps.Clone(h.checker.Seen)
		h.pass(6*time.Minute + time.Duration(idle)*time.Hour)
		for h.sweep(); ack("q"); {
			h.sweep()
		}
		h.read()
		if idle++; !maps.Equal(before, h.checker.Seen) {
			idle = 0
		}
	}
	ack("d")
	h.read()
	h.checker.Drained()
}
