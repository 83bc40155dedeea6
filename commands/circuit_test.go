package commands_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// circuits makes a broker with a FIFO queue f, whose circuits have this policy.
func circuits(t *testing.T, coolDown time.Duration, threshold int) broker {
	t.Helper()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{Circuit: commands.CircuitPatch{CoolDown: &coolDown, Threshold: &threshold}})
	return b
}

// noCircuit switches circuits off, so that a key continues after a dead letter.
var noCircuit = commands.CircuitPatch{Enabled: new(false)}

// reject dead-letters deliveries from the test queue "f".
func (b broker) reject(deliveries ...commands.Delivery) {
	b.t.Helper()
	b.nack(commands.DeadLetterAction, deliveries...)
}

func (b broker) nack(action string, deliveries ...commands.Delivery) {
	b.t.Helper()
	res, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", deliveries...), Action: action})
	require.NoError(b.t, err)
	require.Equal(b.t, len(deliveries), res.Settled)
}

// take polls one message of a key. The message must be there.
func (b broker) take(queue, key string) commands.Delivery {
	b.t.Helper()
	got := b.poll(commands.PollRequest{Queue: queue, Max: 1, RoutingKeys: []string{key}, Wait: timeout})
	require.Len(b.t, got, 1)
	return got[0]
}

// nothing polls, and expects no message.
func (b broker) nothing() {
	b.t.Helper()
	require.Empty(b.t, b.poll(commands.PollRequest{Queue: "f", Max: 10}))
}

// circuit lists the circuits as "key state".
func (b broker) circuit() []string {
	b.t.Helper()
	return texts(b.t.(*testing.T), b.pool, `select routing_key || ' ' || state from leat.circuits order by 1`)
}

func (b broker) waitCircuit(want ...string) {
	b.t.Helper()
	defer b.sweepMeanwhile()()
	require.Eventually(b.t, func() bool { return fmt.Sprint(b.circuit()) == fmt.Sprint(want) }, timeout, 5*time.Millisecond,
		"want %v, have %v", want, lazy(func() string { return fmt.Sprint(b.circuit()) }))
}

// causes lists the dead letters by id, as "payload reason".
func (b broker) causes() []string {
	b.t.Helper()
	return texts(b.t.(*testing.T), b.pool, `
		select convert_from(e.payload, 'UTF8') || ' ' || d.reason
		from leat.dead_letters d join leat.events e on e.position = d.origin_message_id
		where d.queue = 'f' order by d.message_id`)
}

func (b broker) shut(key string, recoverDead bool) commands.CircuitResult {
	b.t.Helper()
	res, err := b.CloseCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: key, Actor: "operator"}, recoverDead)
	require.NoError(b.t, err)
	return res
}

// drain takes and acks a key's messages one by one.
func (b broker) drain(queue, key string, n int) (order []string) {
	b.t.Helper()
	for range n {
		d := b.take(queue, key)
		order = append(order, string(d.Payload))
		b.ack(queue, d)
	}
	return order
}

// G5: the transaction that dead-letters a message opens the circuit of its key. The other
// messages of the key follow. Other keys and queues continue.
func TestG5OpensInTheSameTransaction(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	b.declare("other", spec.FIFO, commands.PolicyPatch{})
	b.publishTexts("f", "k", "1", "2", "3")
	b.publishTexts("f", "good", "g")
	b.publishTexts("other", "k", "o")
	first := b.take("f", "k")

	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.nack('f', $1, 'deadLetter')`, receipts([]commands.Delivery{first}))
	require.NoError(t, err)
	require.Empty(t, b.circuit())
	require.Equal(t, "in_flight:1 ready:3", b.states("f"))
	require.NoError(t, tx.Rollback(ctx))
	require.Equal(t, "in_flight:1 ready:3", b.states("f"))

	b.reject(first)
	require.Equal(t, []string{"k open"}, b.circuit())
	require.Equal(t, []string{"1 rejected", "2 circuit_open", "3 circuit_open"}, b.causes())
	require.Equal(t, []string{"g"}, b.drain("f", "good", 1))
	require.Equal(t, []string{"o"}, b.drain("other", "k", 1))
	b.nothing()
	require.Equal(t, []string{fmt.Sprintf(`k {%d} {"reason": "rejected", "messages": 2}`, first.MessageID)},
		texts(t, b.pool, `select routing_key || ' ' || message_ids::text || ' ' || (data - 'skippedUntil') from leat.events where kind = 'circuit.opened'`))
	b.verify()
}

// G5: if a circuit is closed with recovery, the key continues in the order of its
// publishes. Without recovery, the dead letters stay dead.
func TestG5ClosedByHand(t *testing.T) {
	t.Parallel()
	for _, recoverDead := range []bool{true, false} {
		t.Run(fmt.Sprint(recoverDead), func(t *testing.T) {
			t.Parallel()
			b := circuits(t, 0, 1)
			b.publishTexts("f", "k", "1", "2", "3")
			b.publishTexts("f", "k", "4")
			b.reject(b.take("f", "k"))
			require.Equal(t, "dead:4", b.states("f"))
			want := commands.CircuitResult{Changed: true}
			if recoverDead {
				want.Messages = 4
			} else {
				want.Remaining = 4
			}
			require.Equal(t, want, b.shut("k", recoverDead))
			require.Equal(t, commands.CircuitResult{Remaining: want.Remaining}, b.shut("k", recoverDead), "again")
			b.publishTexts("f", "k", "5")
			require.Empty(t, b.circuit())
			if recoverDead {
				require.Equal(t, []string{"1", "2", "3", "4", "5"}, b.drain("f", "k", 5))
			} else {
				require.Equal(t, []string{"5"}, b.drain("f", "k", 1))
				require.Equal(t, "dead:4", b.states("f"))
			}
			b.verify()
		})
	}
}

// With the default circuit settings, an open circuit delivers a trial message (probe) after five minutes.
func TestCircuitsProbeByDefault(t *testing.T) {
	t.Parallel()
	b := setup(t)
	q := b.declare("f", spec.FIFO, commands.PolicyPatch{})
	require.Equal(t, 5*time.Minute, q.Policy.Circuit.CoolDown)
	b.publishTexts("f", "k", "1")
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"00:05:00"}, texts(t, b.pool, `select (probe_at - opened_at)::text from leat.circuits`))
}

// A publisher from SQL gets a notice if its message goes to the dead letters at once.
func TestSQLPublishersHearOfCircuits(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat_core.declare_channel('x', 'exchange', 'fanout', '{}', 'test')`)
	exec(t, pool, `select leat.declare_link('x', 'f')`)
	exec(t, pool, `select leat.open_circuit('f', 'shut')`)
	config := pool.Config().ConnConfig
	var notices []string
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices = append(notices, n.Message) }
	conn, err := pgx.ConnectConfig(ctx, config)
	require.NoError(t, err)
	defer func() { _ = conn.Close(ctx) }()
	for _, c := range []struct {
		channel, key string
		told         int
	}{{"f", "fine", 0}, {"x", "fine", 0}, {"f", "shut", 1}, {"x", "shut", 1}} {
		notices = nil
		_, err := conn.Exec(ctx, `select leat.publish($1, '1', $2)`, c.channel, c.key)
		require.NoError(t, err)
		require.Len(t, notices, c.told, "%v: %v", c, notices)
		if c.told > 0 {
			require.Contains(t, notices[0], "dead-lettered in f immediately")
		}
	}
}

// G5: after the cool-down, the first dead letter is delivered as a probe. If it is acked,
// the others are recovered in order. If it is dead-lettered, the circuit opens again.
func TestG5Probe(t *testing.T) {
	t.Parallel()
	b := circuits(t, 200*time.Millisecond, 1)
	b.publishTexts("f", "k", "1", "2", "3")
	b.reject(b.take("f", "k"))

	probe := b.take("f", "k")
	require.Equal(t, "1", string(probe.Payload))
	require.Equal(t, 1, probe.Attempt)
	require.Equal(t, []string{"k half_open"}, b.circuit())
	b.nothing()
	exec(t, b.pool, `update leat.channels set circuit_cool_down = '1 hour'`)
	b.reject(probe)
	require.Equal(t, []string{"k open"}, b.circuit())
	require.Equal(t, "dead:3", b.states("f"))
	b.verify()

	exec(t, b.pool, `update leat.channels set circuit_cool_down = '200 ms'`)
	exec(t, b.pool, `update leat.circuits set probe_at = probe_at - interval '1 hour'`)
	probe = b.take("f", "k")
	b.nack(commands.RetryAction, probe) // the circuit's trial message gets only one attempt
	require.Equal(t, []string{"1 retries_exhausted", "2 circuit_open", "3 circuit_open"}, b.causes())
	b.waitCircuit("k half_open")
	require.Equal(t, "dead:3", b.states("f"), "until a consumer takes the probe")
	b.verify()
	exec(t, b.pool, `select leat_core.lose_views()`)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	probe = b.receive("f", 1)[0]
	require.Equal(t, 1, probe.Attempt)
	b.ack("f", probe)
	b.waitCircuit()
	require.Equal(t, []string{"2", "3"}, b.drain("f", "k", 2))
	require.Equal(t, []string{
		`circuit.opened {"reason": "rejected", "messages": 2}`, `circuit.half_opened {"messages": 1}`,
		`circuit.opened {"reason": "rejected", "messages": 0}`, `circuit.half_opened {"messages": 1}`,
		`circuit.opened {"reason": "retries_exhausted", "messages": 0}`, `circuit.half_opened {"messages": 1}`,
		`circuit.closed {"by": "probe", "messages": 2}`,
	}, texts(t, b.pool, `select kind || ' ' || (data - 'openedAt' - 'skippedUntil') from leat.events where kind::text like 'circuit.%' order by position`))
	b.verify()
}

// G5: if an open circuit's probe is discarded or purged, the next dead letter is tried. If none is
// left, the circuit closes.
func TestG5ProbeGone(t *testing.T) {
	t.Parallel()
	b := circuits(t, 100*time.Millisecond, 1)
	ids := b.publish("f", keyed("k", "0", "1", "2", "3")...)
	b.reject(b.take("f", "k"))
	b.waitCircuit("k half_open")
	_, err := b.PurgeDeadLetters(ctx, commands.DeadLetters{Queue: "f", IDs: ids[:1]})
	require.NoError(t, err)
	b.nack(commands.DiscardAction, b.take("f", "k"))
	_, err = b.Release(ctx, settle("f", b.take("f", "k")))
	require.NoError(t, err)
	require.Equal(t, "dead:1 ready:1", b.states("f"))
	require.NoError(t, b.CancelMessage(ctx, "test", "f", ids[2]))
	b.nack(commands.DiscardAction, b.take("f", "k"))
	b.waitCircuit()
	require.Empty(t, b.states("f"))
	b.verify()
}

// G1, G5: a redrive or purge may lock dead letters that their circuit also needs, as its next trial message or to
// recover when it closes. Only one operation gets each message, and other keys are not blocked.
func TestG1G5DeadLettersInOtherHands(t *testing.T) {
	t.Parallel()
	b := circuits(t, 50*time.Millisecond, 1)
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	var ids []domain.MessageID
	for _, payload := range numbered(9) {
		ids = append(ids, b.publish("f", keyed("k", payload)...)...)
	}
	b.publish("f", keyed("other", "1", "2")...)
	held, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	redrive := func(tx pgx.Tx, ids ...domain.MessageID) {
		t.Helper()
		done, err := tx.Exec(ctx, `select r.message_id from leat.recover('f', $1, target => 'to') r where r.result = 'recovered'`, ids)
		require.NoError(t, err)
		require.EqualValues(t, len(ids), done.RowsAffected())
	}
	again := func() pgx.Tx {
		t.Helper()
		require.NoError(t, held.Commit(ctx))
		held, err = b.pool.Begin(ctx)
		require.NoError(t, err)
		return held
	}

	exec(t, b.pool, `update leat.channels set circuit_cool_down = '1 hour' where name = 'f'`)
	b.reject(b.take("f", "k"))
	redrive(held, ids[0])
	exec(t, b.pool, `update leat.circuits set probe_at = clock_timestamp()`)
	exec(t, b.pool, `update leat.channels set circuit_cool_down = '50 ms' where name = 'f'`)
	b.reject(b.take("f", "other"))
	b.ack("f", b.take("f", "other"))
	require.Equal(t, "2", string(b.take("f", "other").Payload), "another key has closed")
	redrive(again(), ids[8])

	probe := b.take("f", "k")
	require.Equal(t, ids[1], probe.MessageID)
	redrive(held, ids[4], ids[6])
	b.ack("f", probe)
	exec(t, b.pool, `select leat.sweep(null)`)
	require.Equal(t, []string{"k closing"}, b.circuit())
	again()
	b.waitCircuit()
	require.Equal(t, []string{"2", "3", "5", "7"}, b.drain("f", "k", 4))
	require.Equal(t, "in_flight:1", b.states("f"))
	require.Equal(t, "ready:4", b.states("to"))
	require.NoError(t, held.Rollback(ctx))
	b.verify()
}

// G1, G5: a dead letter that is recovered by ID and then leaves the queue unacked does not count as the circuit's probe.
// A manually opened circuit stays open, also according to the log, and stops tracking the message.
func TestG1G5RecoveredAloneIsNoProbe(t *testing.T) {
	t.Parallel()
	b := circuits(t, 50*time.Millisecond, 1)
	ids := b.publish("f", keyed("k", "1", "2", "3", "4")...)
	_, err := b.OpenCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "k"})
	require.NoError(t, err)
	exec(t, b.pool, `select leat.recover('f', $1)`, ids[:2])
	b.nack(commands.DiscardAction, b.take("f", "k"))
	require.NoError(t, b.CancelMessage(ctx, "test", "f", ids[1]))
	exec(t, b.pool, `select leat.recover('f', $1, ttl => '1 ms')`, ids[2:3])
	b.waitStates("f", "dead:1")
	b.verify()
	require.Equal(t, []string{"open {}"}, texts(t, b.pool, `select state || ' ' || admitted::text from leat.circuits where probe_at is null`))
	exec(t, b.pool, `select leat_core.lose_views()`)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	require.Equal(t, []string{"k open"}, b.circuit())
	b.verify()
}

// G1, G5: if the message that opened a circuit is recovered by ID and then discarded, it does not count as the
// circuit's probe.
func TestG1G5CulpritDiscarded(t *testing.T) {
	t.Parallel()
	b := circuits(t, time.Hour, 1)
	ids := b.publish("f", keyed("k", "1", "2")...)
	b.reject(b.take("f", "k"))
	exec(t, b.pool, `select leat.recover('f', $1)`, ids[:1])
	b.nack(commands.DiscardAction, b.take("f", "k"))
	b.verify()
	require.Equal(t, []string{"k open"}, b.circuit())
}

// G5: the threshold for opening a circuit counts a key's consecutive dead letters; an ack resets the count.
func TestG5Threshold(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 2)
	b.publishTexts("f", "k", numbered(6)...)
	b.publishTexts("f", "other", "x")
	b.reject(b.take("f", "other"))
	b.reject(b.take("f", "k"))
	b.ack("f", b.take("f", "k"))
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"k closed", "other closed"}, b.circuit())
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"k open", "other closed"}, b.circuit())
	require.Equal(t, []string{"x rejected", "0 rejected", "2 rejected", "3 rejected", "4 circuit_open", "5 circuit_open"},
		sorted(b.causes(), "x"))
	require.Equal(t, commands.CircuitResult{Remaining: 1}, b.shut("other", true))
	require.Equal(t, []string{"k open"}, b.circuit())
	b.verify()
}

// sorted moves one line to the front: the earliest that starts with the given character.
func sorted(lines []string, first string) []string {
	for i, line := range lines {
		if line[:1] == first {
			return append([]string{line}, append(append([]string{}, lines[:i]...), lines[i+1:]...)...)
		}
	}
	return lines
}

// G5: messages in flight that come back while the circuit is open go to the dead letters.
// They come back by a retry, a release or the end of their lease. An ack still counts.
func TestG5InFlightWhenItOpens(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	b.publishTexts("f", "k", numbered(8)...)
	got := b.poll(commands.PollRequest{Queue: "f", Max: 6, Lease: time.Hour})
	require.Len(t, got, 6)
	b.reject(got[0])
	require.Equal(t, "dead:3 in_flight:5", b.states("f"))
	b.ack("f", got[1])
	b.nack(commands.RetryAction, got[2])
	res, err := b.Release(ctx, settle("f", got[3]))
	require.NoError(t, err)
	require.Equal(t, 1, res.Settled)
	b.reject(got[4])
	require.Equal(t, "dead:6 in_flight:1", b.states("f"))
	b.verify()
	b.endLeases("f", got[5])
	b.waitStates("f", "dead:7")
	require.Equal(t, []string{
		"0 rejected", "2 circuit_open", "3 circuit_open", "4 rejected", "5 circuit_open", "6 circuit_open", "7 circuit_open",
	}, b.causes())
	require.Equal(t, []string{"1", "1", "0", "1", "1", "0", "0"},
		texts(t, b.pool, `select attempts::text from leat.dead_letters order by message_id`))
	b.nothing()
	b.verify()
	require.EqualValues(t, 7, b.shut("k", true).Messages)
	require.Equal(t, []string{"0", "2", "3", "4", "5", "6", "7"}, b.drain("f", "k", 7))
	b.verify()
}

// G5: a circuit may open while a publish to its key is uncommitted. No other transaction waits for that publish. Its
// messages are dead-lettered and never delivered.
func TestG5OpenPublishWhileItOpens_Long(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{Circuit: commands.CircuitPatch{CoolDown: new(time.Duration(0)), Threshold: new(1)}})
	b.publishTexts("f", "k", "1")
	for _, commit := range []bool{true, false} {
		publishing, err := b.pool.Begin(ctx)
		require.NoError(t, err)
		_, err = publishing.Exec(ctx, `select leat.publish('f', 'late', 'k')`)
		require.NoError(t, err)
		b.reject(b.take("f", "k"))
		require.Equal(t, []string{"true"}, texts(t, b.pool, `select late_arrivals::text from leat.circuits`))
		_, err = b.CloseCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "k"}, true)
		require.Equal(t, domain.Busy, refusal(t, err).Code)
		if !commit {
			require.NoError(t, publishing.Rollback(ctx))
			b.waitNoStragglers()
			require.Equal(t, "dead:2", b.states("f"))
			break
		}
		require.NoError(t, publishing.Commit(ctx))
		b.nothing()
		b.waitStates("f", "dead:2")
		require.Equal(t, []string{"1 rejected", "late circuit_open"}, b.causes())
		b.waitNoStragglers()
		b.verify()
		require.EqualValues(t, 2, b.shut("k", true).Messages)
	}
	b.verify()
}

func (b broker) waitNoStragglers() {
	b.t.Helper()
	defer b.sweepMeanwhile()()
	require.Eventually(b.t, func() bool {
		return len(texts(b.t.(*testing.T), b.pool, `select 'x' from leat.circuits where late_arrivals`)) == 0
	}, timeout, 5*time.Millisecond)
}

// G5: messages published after a circuit opened are not delivered, even if the publisher's snapshot still shows it as
// closed.
func TestG5OldSnapshotPublishes(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	b.publishTexts("f", "k", "1")
	old, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	_, err = old.Exec(ctx, `select 1 from leat.events limit 1`)
	require.NoError(t, err)
	b.reject(b.take("f", "k"))
	_, err = old.Exec(ctx, `select leat.publish('f', 'late', 'k')`)
	require.NoError(t, err)
	require.NoError(t, old.Commit(ctx))
	b.nothing()
	b.waitStates("f", "dead:2")
	b.verify()
}

// G4, G5: a snapshot from before a circuit closed still shows it as open. Publishing with it would break the key's
// order, so it gets a serialization failure.
func TestG5OldSnapshotPublishesAfterItClosed(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	b.publishTexts("f", "k", "1")
	b.reject(b.take("f", "k"))
	for _, isolation := range []pgx.TxIsoLevel{pgx.RepeatableRead, pgx.Serializable} {
		publish := func() error {
			old, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: isolation})
			require.NoError(t, err)
			defer func() { require.NoError(t, old.Rollback(ctx)) }()
			_, err = old.Exec(ctx, `select 1 from leat.events limit 1`)
			require.NoError(t, err)
			if b.circuit() != nil {
				b.shut("k", false)
			}
			_, err = old.Exec(ctx, `select leat.publish('f', 'late', 'k')`)
			return err
		}
		err := publish()
		failed, ok := errors.AsType[*pgconn.PgError](err)
		require.True(t, ok, "%v", err)
		require.Equal(t, "40001", failed.Code)
		require.NoError(t, publish())
		b.publishTexts("f", "k", "next")
		b.reject(b.take("f", "k"))
	}
	b.verify()
}

// G5: a transaction with an old snapshot may publish if that snapshot correctly shows the circuit as open. It blocks no
// settlement.
func TestG5OldSnapshotOfAnOpenCircuit(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	ids := b.publish("f", keyed("k", "1", "2")...)
	b.reject(b.take("f", "k"))
	exec(t, b.pool, `select leat.recover('f', $1, overtake => true)`, ids[1:])
	old, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	_, err = old.Exec(ctx, `select leat.publish('f', '3', 'k')`)
	require.NoError(t, err)
	b.ack("f", b.take("f", "k"))
	require.NoError(t, old.Commit(ctx))
	require.Equal(t, "dead:2", b.states("f"))
	b.verify()
}

// G5: a circuit can be opened by hand without a dead letter, for all kinds of keys.
func TestG5OpenedByHand(t *testing.T) {
	t.Parallel()
	b := circuits(t, 50*time.Millisecond, 1)
	for _, key := range []string{"", "a/b c%2F?", "ключ"} {
		b.publishTexts("f", key, "1", "2")
		req := commands.CircuitRequest{Queue: "f", RoutingKey: key, Actor: "operator"}
		res, err := b.OpenCircuit(ctx, req)
		require.NoError(t, err)
		require.Equal(t, commands.CircuitResult{Changed: true, Messages: 2}, res)
		res, err = b.OpenCircuit(ctx, req)
		require.NoError(t, err)
		require.Equal(t, commands.CircuitResult{}, res)
		b.nothing()
		require.EqualValues(t, 2, b.shut(key, true).Messages)
		require.Equal(t, []string{"1", "2"}, b.drain("f", key, 2))
	}
	_, err := b.OpenCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "new"})
	require.NoError(t, err)
	require.Equal(t, []string{"new open"}, b.circuit())
	require.Empty(t, texts(t, b.pool, `select l::text from leat.lanes l where l.state <> 3`))
	b.verify()

	b.declare("s", spec.Standard, commands.PolicyPatch{})
	for _, bad := range []struct {
		req   commands.CircuitRequest
		code  domain.Code
		field string
	}{
		{commands.CircuitRequest{Queue: "s"}, domain.InvalidField, "name"},
		{commands.CircuitRequest{Queue: "nope"}, domain.ChannelNotFound, ""},
		{commands.CircuitRequest{Queue: "f", RoutingKey: "\x00"}, domain.InvalidField, "routingKey"},
	} {
		_, err := b.OpenCircuit(ctx, bad.req)
		require.Equal(t, bad.code, refusal(t, err).Code)
		require.Equal(t, bad.field, refusal(t, err).Field)
		_, err = b.CloseCircuit(ctx, bad.req, true)
		require.Equal(t, bad.code, refusal(t, err).Code)
	}
}

// G5: with the circuit off, a dead letter has no effect on other messages.
func TestG5Off(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{Circuit: noCircuit})
	b.publishTexts("f", "k", "1", "2")
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"2"}, b.drain("f", "k", 1))
	require.Empty(t, b.circuit())
}

// G5: a message can be recovered alone while the circuit stays open. When the circuit
// closes, the others are recovered in order, even if some messages between them are
// missing.
func TestG5RecoveredAlone(t *testing.T) {
	t.Parallel()
	b := circuits(t, 0, 1)
	ids := b.publish("f", keyed("k", numbered(9)...)...)
	b.reject(b.take("f", "k"))
	exec(t, b.pool, `select leat.recover('f', $1, overtake => true)`, []domain.MessageID{ids[3], ids[5], ids[7]})
	b.ack("f", b.take("f", "k"))
	b.reject(b.take("f", "k"))
	last := b.take("f", "k")
	require.Equal(t, "7", string(last.Payload))
	b.nothing()
	require.Equal(t, []string{"k open"}, b.circuit())
	require.Equal(t, "dead:7 in_flight:1", b.states("f"))
	res, err := b.Release(ctx, settle("f", last))
	require.NoError(t, err)
	require.Equal(t, 1, res.Settled)
	require.Equal(t, "dead:7 ready:1", b.states("f"), "it is let through again")
	b.verify()
	require.EqualValues(t, 7, b.shut("k", true).Messages)
	require.Equal(t, []string{"0", "1", "2", "4", "5", "6", "7", "8"}, b.drain("f", "k", 8))
	b.verify()
}

func keyed(key string, payloads ...string) []commands.Message {
	messages := make([]commands.Message, len(payloads))
	for i, p := range payloads {
		messages[i] = commands.Message{RoutingKey: key, Payload: []byte(p)}
	}
	return messages
}

// G1, G5: the log shows which circuits are open, and a rebuild opens them again.
func TestG1G5CircuitsFromTheLog(t *testing.T) {
	t.Parallel()
	b := circuits(t, 300*time.Millisecond, 1)
	b.publishTexts("f", "probed", "1", "2")
	b.reject(b.take("f", "probed"))
	probe := b.take("f", "probed")
	exec(t, b.pool, `select leat.open_circuit('f', 'held')`)
	exec(t, b.pool, `select leat.open_circuit('f', 'closed')`)
	exec(t, b.pool, `select leat.close_circuit('f', 'closed')`)
	b.verify()
	before := texts(t, b.pool, `select row(routing_key, state, message_id, reason, opened_at, changed_at, admitted)::text from leat.circuits order by 1`)
	exec(t, b.pool, `delete from leat.circuits where routing_key in ('probed', 'held')`)
	exec(t, b.pool, `insert into leat.circuits select channel_id, 'closed', state, 0, null, null, now(), now() from leat_core.fold_circuits() limit 1`)
	require.Len(t, texts(t, b.pool, `select v::text from leat_core.verify_views() v`), 3)
	exec(t, b.pool, `select leat_core.lose_views()`)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	b.verify()
	require.Equal(t, before, texts(t, b.pool, `select row(routing_key, state, message_id, reason, opened_at, changed_at, admitted)::text from leat.circuits order by 1`))
	b.ack("f", probe)
	b.waitCircuit("held open")
	require.Equal(t, []string{"2"}, b.drain("f", "probed", 1))
	b.verify()
}
