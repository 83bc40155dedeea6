package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// orders makes a broker with a FIFO queue f, whose cool-downs end only by coolDown. policy has further settings.
func orders(t *testing.T, policy string) broker {
	t.Helper()
	b := circuits(t, time.Hour, 1)
	b.declare("failed", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat_core.alter_channel('f', '{"non_retryable": ["invalid"], "base_delay": "0 s"}' || $1::jsonb, 'test')`, policy)
	return b
}

// coolDown ends the running cool-downs, and waits until the circuits have taken their next step.
func (b broker) coolDown() {
	t := b.t.(*testing.T)
	t.Helper()
	exec(t, b.pool, `update leat.circuits set probe_at = clock_timestamp() where probe_at is not null`)
	defer b.sweepMeanwhile()()
	require.Eventually(t, func() bool {
		return counted(t, b.pool, `select count(*) from leat.circuits where probe_at <= clock_timestamp() or state = 'closing'`) == 0
	}, timeout, 2*time.Millisecond)
}

// work acks all that the queue delivers without an operator, and returns the payloads.
func (b broker) work() (order []string) {
	b.t.Helper()
	// An empty poll is not the end: it skips a key that the sweeper has locked, or only finds out that the probe is gone.
	const pendingSQL = `
		select (select count(*) from leat.lanes where state = 0) + (select count(*) from leat.circuits where probe_at is not null or state = 'closing')`
	for began := time.Now(); counted(b.t.(*testing.T), b.pool, pendingSQL) > 0; {
		require.Less(b.t, time.Since(began), timeout, "the key is stuck after %v", order)
		b.coolDown()
		for _, d := range b.poll(commands.PollRequest{Queue: "f", Max: 10}) {
			order = append(order, string(d.Payload))
			b.ack("f", d)
		}
	}
	b.verify()
	return order
}

// failNext fails the key's next message, which has to be this one.
func (b broker) failNext(payload, class string) {
	b.t.Helper()
	d := b.take("f", "k")
	require.Equal(b.t, payload, string(d.Payload))
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", d), ErrorClass: class})
	require.NoError(b.t, err)
}

func (b broker) correctTo(id domain.MessageID, payload string) domain.MessageID {
	b.t.Helper()
	result, err := b.Correct(ctx, commands.CorrectRequest{Queue: "f", ID: id, Payload: []byte(payload)})
	require.NoError(b.t, err)
	return result.MessageID
}

func (b broker) rebuildViews() {
	exec(b.t.(*testing.T), b.pool, `select leat_core.lose_views()`)
	exec(b.t.(*testing.T), b.pool, `select leat_core.rebuild_views()`)
}

// restoreViews leaves only the log, as a restore from an archive does.
func (b broker) restoreViews() {
	exec(b.t.(*testing.T), b.pool, `delete from leat.circuits`)
	b.rebuildViews()
}

// G4, G5: a correction has the place of its dead letter, whatever happens before it is processed.
func TestG4G5CorrectionKeepsItsPlace(t *testing.T) {
	t.Parallel()
	for name, meanwhile := range map[string]func(b broker, correction, pay domain.MessageID){
		"the cool-down ends": func(b broker, _, _ domain.MessageID) { b.coolDown() },
		"it fails and is corrected": func(b broker, correction, _ domain.MessageID) {
			b.failNext("create", "invalid")
			require.Empty(b.t, b.work())
			b.correctTo(correction, "create")
		},
		"it fails and is probed": func(b broker, _, _ domain.MessageID) { b.reject(b.take("f", "k")) },
		"it retries through the cool-down": func(b broker, _, _ domain.MessageID) {
			b.failNext("create", "")
			b.coolDown()
			b.failNext("create", "")
		},
		"it fails before another correction": func(b broker, _, pay domain.MessageID) {
			b.correctTo(pay, "pay")
			b.reject(b.take("f", "k"))
		},
		"the next message is recovered": func(b broker, _, pay domain.MessageID) {
			exec(b.t.(*testing.T), b.pool, `select leat.recover('f', array[$1::bigint])`, pay)
		},
		"the circuit is closed, and the views are rebuilt": func(b broker, _, _ domain.MessageID) {
			require.EqualValues(b.t, 2, b.shut("k", true).Messages)
			b.rebuildViews()
		},
		"the circuit is closed while it is delayed": func(b broker, correction, _ domain.MessageID) {
			const delaySQL = `select leat_core.change_waiting((leat_core.live_channel('f')).id, $1, 'message.altered', 'test', now() + $2)`
			exec(b.t.(*testing.T), b.pool, delaySQL, correction, time.Hour)
			b.shut("k", true)
			require.Empty(b.t, b.work())
			exec(b.t.(*testing.T), b.pool, delaySQL, correction, time.Duration(0))
		},
		"it fails, and the circuit is recreated from the log": func(b broker, _, _ domain.MessageID) {
			b.reject(b.take("f", "k"))
			b.restoreViews()
		},
		"the circuit is closed, and the database is restored": func(b broker, _, _ domain.MessageID) {
			b.shut("k", true)
			b.restoreViews()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := orders(t, `{}`)
			ids := b.publish("f", keyed("k", "wrong", "pay", "ship")...)
			b.failNext("wrong", "invalid")
			meanwhile(b, b.correctTo(ids[0], "create"), ids[1])
			require.Equal(t, []string{"create", "pay", "ship"}, b.work())
			require.Empty(t, b.circuit())
		})
	}
}

// G4, G5: the correction of a held message has its place and its delay, also after a restore.
func TestG4G5CorrectionOfAHeldMessage(t *testing.T) {
	t.Parallel()
	for _, restored := range []bool{false, true} {
		b := orders(t, `{}`)
		ids := b.publish("f", append(keyed("k", "craete", "pay", "shpi", "bill"), commands.Message{RoutingKey: "k", Delay: time.Hour})...)
		b.reject(b.take("f", "k"))
		b.correctTo(ids[4], "remind")
		b.correctTo(ids[0], "create")
		b.correctTo(ids[2], "ship")
		if restored {
			b.restoreViews()
		}
		require.Equal(t, []string{"pay held", "bill held", "remind held", "ship held"}, b.deadKinds())
		require.Equal(t, []string{"create", "pay", "ship", "bill"}, b.work())
		require.Equal(t, "delayed:1", b.states("f"))
	}
}

// G5: a circuit brings back the failures in a row that opened it, but no dead letter that the key has left behind.
func TestG5SkippedStayDead(t *testing.T) {
	t.Parallel()
	for _, upgraded := range []bool{false, true} {
		b := orders(t, `{"circuit_threshold": 2, "max_deliveries": 1}`)
		b.publishTexts("f", "k", "old", "new", "pay", "ship", "bill")
		b.failNext("old", "")
		b.drain("f", "k", 1)
		b.failNext("pay", "")
		b.failNext("ship", "")
		if upgraded {
			exec(t, b.pool, `update leat.circuits set skipped_until = default`)
		}
		require.Equal(t, []string{"pay", "ship", "bill"}, b.work())
		require.Equal(t, []string{"old retries_exhausted"}, b.causes())
	}
}

// G5: a held message keeps its due time and its expiry, whether it waited or arrived when the circuit was open.
func TestG5HeldKeepTheirTimes(t *testing.T) {
	t.Parallel()
	const timesSQL = `select row(message_id, due_at, expires_at)::text from leat.queue_messages where message_id > $1 order by message_id`
	const publishedSQL = `select row(position, due_at, expires_at)::text from leat.events where kind = 'message.published' and position > $1 order by position`
	for name, end := range map[string]func(b broker){
		"by itself": func(broker) {},
		"by hand":   func(b broker) { b.shut("k", true) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := orders(t, `{}`)
			later := []commands.Message{{RoutingKey: "k", Delay: 24 * time.Hour}, {RoutingKey: "k", TTL: 48 * time.Hour}, {RoutingKey: "k"}}
			first := b.publish("f", keyed("k", "confirm")...)[0]
			b.publish("f", later...)
			b.reject(b.take("f", "k"))
			b.publish("f", later...)
			b.verify()
			b.rebuildViews()
			end(b)
			require.Equal(t, []string{"confirm"}, b.work())
			require.Equal(t, texts(t, b.pool, publishedSQL, first), texts(t, b.pool, timesSQL, first))
		})
	}
}

// G5: dead letters from before 1.8.0 get their delays back. They had no TTL, so none of them expires.
func TestG5UpgradeInfersNoExpiry(t *testing.T) {
	t.Parallel()
	b := orders(t, `{"message_ttl": "1 hour"}`)
	b.publishTexts("f", "k", "create", "pay")
	b.publish("f", commands.Message{RoutingKey: "k", Delay: 24 * time.Hour})
	b.reject(b.take("f", "k"))
	exec(t, b.pool, `update leat.circuits set skipped_until = default; update leat.queue_runs set cause = cause - 'dueAt' - 'expiresAt'`)
	require.Equal(t, []string{"create", "pay"}, b.work())
	require.Equal(t, "delayed:1", b.states("f"))
	require.Zero(t, counted(t, b.pool, `select count(expires_at) from leat.events where kind = 'message.recovered'`))
}

// G5: a circuit delivers nothing that has expired. An expired dead letter blocks its key, as a non-retryable one does.
func TestG5ExpiredIsNoProbe(t *testing.T) {
	t.Parallel()
	for keep, want := range map[bool][]string{false: {"first", "last"}, true: {"first"}} {
		b := orders(t, fmt.Sprintf(`{"dead_letter_expired": %t}`, keep))
		b.publishTexts("f", "k", "first")
		b.reject(b.take("f", "k"))
		b.publish("f", commands.Message{RoutingKey: "k", Payload: []byte("late"), TTL: time.Millisecond})
		b.publishTexts("f", "k", "last")
		exec(t, b.pool, `select pg_sleep(0.002)`)
		require.Equal(t, want, b.work())
	}
}

// The recover command replaces the TTL of any dead letter, also of a held one that has expired.
func TestRecoverRenewsHeldMessages(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	exec(t, b.pool, `select leat.open_circuit('f', 'k')`)
	ids := b.publish("f", commands.Message{RoutingKey: "k", Payload: []byte("late"), TTL: time.Millisecond})
	exec(t, b.pool, `select pg_sleep(0.002), leat.recover('f', $1)`, ids)
	require.Equal(t, []string{"late"}, b.work())
}

// G5: a failed probe is not forwarded again. A held message that becomes the probe has all its attempts, and is forwarded.
func TestG5OneFailureOneForward(t *testing.T) {
	t.Parallel()
	b := orders(t, `{"dead_letter_to": "failed", "max_deliveries": 2}`)
	for n, id := range b.publish("f", keyed("k", "0", "1")...) {
		b.coolDown()
		b.failNext(fmt.Sprint(n), "")
		require.NotContains(t, b.causes(), fmt.Sprint(n, " retries_exhausted"))
		for range 3 {
			b.coolDown()
			b.failNext(fmt.Sprint(n), "")
		}
		require.Equal(t, fmt.Sprint("ready:", n+1), b.states("failed"))
		_, err := b.PurgeDeadLetters(ctx, commands.DeadLetters{Queue: "f", IDs: []domain.MessageID{id}})
		require.NoError(t, err)
	}
	b.verify()
}

// G5: retention removes failed and skipped dead letters, but no held ones.
func TestG5RetentionSparesHeld(t *testing.T) {
	t.Parallel()
	b := orders(t, `{"dead_letter_retention": "1 hour"}`)
	b.publishTexts("f", "k", "poison", "skipped")
	b.failNext("poison", "invalid")
	b.shut("k", false)
	b.publishTexts("f", "k", "poison", "sound")
	b.failNext("poison", "invalid")
	exec(t, b.pool, `select leat_core.sweep_dead(clock_timestamp() + interval '2 hours', '-infinity', 100)`)
	require.Equal(t, []string{"sound circuit_open"}, b.causes())
	require.Equal(t, []string{"sound"}, b.work())
}

// G5: a circuit that an operator opens stays open, although a failure had opened it first.
func TestG5OpenedByHandAfterAFailure(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	b.publishTexts("f", "k", "1", "2")
	b.reject(b.take("f", "k"))
	result, err := b.OpenCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "k"})
	require.NoError(t, err)
	require.True(t, result.Changed)
	require.Empty(t, b.work())
	require.Equal(t, []string{"by hand"}, texts(t, b.pool, `select reason from leat_core.fold_circuits()`))
}

// G4, G5: a successful probe lets nothing pass a later dead letter that only an operator may recover.
func TestG4G5SeveralFailuresOfOneBatch(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	b.publishTexts("f", "k", numbered(5)...)
	got := b.poll(commands.PollRequest{Queue: "f", Max: 4})
	b.reject(got[0], got[1])
	b.nack(commands.RetryAction, got[2])
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", got[3]), ErrorClass: "invalid"})
	require.NoError(t, err)
	require.Equal(t, []string{"0", "1", "2"}, b.work())
	require.Equal(t, []string{"3 non_retryable", "4 circuit_open"}, b.causes())
}

// G5: held messages return only as far as the queue's limit has room.
func TestG5HeldReturnWithinTheLimit(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{`{"limit_messages": 2}`, `{"limit_bytes": 2}`} {
		b := orders(t, limit)
		b.publishTexts("f", "k", "x")
		b.reject(b.take("f", "k"))
		for _, payload := range numbered(5) {
			b.publishTexts("f", "k", payload)
		}
		b.coolDown()
		b.drain("f", "k", 1)
		b.coolDown()
		require.Equal(t, "dead:3 ready:2", b.states("f"))
		require.Equal(t, numbered(5), b.work())
		require.Empty(t, b.circuit())
	}
}

// G5: a backlog whose messages all have different expiries is held and returned in pages, and in order.
func TestG5ManyExpiries_Long(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	// A full page takes seconds of CPU time, so whether it fits a settlement's timeout would depend on the machine's load.
	exec(t, b.pool, `create or replace function leat_core.timed_page() returns integer language sql immutable as 'select 1000'`)
	b.publishTexts("f", "k", "x")
	exec(t, b.pool, `
		select leat.publish_batch('f', array_agg(n::text::bytea order by n), array_agg('k'::text), expires_ats => array_agg(now() + (1000 + n) * interval '1 min'))
		from generate_series(0, 1199) n group by n / 200 order by n / 200`)
	b.reject(b.take("f", "k"))
	require.Equal(t, 1000, counted(t, b.pool, `select (data -> 'messages')::bigint from leat.events where kind = 'circuit.opened'`))
	b.waitStates("f", "dead:1201")
	b.coolDown()
	b.drain("f", "k", 1)
	require.Equal(t, "dead:700 ready:500", b.states("f"))
	var order []string
	for len(order) < 600 {
		b.coolDown()
		got := b.poll(commands.PollRequest{Queue: "f", Max: 100, Wait: timeout})
		require.NotEmpty(t, got)
		for _, d := range got {
			order = append(order, string(d.Payload))
		}
		b.ack("f", got...)
	}
	require.Equal(t, numbered(600), order)
	require.Equal(t, "ready:600", b.states("f"))
}

// G5: a new messageTtl affects only later messages, even if the earlier ones are behind a circuit.
func TestG5CircuitAddsNoTTL(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	exec(t, b.pool, `select leat.publish_batch('f', array['create', 'pay'], array['k', 'k'])`)
	b.reject(b.take("f", "k"))
	exec(t, b.pool, `select leat_core.alter_channel('f', '{"message_ttl": "1 hour"}', 'test')`)
	require.Equal(t, []string{"create", "pay"}, b.work())
	require.Zero(t, counted(t, b.pool, `select count(*) from leat.events where expires_at < now() + '1 day'`))
}

// G5: a non-retryable dead letter blocks the messages after it, but not an earlier one of the same delivery.
func TestG5HeldBeforeANonRetryable(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	exec(t, b.pool, `select leat.publish_batch('f', array['create', 'pay', 'ship'], array['k', 'k', 'k'])`)
	batch := b.poll(commands.PollRequest{Queue: "f", Max: 2})
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", batch[1]), ErrorClass: "invalid"})
	require.NoError(t, err)
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", batch[0])})
	require.NoError(t, err)
	require.Equal(t, []string{"create"}, b.work())
}

// G4: a correction that is waiting during an upgrade keeps its place, even if a poll is the first to use the circuit.
func TestG4CorrectionWaitsThroughAnUpgrade(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	exec(t, b.pool, `select leat.publish_batch('f', array['wrong', 'pay'], array['k', 'k'])`)
	wrong := b.take("f", "k")
	b.reject(wrong)
	b.correctTo(wrong.MessageID, "create")
	exec(t, b.pool, `select leat.recover('f', array(select message_id from leat.dead_letters))`)
	exec(t, b.pool, `update leat.circuits set skipped_until = default, places = default, admissions = default`)
	require.Equal(t, "create", string(b.take("f", "k").Payload))
}
