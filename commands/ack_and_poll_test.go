package commands_test

import (
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// transactions counts the transactions that have appended the acks and deliveries after a position.
func (b broker) transactions(after domain.Position) int {
	b.t.Helper()
	return len(texts(b.t, b.pool, `select distinct xmin::text from leat.events
		where position > $1 and kind in ('message.acked', 'message.delivered')`, after))
}

// pollInBackground returns a function that waits for the result of AckAndPoll.
func (b broker) pollInBackground(acks []commands.Delivery, req commands.PollRequest) func() (commands.PollResult, error) {
	result := sync.OnceValues(func() (commands.PollResult, error) { return b.AckAndPoll(ctx, receipts(acks), req) })
	go func() { _, _ = result() }() // start the call now; OnceValues keeps its result for the caller
	return result
}

// G4: an ack sent with a poll unblocks its FIFO key for that same poll, even if later messages of other keys have
// already been delivered.
func TestG4AckAndPollInOneTransaction(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		queue := b.declare(mode, mode, commands.PolicyPatch{})
		b.publishTexts(mode, "a", "a1", "a2")
		b.publishTexts(mode, "b", "b1")
		request := commands.PollRequest{Queue: mode, Max: 1, Consumer: "billing"}
		first, second := b.poll(request), b.poll(request)
		require.Eventually(t, func() bool { return b.SkipFullScans(queue.ID) }, timeout, time.Millisecond)

		result, err := b.AckAndPoll(ctx, append(receipts(first), first[0].Receipt.String(), "1:1"), request)
		require.NoError(t, err)
		require.Equal(t, []string{map[string]string{spec.Standard: "b1", spec.FIFO: "a2"}[mode]}, payloads(result.Deliveries))
		require.Equal(t, []int{1, 1, 1}, []int{result.Acked.Settled, result.Acked.AlreadySettled, len(result.Acked.Failed)})
		require.Equal(t, domain.ReceiptUnknown, result.Acked.Failed[0].Code)
		require.Equal(t, 1, b.transactions(second[0].Receipt.Delivery))
		require.Equal(t, []string{"billing"}, texts(t, b.pool, `select distinct actor from leat.events where kind = 'message.acked' and channel_id = $1`, queue.ID))

		result, err = b.AckAndPoll(ctx, receipts(append(second, result.Deliveries...)), request)
		require.NoError(t, err)
		require.Empty(t, result.Deliveries)
		require.Equal(t, 2, result.Acked.Settled)
		require.Empty(t, b.states(mode))
	}
	b.verify()
}

// G4: while a FIFO queue is polled in large batches, acks run in their own transactions instead of in the ones that
// lease messages. Each key's messages still arrive once and in order.
func TestG4AckAndPollInLargeBatches(t *testing.T) {
	t.Parallel()
	const keys, perKey = 200, 5
	b := setup(t)

	// A poll that waits for another key keeps the queue's dispatcher running, as other consumers would.
	b.declare("busy", spec.FIFO, commands.PolicyPatch{})
	b.publish("busy", benchMessages(2*keys, keys)...)
	other := b.pollInBackground(nil, commands.PollRequest{Queue: "busy", Max: 1, RoutingKeys: []string{"other"}, Wait: time.Minute})
	require.Eventually(t, func() bool { return b.Waiting() == 1 }, timeout, time.Millisecond)
	large := commands.PollRequest{Queue: "busy", Max: keys, Lease: time.Hour}
	first := b.poll(large)
	require.Len(t, first, keys)
	second, err := b.AckAndPoll(ctx, receipts(first), large)
	require.NoError(t, err)
	require.Equal(t, keys, second.Acked.Settled)
	require.Len(t, second.Deliveries, keys)
	require.Equal(t, 2, b.transactions(first[keys-1].Receipt.Delivery), "one for the acks, and one for the claim")
	b.publishTexts("busy", "other", "x")
	_, err = other()
	require.NoError(t, err)

	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	for range perKey {
		b.publish("q", benchMessages(keys, keys)...)
	}
	var (
		mu      sync.Mutex
		ids     = map[string][]domain.MessageID{}
		settled int
	)
	each(3, 3, func(int) {
		var held []commands.Delivery
		for first := true; first || len(held) > 0; first = false {
			result, err := b.AckAndPoll(ctx, receipts(held), commands.PollRequest{Queue: "q", Max: 103, Lease: time.Hour})
			assert.NoError(t, err)
			mu.Lock()
			if result.Acked != nil {
				settled += result.Acked.Settled
			}
			for _, d := range result.Deliveries {
				ids[d.RoutingKey] = append(ids[d.RoutingKey], d.MessageID)
			}
			mu.Unlock()
			held = result.Deliveries
		}
	})
	require.Equal(t, keys*perKey, settled)
	for key, got := range ids {
		require.Len(t, got, perKey, key)
		require.IsIncreasing(t, got, key)
	}
	b.verify()
}

func TestAcksDoNotWaitWithTheirPoll(t *testing.T) {
	t.Parallel()
	b := setup(t)
	wait := func(policy commands.PolicyPatch, req commands.PollRequest) func() (commands.PollResult, error) {
		b.declare(req.Queue, spec.Standard, policy)
		b.publishTexts(req.Queue, "k", "1")
		req.Max, req.Wait = 1, time.Minute
		result := b.pollInBackground(b.receive(req.Queue, 1), req)
		b.waitStates(req.Queue, "")
		return result
	}
	for queue, c := range map[string]struct {
		policy commands.PolicyPatch
		keys   []string
	}{
		"plain":   {},
		"keyed":   {keys: []string{"k"}},
		"limited": {policy: commands.PolicyPatch{DeliveryRate: new(2.0)}},
		"fair":    {policy: commands.PolicyPatch{KeyConcurrency: new(1)}},
	} {
		polled := wait(c.policy, commands.PollRequest{Queue: queue, RoutingKeys: c.keys})
		b.publishTexts(queue, "k", "2")
		result, err := polled()
		require.NoError(t, err, queue)
		require.Equal(t, []string{"2"}, payloads(result.Deliveries), queue)
		require.Equal(t, 1, result.Acked.Settled, queue)
	}

	polled := wait(commands.PolicyPatch{}, commands.PollRequest{Queue: "stopped"})
	b.stop()
	result, err := polled()
	require.Equal(t, domain.ShuttingDown, refusal(t, err).Code)
	require.Equal(t, 1, result.Acked.Settled)
}

func TestInvalidPollAcksNothing(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "1", "2")
	held := receipts(b.receive("q", 1))
	_, err := b.AckAndPoll(ctx, held, commands.PollRequest{Queue: "q", Max: 1001})
	require.Equal(t, "max", refusal(t, err).Field)
	result, err := b.AckAndPoll(ctx, append(held, "x"), commands.PollRequest{Queue: "q", Max: 1})
	require.Equal(t, "ack", refusal(t, err).Field)
	require.Nil(t, result.Acked)
	require.Equal(t, "in_flight:1 ready:1", b.states("q"))
}

// An ack that is blocked by a lock waits in its own transaction. So does a blocked claim, while the acks sent with
// those polls commit.
func TestAckAndPollMeetLocks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "1", "2", "3", "4")
	request := commands.PollRequest{Queue: "q", Max: 1}
	held := b.poll(request)
	tx := opened(t, b.pool, `select from leat.queue_runs where state = 2 for update`)
	polled := b.pollInBackground(held, request)
	require.Equal(t, "1", b.awaitLongLockWait())
	require.Equal(t, []string{"2"}, payloads(b.poll(request)), "the poll behind the ack has claimed nothing")
	require.NoError(t, tx.Rollback(ctx))
	result, err := polled()
	require.NoError(t, err)
	require.Equal(t, 1, result.Acked.Settled)
	require.Equal(t, []string{"3"}, payloads(result.Deliveries))

	b.inClaimsOf("q", `perform pg_advisory_xact_lock(7)`)
	tx = opened(t, b.pool, `select pg_advisory_xact_lock(7)`)
	polled = b.pollInBackground(result.Deliveries, request)
	b.waitStates("q", "in_flight:1 ready:1")
	require.NoError(t, tx.Rollback(ctx))
	result, err = polled()
	require.NoError(t, err)
	require.Equal(t, 1, result.Acked.Settled)
	require.Equal(t, []string{"4"}, payloads(result.Deliveries))
	b.verify()
}

// awaitLongLockWait waits until an ack has been blocked on a lock for longer than a batched ack-and-poll transaction
// would wait. It returns the number of such sessions.
func (b broker) awaitLongLockWait() (sessions string) {
	b.t.Helper()
	require.Eventually(b.t, func() bool {
		sessions = texts(b.t, b.pool, `select count(*)::text from pg_stat_activity
			where datname = current_database() and wait_event_type = 'Lock' and query like '-- commands.ack%'
			  and query_start < clock_timestamp() - interval '200 ms'`)[0]
		return sessions != "0"
	}, timeout, 10*time.Millisecond)
	return sessions
}

// inClaimsOf runs a statement inside each claim that delivers from a queue.
func (b broker) inClaimsOf(queue, statement string) {
	b.t.Helper()
	id := texts(b.t, b.pool, `select id::text from leat.channels where name = $1`, queue)[0]
	_, err := b.pool.Exec(ctx, fmt.Sprintf(`
		create function public.in_claim_%[1]s() returns trigger language plpgsql as $$begin %[2]s; return new; end$$;
		create trigger in_claim_%[1]s before insert or update on leat.queue_runs for each row
			when (new.channel_id = %[1]s and new.state = 2) execute function public.in_claim_%[1]s()`, id, statement))
	require.NoError(b.t, err)
}

// pollTogether declares queues with one message each, and polls them so that all polls queue up for the same round
// (batched transaction).
func (b broker) pollTogether(queues []string, policy commands.PolicyPatch, prepare func()) map[string]func() (commands.PollResult, error) {
	b.t.Helper()
	for _, queue := range queues {
		b.declare(queue, spec.Standard, policy)
		b.publishTexts(queue, "k", queue)
	}
	prepare()
	waiting, release := b.HoldRounds()
	defer release()
	polls := map[string]func() (commands.PollResult, error){}
	for i, queue := range queues {
		polls[queue] = b.pollInBackground(nil, commands.PollRequest{Queue: queue, Max: 1})
		require.Eventually(b.t, func() bool { return waiting() == i+1 }, timeout, time.Millisecond)
	}
	return polls
}

func requireOwnMessage(t *testing.T, queue string, poll func() (commands.PollResult, error)) {
	t.Helper()
	result, err := poll()
	require.NoError(t, err, queue)
	require.Equal(t, []string{queue}, payloads(result.Deliveries))
}

func TestQueuesShareClaims(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.KeepSlowClaims()
	for queue, poll := range b.pollTogether(numbered(70), commands.PolicyPatch{}, func() {}) {
		requireOwnMessage(t, queue, poll)
	}
	// One transaction serves the polls of up to 64 queues, so 70 queues need at least two. A poll that is blocked by a
	// lock adds one of its own.
	assert.GreaterOrEqual(t, b.transactions(0), 2)
	assert.Less(t, b.transactions(0), 10)

	last, err := strconv.Atoi(texts(t, b.pool, `select max(position)::text from leat.events`)[0])
	require.NoError(t, err)
	for queue, poll := range b.pollTogether([]string{"a", "b", "c"}, commands.PolicyPatch{KeyConcurrency: new(1)}, func() {}) {
		requireOwnMessage(t, queue, poll)
	}
	assert.Equal(t, 3, b.transactions(domain.Position(last)), "each of these claims may take 1,024 locks")
	b.verify()
}

func TestBadQueuesLeaveTheRound(t *testing.T) {
	t.Parallel()
	b := setup(t)
	tx := opened(t, b.pool, `select pg_advisory_xact_lock(7)`)
	polls := b.pollTogether([]string{"first", "blocked", "slow", "failing", "last"}, commands.PolicyPatch{}, func() {
		b.inClaimsOf("blocked", `perform pg_advisory_xact_lock_shared(7)`)
		b.inClaimsOf("slow", `while not pg_try_advisory_xact_lock_shared(7) loop perform pg_sleep(0.02); end loop`)
		b.inClaimsOf("failing", `raise exception 'broken'`)
	})
	requireOwnMessage(t, "first", polls["first"])
	requireOwnMessage(t, "last", polls["last"])
	require.NoError(t, tx.Rollback(ctx))
	requireOwnMessage(t, "blocked", polls["blocked"])
	requireOwnMessage(t, "slow", polls["slow"])
	_, err := polls["failing"]()
	require.ErrorContains(t, err, "broken")
	b.verify()
}

// timeOutInRounds is for inClaimsOf. It fails at once, and adds the milliseconds of a timeout to the sequence public.waited.
func timeOutInRounds(setting, condition string) string {
	return fmt.Sprintf(`if current_setting('statement_timeout') <> '0' then
		perform setval('public.waited', w.last_value + s.setting::bigint) from public.waited w, pg_settings s where s.name = '%s';
		raise %s;
	end if`, setting, condition)
}

// A round batches acks and claims in one transaction. If all its claims time out, the acks must not wait for each
// timeout in turn.
func TestRoundGivesUpOnItsClaims(t *testing.T) {
	t.Parallel()
	b := setup(t)
	queues := numbered(8)
	for queue, poll := range b.pollTogether(queues, commands.PolicyPatch{}, func() {
		exec(t, b.pool, `create sequence public.waited minvalue 0`)
		for _, queue := range queues {
			b.inClaimsOf(queue, timeOutInRounds("statement_timeout", "query_canceled"))
		}
	}) {
		requireOwnMessage(t, queue, poll)
	}
	require.LessOrEqual(t, counted(t, b.pool, `select last_value from public.waited`), 4*500, "milliseconds of timeouts")
}

// If the statement timeout expires just as a claim ends, PostgreSQL reports it after the result. That must not fail the
// polls batched in the same transaction.
func TestRoundSurvivesALateTimeout(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for queue, poll := range b.pollTogether([]string{"a", "b"}, commands.PolicyPatch{}, func() {
		exec(t, b.pool, `create function public.time_out() returns trigger language plpgsql as $$begin raise query_canceled; end$$`)
		exec(t, b.pool, `create constraint trigger time_out after insert or update on leat.queue_runs initially deferred for each row
			when (new.state = 2 and current_setting('statement_timeout') <> '0') execute function public.time_out()`)
	}) {
		requireOwnMessage(t, queue, poll)
	}
}

// G2: a claim that is retried after a rollback must not deliver the messages from its first attempt.
func TestG2RepeatedClaimForgetsItsMessages(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.KeepSlowClaims()
	polls := b.pollTogether([]string{"taken", "failing"}, commands.PolicyPatch{}, func() {
		// Record the failure in a sequence, which survives the rollback. The retried poll then finds no messages, as if
		// another broker had taken them.
		exec(t, b.pool, `create sequence public.failed`)
		exec(t, b.pool, `alter function leat_core.pick_standard rename to pick_as_usual`)
		exec(t, b.pool, `create function leat_core.pick_standard(leat.channels, timestamptz, integer[], text[], bigint[], integer) returns leat.pick[]
			language plpgsql as $$begin
				if $1.name = 'failing' then
					raise exception 'broken %', nextval('public.failed');
				end if;
				return case when (select is_called from public.failed) then '{}' else leat_core.pick_as_usual($1, $2, $3, $4, $5, $6) end;
			end$$`)
	})
	result, err := polls["taken"]()
	require.NoError(t, err)
	require.Empty(t, result.Deliveries)
	require.Equal(t, "ready:1", b.states("taken"))
}
