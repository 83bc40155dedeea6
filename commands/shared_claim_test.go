package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/commands/internal/core"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// holdPolls starts a poll at each channel. They all run in one round once release is called.
func (c crowd) holdPolls(most int) (polls []func() (commands.PollResult, error), release func()) {
	c.t.Helper()
	waiting, release := c.HoldRounds()
	for _, name := range c.names {
		polls = append(polls, c.pollInBackground(nil, commands.PollRequest{Queue: name, Max: most}))
	}
	require.Eventually(c.t, func() bool { return waiting() == len(polls) }, timeout, time.Millisecond)
	return polls, release
}

func TestSharedClaimServesPollsAndConsumers(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.publishShared(c.toEach(""))
	var calls []func() error
	got := make([][]commands.Delivery, len(c.names))
	for i, name := range c.names {
		take := func() ([]commands.Delivery, error) { return c.Poll(ctx, commands.PollRequest{Queue: name, Max: 5}) }
		if i%2 == 0 {
			consumer := c.consume(commands.ConsumeRequest{Queue: name, Prefetch: 5})
			take = func() ([]commands.Delivery, error) { return consumer.Next(ctx, timeout) }
		}
		calls = append(calls, func() (err error) {
			got[i], err = take()
			return err
		})
	}
	for i, err := range together(t, c.HoldRounds, calls...) {
		require.NoError(t, err)
		require.Equal(t, c.names[i:i+1], payloads(got[i]))
	}
	require.Equal(t, 10, c.sharedChannels("message.delivered"))
}

// The changes come after the broker has chosen the shared claim.
func TestSharedClaimObeysChangesOfAnotherBroker(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.publishShared(append(c.toEach(""), c.toEach("")...))
	polls, release := c.holdPolls(2)
	c.execute(`select leat_core.alter_channel('c1', '{"paused": "maintenance"}', 'test'),
		leat_core.alter_channel('c3', '{"key_concurrency": 1}', 'test'), leat_core.alter_channel('c5', '{"limit_messages": 2}', 'test')`)
	other := serve(t, c.pool, commands.Config{})
	other.erase(commands.EraseRequest{Channel: "c7", RoutingKey: new("k")})
	release()
	for i, want := range []int{2, 0, 2, 1, 2, 2, 2, 0, 2, 2} {
		result, err := polls[i]()
		require.NoError(t, err)
		require.Equal(t, []string{c.names[i], c.names[i]}[:want], payloads(result.Deliveries))
	}
	require.Equal(t, 7, c.sharedChannels("message.delivered"))
	other.publishTexts("c5", "k", "there is", "room again")
	c.verify()
}

func TestFailedSharedClaimFailsOnlyItsCause(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.publishShared(c.toEach(""))
	polls, release := c.holdPolls(1)
	c.execute(`select leat_core.delete_channel('c' || n, true, 'test') from generate_series(0, 2) n`)
	release()
	for _, poll := range polls[:3] {
		_, err := poll()
		require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	}
	for i := 3; i < len(polls); i++ {
		requireOwnMessage(t, c.names[i], polls[i])
	}
	require.EqualValues(t, 1, c.sent.sharedClaims.Load())
	require.Equal(t, 1, c.transactions(0), "a round survives three bad queues, so that the others need not compete with those for connections")
	c.verify()
}

// A locked or slow queue stops the shared claim, and then its own statement. Together, they may wait only as long as one statement
// of a round. The trigger adds up the timeouts in place of waiting for them.
func TestBadQueueCostsItsRoundOneTimeout(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		setting, condition string
		limit              time.Duration
	}{
		{"lock_timeout", "lock_not_available", 100 * time.Millisecond},
		{"statement_timeout", "query_canceled", time.Hour}, // see KeepSlowClaims
	} {
		t.Run(test.setting, func(t *testing.T) {
			t.Parallel()
			c := newCrowd(t, "standard")
			c.publishShared(c.toEach(""))
			c.execute(`create sequence public.waited minvalue 0`)
			c.inClaimsOf("c4", timeOutInRounds(test.setting, test.condition))
			polls, release := c.holdPolls(1)
			release()
			for i, name := range c.names {
				requireOwnMessage(t, name, polls[i])
			}
			require.EqualValues(t, 1, c.sent.sharedClaims.Load())
			require.EqualValues(t, test.limit.Milliseconds(), counted(t, c.pool, `select last_value from public.waited`))
		})
	}
}

func TestSharedClaimTimesEachQueue(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.execute(`select leat_core.raise_floor(leat_core.live_channel('c4'))`)
	c.execute(fmt.Sprintf(`create or replace function leat_core.floor_of(queue integer, out ids bigint[], out delivery bigint, out returns bigint,
		out passed jsonb, out fallback bigint)
		language plpgsql stable as $$begin perform pg_sleep(0.06) where queue = %d; end$$`, c.channels[4]))
	c.publishShared(c.toEach(""))
	polls, release := c.holdPolls(1)
	release()
	var slow []string
	for i, name := range c.names {
		requireOwnMessage(t, name, polls[i])
		if c.Took(domain.ChannelID(c.channels[i])) > core.SlowScan {
			slow = append(slow, name)
		}
	}
	require.Equal(t, 10, c.sharedChannels("message.delivered"))
	require.Contains(t, slow, "c4")
	require.Less(t, len(slow), 5, "on a busy machine, any scan is slow at times, but not most: %v", slow)
}

// claimsOf asks each queue for some messages, with a full scan.
func claimsOf(queueIDs []int, want int) []claimGroup {
	return columnOf(queueIDs, func(queue int) claimGroup {
		return claimGroup{queue: queue, grain: 1, wants: []int{want}, leases: []*string{nil}, consumers: []*string{nil}}
	})
}

func TestSharedClaimRaisesFloorsUnderAnOldSnapshot(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	queueIDs := b.declareMany("c", "standard", 3)
	opened(t, b.pool, `set transaction isolation level repeatable read; select from leat.channels`)
	b.publishTexts("c0", "", "early")
	early := b.poll(commands.PollRequest{Queue: "c0", Lease: time.Hour})
	// Only c0 has enough dead index entries for a floor, although the other two have as many together.
	for queue, runs := range map[string]int{"c0": 250, "c1": 120, "c2": 120} {
		b.execute(`select leat.publish($1, 'x') from generate_series(1, $2::integer)`, queue, runs)
		b.execute(`select leat.ack($1, array(select receipt from leat.poll($1, 1000)))`, queue)
	}
	claim := func() (messages, deadEntries int) {
		var before int
		tx := opened(t, b.pool, `select`)
		require.NoError(t, tx.QueryRow(ctx, `select leat_core.claim_dead_entries()`).Scan(&before))
		rows, err := sendCalls(tx, sharedClaim(claimsOf(queueIDs, 5)))
		require.NoError(t, err)
		require.NoError(t, tx.QueryRow(ctx, `select leat_core.claim_dead_entries() - $1`, before).Scan(&deadEntries))
		require.NoError(t, tx.Commit(ctx))
		return len(rows), deadEntries
	}
	const floorsSQL = `select c.name from leat.queue_floors f join leat.channels c on c.id = f.channel_id`
	require.Empty(t, texts(t, b.pool, floorsSQL))
	claim()
	require.Equal(t, []string{"c0"}, texts(t, b.pool, floorsSQL))
	_, deadEntries := claim()
	require.Less(t, deadEntries, 250, "the scan of c0 begins at its floor")

	b.releaseAll("c0", early...)
	b.publishTexts("c1", "", "new")
	messages, _ := claim()
	require.Equal(t, 2, messages, "one has returned below the floor")
	require.Equal(t, 2, b.sharedChannels("message.delivered"))
}

func TestSharedClaimReadsClosedPartitions(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, 1000)
	b := serve(t, pool, commands.Config{})
	b.KeepSlowClaims()
	polls := b.pollTogether([]string{"old", "new", "older"}, commands.PolicyPatch{}, func() {
		b.execute(`select leat.ack('new', array(select receipt from leat.poll('new')))`)
		b.execute(`select setval('leat.position_seq', 2500)`)
		b.publishTexts("new", "k", "new")
		b.execute(`select leat_core.close_partitions()`)
		require.Equal(t, 3, counted(t, pool, `select count(*) from leat.events where kind = 'message.published' and position < leat_core.active_from()`))
	})
	for queue, poll := range polls {
		requireOwnMessage(t, queue, poll)
	}
	require.Equal(t, 3, b.sharedChannels("message.delivered"))
	b.verify()
}

// While one broker's shared claim is still open, another broker gets the very next messages.
func TestSharedClaimLocksOnlyWhatItDelivers(t *testing.T) {
	t.Parallel()
	for _, first := range []int{1, 2} {
		t.Run(fmt.Sprint(first), func(t *testing.T) {
			t.Parallel()
			c := newCrowd(t, "standard")
			c.execute(`select leat.publish(name, n::text) from unnest($1::text[]) name, generate_series(0, 4) n order by n`, c.names)
			tx := opened(t, c.pool, `select`)
			rows, err := sendCalls(tx, sharedClaim(claimsOf(c.channels, first)))
			require.NoError(t, err)
			require.Len(t, rows, first*len(c.channels))

			polls, release := c.holdPolls(5)
			release()
			for _, poll := range polls {
				result, err := poll()
				require.NoError(t, err)
				require.Equal(t, numbered(5)[first:], payloads(result.Deliveries))
			}
			require.Equal(t, 10, c.sharedChannels("message.delivered"))
			require.NoError(t, tx.Commit(ctx))
			c.verify()
		})
	}
}
