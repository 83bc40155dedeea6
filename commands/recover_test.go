package commands_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// makeDead publishes messages under a key and makes dead letters of them.
func (b broker) makeDead(queue, key string, payloads ...string) []domain.MessageID {
	b.t.Helper()
	messages := make([]commands.Message, len(payloads))
	for i, p := range payloads {
		messages[i] = commands.Message{RoutingKey: key, Payload: []byte(p)}
	}
	ids := b.publish(queue, messages...)
	for left := len(ids); left > 0; {
		got := b.poll(commands.PollRequest{Queue: queue, RoutingKeys: []string{key}, Max: left, Wait: 5 * time.Second})
		_, err := b.Nack(ctx, commands.NackRequest{
			SettleRequest: settle(queue, got...), Action: commands.DeadLetterAction, Reason: "bad",
		})
		require.NoError(b.t, err)
		left -= len(got)
	}
	return ids
}

// withoutCircuit switches circuits of q off, so that a key continues after a dead letter.
func (b broker) withoutCircuit() {
	b.t.Helper()
	_, err := b.pool.Exec(ctx, `update leat.channels set circuit = false where name = 'q'`)
	require.NoError(b.t, err)
}

func byID(ids ...domain.MessageID) commands.RecoverRequest {
	return commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "q", Actor: "operator", IDs: ids}}
}

func everything() commands.RecoverRequest {
	return commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "q", Actor: "operator", All: true}}
}

func chosen(f commands.DeadLettersFilter) commands.RecoverRequest {
	return commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "q", Actor: "operator", Filter: &f}}
}

func (b broker) recover(req commands.RecoverRequest) commands.DeadLettersResult {
	b.t.Helper()
	res, err := b.Recover(ctx, req)
	require.NoError(b.t, err)
	return res
}

// failures returns the error code of each dead letter that the command left in place.
func failures(r commands.DeadLettersResult) map[domain.MessageID]domain.Code {
	codes := map[domain.MessageID]domain.Code{}
	for _, f := range r.Failed {
		codes[f.ID] = f.Code
	}
	return codes
}

func modes(t *testing.T, run func(t *testing.T, b broker)) {
	t.Helper()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{})
			b.withoutCircuit()
			run(t, b)
		})
	}
}

// Each ID gets a result: recovered once, not dead, or not in this queue.
func TestRecoverByID(t *testing.T) {
	t.Parallel()
	modes(t, func(t *testing.T, b broker) {
		b.declare("other", spec.Standard, commands.PolicyPatch{})
		dead := b.makeDead("q", "k", "1", "2", "3", "4", "5")
		elsewhere := b.makeDead("other", "k", "x")[0]
		ready := b.publish("q", commands.Message{Payload: []byte("6"), RoutingKey: "k"})[0]

		res := b.recover(byID(dead[1], dead[1], ready, elsewhere, 1<<40))
		require.EqualValues(t, 1, res.Done)
		require.Equal(t, map[domain.MessageID]domain.Code{
			ready: domain.MessageNotDead, elsewhere: domain.MessageNotFound, 1 << 40: domain.MessageNotFound,
		}, failures(res))
		require.Equal(t, "dead:4 ready:2", b.states("q"))
		require.Equal(t, "dead:1", b.states("other"))

		// After the first recovery, the message is no dead letter any more.
		again := b.recover(byID(dead[1], dead[3]))
		require.EqualValues(t, 1, again.Done)
		require.Equal(t, map[domain.MessageID]domain.Code{dead[1]: domain.MessageNotDead}, failures(again))

		got := b.receive("q", 3)
		require.Equal(t, []string{"2", "4", "6"}, payloads(got))
		require.Equal(t, []domain.MessageID{dead[1], dead[3], ready}, ids(got))
		require.Equal(t, 1, got[0].Attempt)
		b.ack("q", got...)
		require.EqualValues(t, 3, b.recover(everything()).Done)
		require.Equal(t, []string{"1", "3", "5"}, payloads(b.receive("q", 3)))
		b.verify()
	})
}

func ids(deliveries []commands.Delivery) []domain.MessageID {
	out := make([]domain.MessageID, len(deliveries))
	for i, d := range deliveries {
		out[i] = d.Receipt.Message
	}
	return out
}

// Messages are recovered from the middle of a run. They stay in order with the rest of the run, which is recovered
// later.
func TestG4RecoveredMessagesOfARunKeepTheirOrder(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	b.publishTexts("q", "k", numbered(7)...)
	b.kill("q")
	dead := b.dead()
	require.EqualValues(t, 2, b.recover(byID(dead[2], dead[4])).Done)
	require.EqualValues(t, 5, b.recover(everything()).Done)
	require.Equal(t, numbered(7), payloads(b.receive("q", 7)))
}

// kill dead-letters all waiting messages, without splitting their runs.
func (b broker) kill(queue string) {
	b.t.Helper()
	_, err := b.pool.Exec(ctx, `
		with gone as (
			update leat.queue_runs r
			set state = 3, cause = '{"reason": "rejected"}', died_at = clock_timestamp()
			from leat.channels c
			where c.id = r.channel_id and c.name = $1 and r.state = 0
			returning r.channel_id
		)
		delete from leat.lanes l where l.channel_id in (select channel_id from gone)`, queue)
	require.NoError(b.t, err)
}

// dead lists the dead letters of q.
func (b broker) dead() []domain.MessageID {
	b.t.Helper()
	rows, err := b.pool.Query(ctx, `select message_id from leat.dead_letters where queue = 'q' order by 1`)
	require.NoError(b.t, err)
	list, err := pgx.CollectRows(rows, pgx.RowTo[domain.MessageID])
	require.NoError(b.t, err)
	return list
}

// Recovered messages come before newer messages of their key, also before a message that
// waits for a retry. Other keys are not affected.
func TestG4RecoveredMessagesComeFirst(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	b.makeDead("q", "a", "1", "2")
	b.publishTexts("q", "a", "3", "4")
	b.publishTexts("q", "b", "5")

	held := b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"a"}})
	require.Equal(t, []string{"3", "4"}, payloads(held))
	b.recover(everything())
	require.Equal(t, []string{"5"}, payloads(b.poll(commands.PollRequest{Queue: "q"})), "a delivery of the key is in flight")
	b.releaseAll("q", held...)
	require.Equal(t, []string{"1", "2", "3", "4"}, payloads(b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"a"}})))
	b.verify()
}

func (b broker) releaseAll(queue string, deliveries ...commands.Delivery) {
	b.t.Helper()
	_, err := b.Release(ctx, settle(queue, deliveries...))
	require.NoError(b.t, err)
}

// A message that waits for its retry does not delay an older recovered message. It does
// delay a newer one.
func TestRecoverAroundARetry(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	first := b.makeDead("q", "k", "1")
	b.publishTexts("q", "k", "2", "3")
	got := b.poll(commands.PollRequest{Queue: "q", Max: 1})
	delay := time.Hour
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Delay: &delay})
	require.NoError(t, err)

	b.recover(byID(first...))
	got = b.receive("q", 1)
	require.Equal(t, []string{"1"}, payloads(got))
	b.ack("q", got...)
	require.Empty(t, b.poll(commands.PollRequest{Queue: "q"}))
	b.verify()
}

func TestRecoverByFilter(t *testing.T) {
	t.Parallel()
	modes(t, func(t *testing.T, b broker) {
		a := b.makeDead("q", "a", "1", "2", "3")
		bb := b.makeDead("q", "b", "4", "5")
		key := func(s string) *string { return &s }

		for _, f := range []commands.DeadLettersFilter{
			{RoutingKey: key("c")},
			{Reason: eventstore.TimeOver},
			{DiedAfter: time.Now().Add(time.Hour)},
			{DiedBefore: time.Now().Add(-time.Hour)},
			{FromID: bb[1] + 1},
			{ToID: a[0] - 1},
			{FromID: a[2] + 1, ToID: a[2]},
		} {
			res := b.recover(chosen(f))
			require.Zero(t, res.Done, "%+v", f)
			require.Zero(t, res.Remaining, "%+v", f)
		}
		require.EqualValues(t, 2, b.recover(chosen(commands.DeadLettersFilter{FromID: a[1], ToID: a[2]})).Done)
		require.Equal(t, []domain.MessageID{a[0], bb[0], bb[1]}, b.dead())
		require.EqualValues(t, 1, b.recover(chosen(commands.DeadLettersFilter{RoutingKey: key("a"), Reason: eventstore.Rejected})).Done)
		require.EqualValues(t, 2, b.recover(chosen(commands.DeadLettersFilter{DiedAfter: time.Now().Add(-time.Hour), DiedBefore: time.Now().Add(time.Hour)})).Done)
		require.Equal(t, "ready:5", b.states("q"))
		b.verify()
	})
}

// An empty recovery returns 0, and later commands work.
func TestEmptyRecoveryJamsNothing(t *testing.T) {
	t.Parallel()
	modes(t, func(t *testing.T, b broker) {
		require.Zero(t, b.recover(everything()).Done)
		require.Zero(t, b.recover(byID(1)).Done)
		b.makeDead("q", "k", "1")
		require.EqualValues(t, 1, b.recover(everything()).Done)
		require.Zero(t, b.recover(everything()).Done)
		require.Len(t, b.receive("q", 1), 1)
		require.Empty(t, texts(t, b.pool, `select head_id::text from leat.lanes where state <> 3 and in_flight = 0`))
		b.verify()
	})
}

// If two recoveries run at once, each message is recovered once.
func TestTwoRecoveriesAtOnce(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := serve(t, dbtest.Borrow(t), commands.Config{DeadLetterPage: 50})
			b.declare("q", mode, commands.PolicyPatch{})
			b.withoutCircuit()
			for k := range 10 {
				b.publishTexts("q", fmt.Sprint(k), numbered(100)...)
			}
			b.kill("q")
			all := b.dead()
			var (
				wg    sync.WaitGroup
				mu    sync.Mutex
				total int64
			)
			for i := range 4 {
				wg.Go(func() {
					req := everything()
					if i == 0 {
						req = byID(all[200:800]...)
					}
					res, err := b.Recover(ctx, req)
					mu.Lock()
					defer mu.Unlock()
					total += res.Done
					if err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
			require.EqualValues(t, 1000, total)
			require.Equal(t, "ready:1000", b.states("q"))
			var logged int
			require.NoError(t, b.pool.QueryRow(ctx, `
				select sum(cardinality(e.message_ids) + coalesce((select sum(upper(r) - lower(r)) from unnest(e.message_ranges) r), 0))::integer
				from leat.events e where e.kind = 'message.recovered'`).Scan(&logged))
			require.Equal(t, 1000, logged)
			byKey := map[string][]string{}
			for _, d := range b.receive("q", 1000) {
				byKey[d.RoutingKey] = append(byKey[d.RoutingKey], string(d.Payload))
			}
			if mode == spec.FIFO {
				for _, got := range byKey {
					require.Equal(t, numbered(100), got)
				}
			}
		})
	}
}

// A message's time to live ends with its death. A recovered message has none, or a new one.
func TestTTLDoesNotTravelIntoTheDeadLetters_Long(t *testing.T) {
	t.Parallel()
	periodic(t)
	modes(t, func(t *testing.T, b broker) {
		b.publish("q",
			commands.Message{RoutingKey: "a", Payload: []byte("1"), TTL: brief},
			commands.Message{RoutingKey: "b", Payload: []byte("2"), TTL: brief})
		got := b.receive("q", 2)
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Action: commands.DeadLetterAction})
		require.NoError(t, err)
		require.Eventually(t, func() bool { return time.Since(got[0].PublishedAt) > brief+500*time.Millisecond }, timeout, 50*time.Millisecond)
		dead := b.dead()
		require.Len(t, dead, 2)

		b.recover(byID(dead[0]))
		require.Equal(t, []string{""}, texts(t, b.pool, `select coalesce(expires_at::text, '') from leat.queue_messages where state = 'ready'`))
		fresh := byID(dead[1])
		fresh.TTL = 300 * time.Millisecond
		require.EqualValues(t, 1, b.recover(fresh).Done)
		b.waitStates("q", "ready:1")
		require.Equal(t, []string{"1"}, payloads(b.receive("q", 1)))
		b.verify()
	})
}

// Recover looks up a routed copy through the event that lists it. It must find that event even behind those of many
// other copies made at the same time.
func TestRecoverCopyOfMany(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Fanout)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.link("e", "q", spec.Match{})
	_, err := b.pool.Exec(ctx, `select leat.publish_batch('e', array_fill('\x31'::bytea, array[110]),
		expires_ats => array(select now() + n * interval '1 h' from generate_series(1, 110) n))`) // distinct expiry times give each copy its own event
	require.NoError(t, err)
	got := b.receive("q", 110)
	b.ack("q", got...)
	req := byID()
	for _, d := range got {
		req.IDs = append(req.IDs, d.MessageID)
	}
	failed := b.recover(req).Failed
	require.Len(t, failed, 110)
	for _, f := range failed {
		require.Equal(t, domain.MessageNotDead, f.Code)
	}
}

// A recovery is interrupted between two transactions. Each message is in one place, and
// another recovery does the rest.
func TestRecoveryCutShort(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := serve(t, dbtest.Borrow(t), commands.Config{DeadLetterPage: 10})
			b.declare("q", mode, commands.PolicyPatch{})
			b.withoutCircuit()
			for k := range 5 {
				b.makeDead("q", fmt.Sprint(k), numbered(20)...)
			}
			ending, end := context.WithCancel(ctx)
			defer end()
			req := everything()
			req.Progress = func(r commands.DeadLettersResult) {
				if r.Done >= 40 {
					end()
				}
			}
			res, err := b.Recover(ending, req)
			require.ErrorIs(t, err, context.Canceled)
			require.Less(t, res.Done, int64(100))
			require.Equal(t, fmt.Sprintf("dead:%d ready:%d", 100-res.Done, res.Done), b.states("q"))
			b.verify()
			rest := b.recover(everything())
			require.Equal(t, 100-res.Done, rest.Done)
			require.Equal(t, "ready:100", b.states("q"))
			b.verify()
		})
	}
}

// If another transaction holds a key, the recovery continues with other keys. It recovers
// this key when it is free.
func TestRecoverPassesOverWhatIsHeld(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	held := b.makeDead("q", "held", "1")
	b.makeDead("q", "free", "2")
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `select leat.publish('q', '3', 'held')`)
	require.NoError(t, err)

	parts := make(chan commands.DeadLettersResult, 100)
	req := everything()
	req.Progress = func(r commands.DeadLettersResult) { parts <- r }
	done := make(chan commands.DeadLettersResult, 1)
	go func() {
		res, err := b.Recover(ctx, req)
		if err != nil {
			t.Error(err)
		}
		done <- res
	}()
	require.EqualValues(t, 1, (<-parts).Done)
	require.Equal(t, held, b.dead())
	require.NoError(t, tx.Commit(ctx))
	require.EqualValues(t, 2, (<-done).Done)
	require.Equal(t, []string{"1", "3"}, payloads(b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"held"}})))
	b.verify()
}

// While the circuit of a key is open, bulk recoveries skip its dead letters. Messages that
// are named by id are recovered.
func TestG5RecoverBehindACircuit(t *testing.T) {
	t.Parallel()
	b := setup(t)
	c := b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	dead := b.makeDead("q", "k", "1", "2", "3")
	b.makeDead("q", "other", "4")
	_, err := b.pool.Exec(ctx, `
		insert into leat.circuits (channel_id, routing_key, state, changed_at) values ($1, 'k', 'open', now())`, c.ID)
	require.NoError(t, err)

	res := b.recover(everything())
	require.EqualValues(t, 1, res.Done)
	require.EqualValues(t, 3, res.CircuitOpen)
	require.EqualValues(t, 3, res.Remaining)
	passing := byID(dead[0], dead[2])
	passing.Overtake = true
	require.EqualValues(t, 2, b.recover(passing).Done)
	require.Equal(t, []string{fmt.Sprintf("{%d,%d}", dead[0], dead[2])},
		texts(t, b.pool, `select admitted::text from leat.circuits`))
	require.Equal(t, []string{`{"admitted": true}`},
		texts(t, b.pool, `select (data - 'mark')::text from leat.events where kind = 'message.recovered' and data - 'mark' <> '{}'`))
}

// The SQL function leat.recover recovers dead letters in the caller's transaction.
func TestRecoverFromSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	dead := b.makeDead("q", "k", "1", "2", "3")
	require.NoError(t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		rows, err := tx.Query(ctx, `select result from leat.recover('q', $1)`, []int64{int64(dead[2]), 1 << 40, int64(dead[2])})
		require.NoError(t, err)
		got, err := pgx.CollectRows(rows, pgx.RowTo[string])
		require.NoError(t, err)
		require.Equal(t, []string{"recovered", "not_found", "recovered"}, got)
		return nil
	}))
	require.Equal(t, []string{"(0,0,0,0,0,0)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', detail => 'bad', error_class => 'x') r`))
	require.Equal(t, []string{"(2,0,0,0,0,0)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', reason => 'rejected', detail => 'bad', error_class => '') r`))
	require.Equal(t, []string{"1", "2", "3"}, payloads(b.receive("q", 3)))
	for _, reason := range eventstore.DeathReasons() {
		require.Equal(t, []string{"(0,0,0,0,0,0)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', reason => $1) r`, reason))
	}
	for _, wrong := range []string{
		`select leat.recover('q', '{}')`, `select leat.recover('q', '{1}', ttl => '-1 s')`,
		`select leat.recover_all('q', reason => 'boredom')`, `select leat.recover_all('q', ttl => '0')`,
	} {
		refusedSQL(t, b, domain.InvalidField, wrong)
	}
	b.verify()
}

func refusedSQL(t *testing.T, b broker, code domain.Code, sql string) {
	t.Helper()
	_, err := b.pool.Exec(ctx, sql)
	var e *domain.Error
	require.ErrorAs(t, eventstore.FromPg(err), &e, sql)
	require.Equal(t, code, e.Code, sql)
}

func TestRecoverAllCountsWhatStays(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat_core.declare_channel('nowhere', 'exchange', 'fanout', '{}', 'test')`)
	exec(t, b.pool, `select leat_core.declare_channel('small', 'queue', 'standard', '{"limit_messages": 2, "overflow": "dropOldest"}', 'test')`)
	exec(t, b.pool, `select leat.publish('q', 'x') from generate_series(1, 5)`)
	exec(t, b.pool, `select leat.nack('q', array(select receipt from leat.poll('q', 5)), 'deadLetter')`)
	require.Equal(t, []string{"(0,0,0,0,0,5)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', target => 'nowhere') r`))
	require.Equal(t, []string{"(2,0,0,3,0,0)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', target => 'small') r`))
}
