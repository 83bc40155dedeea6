package commands_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// document is a routing key that sorts by its number.
func document(n int) string { return fmt.Sprintf("doc-%05d", n) }

// serveNext handles the next message of the queue q, and returns its key.
func (b broker) serveNext(keys ...string) string {
	b.t.Helper()
	deliveries := b.poll(commands.PollRequest{Queue: "q", Max: 1, RoutingKeys: keys})
	require.Len(b.t, deliveries, 1)
	b.ack("q", deliveries...)
	return deliveries[0].RoutingKey
}

// publishDocuments publishes one message for each of n ascending keys.
func (b broker) publishDocuments(first, n int) {
	b.t.Helper()
	messages := make([]commands.Message, n)
	for i := range messages {
		messages[i].RoutingKey = document(first + i)
	}
	b.publish("q", messages...)
}

// While ever higher keys keep arriving, a lower one waits for at most two rounds, in every kind of queue and across brokers.
func TestAscendingKeysStarveNobody(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		mode    string
		policy  commands.PolicyPatch
		backlog int
		floor   bool // only then is a short queue read without the index by key
	}{
		"one at a time":   {spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)}, 5, false},
		"many at a time":  {spec.Standard, commands.PolicyPatch{KeyConcurrency: new(100)}, 5, false},
		"a short queue":   {spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)}, 5, true},
		"priority ageing": {spec.Standard, commands.PolicyPatch{PriorityAgeing: new(time.Minute)}, 5, false},
		"FIFO":            {spec.FIFO, commands.PolicyPatch{}, 5, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			brokers := []broker{b, serve(t, b.pool, commands.Config{})}
			b.declare("q", c.mode, c.policy)
			b.publishDocuments(5000, c.backlog)
			if c.floor {
				exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'))`)
			}
			b.serveNext()
			b.publishDocuments(1, 1)
			var served []string
			for n := range 2 * c.backlog {
				b.publishDocuments(6000+n, 1)
				served = append(served, brokers[n%2].serveNext())
			}
			require.Contains(t, served, document(1))
			b.verify()
		})
	}
}

// Each key gets one turn in a round. A key that arrives during a round joins the next one, and passes the others' backlogs.
func TestKeysTakeTurnsInRounds(t *testing.T) {
	t.Parallel()
	for _, floor := range []bool{false, true} {
		b := setup(t)
		b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
		b.publishTexts("q", "b", numbered(10)...)
		b.publishTexts("q", "d", numbered(10)...)
		if floor {
			exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'))`)
		}
		require.Equal(t, "b", b.serveNext())
		for _, key := range []string{"a", "c", "e"} {
			b.publishTexts("q", key, "x")
		}
		b.publish("q", commands.Message{RoutingKey: "d", Priority: 9})
		require.Equal(t, []string{"d", "a", "b"}, []string{b.serveNext(), b.serveNext(), b.serveNext()})

		b.publishTexts("q", "f", "x")
		var keys []string
		for _, d := range b.poll(commands.PollRequest{Queue: "q"}) {
			keys = append(keys, d.RoutingKey)
		}
		require.ElementsMatch(t, []string{"b", "c", "d", "e", "f"}, keys, "one poll finishes the round, and goes on to the next")
	}
}

// A poll that names its keys does not move the round, and starves none of its own keys.
func TestFilteredPollsStarveNobody(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	for _, key := range []string{"a", "b", "z"} {
		b.publishTexts("q", key, numbered(5)...)
	}
	require.Equal(t, []string{"a", "z", "b"}, []string{b.serveNext(), b.serveNext("z"), b.serveNext()})

	for mode, policy := range map[string]commands.PolicyPatch{spec.Standard: {KeyConcurrency: new(1)}, spec.FIFO: {}} {
		b := setup(t)
		b.declare("q", mode, policy)
		keys := []string{"c", "a", "d", "b"}
		var served []string
		for _, key := range keys {
			b.publishTexts("q", key, "x")
		}
		for range keys {
			served = append(served, b.serveNext(keys...))
			b.publishTexts("q", served[len(served)-1], "x")
		}
		require.Equal(t, keys, served, mode)
	}
}

// A claim holds only the keys that it serves, so a concurrent one neither waits for it nor passes a key that is left out.
func TestConcurrentClaimsLeaveNoKeyOut(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(100)})
	for _, key := range []string{"a", "b", "c", "d"} {
		b.publishTexts("q", key, "x")
		b.publishTexts("q", key, "x", "x")
	}
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(ctx)) }()
	var held []string
	require.NoError(t, tx.QueryRow(ctx, `select array_agg(routing_key) from leat.poll('q', 3)`).Scan(&held))
	require.Equal(t, []string{"a", "a", "a"}, held)
	require.Equal(t, "b", b.serveNext())
}

// A round goes on, however many events of other channels lie between two of its claims.
func TestRoundOutlastsOtherTraffic(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	b.publishTexts("q", "a", "x", "x")
	b.publishTexts("q", "b", "x")
	require.Equal(t, "a", b.serveNext())
	exec(t, b.pool, `select setval('leat.position_seq', last_value + 2000000) from leat.position_seq`)
	require.Equal(t, "b", b.serveNext())
}

// Under random arrivals, priorities and poll sizes, no key is served three times while another one waits.
func TestNoKeyWaitsForThreeRounds_Long(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'))`)
	backlog := map[string]int{}
	passedBy := map[string]map[string]int{} // for each waiting key, how often each other key was served since its last turn
	for step := range 300 {
		for range random.IntN(2 + step/30%2*9) { // the queue is long and short in turn
			key := []string{document(random.IntN(8)), document(100 + step), document(9000 + random.IntN(3))}[random.IntN(3)]
			b.publish("q", commands.Message{RoutingKey: key, Priority: random.IntN(3)})
			if backlog[key]++; backlog[key] == 1 {
				passedBy[key] = map[string]int{}
			}
		}
		size := 1 + random.IntN(5)
		deliveries := b.poll(commands.PollRequest{Queue: "q", Max: size})
		require.Len(t, deliveries, min(size, len(passedBy)))
		for _, d := range deliveries {
			for key, counts := range passedBy {
				if !slices.ContainsFunc(deliveries, func(o commands.Delivery) bool { return o.RoutingKey == key }) {
					counts[d.RoutingKey]++
					require.Less(t, counts[d.RoutingKey], 3, "%s has passed %s", d.RoutingKey, key)
				}
			}
			passedBy[d.RoutingKey] = map[string]int{}
			if backlog[d.RoutingKey]--; backlog[d.RoutingKey] == 0 {
				delete(passedBy, d.RoutingKey)
			}
		}
		if len(deliveries) > 0 {
			b.ack("q", deliveries...)
		}
	}
	b.verify()
}

// Polls that find only a full key read neither the backlog that it has got during the round, nor what polls for other
// keys have got since.
func TestFullKeyCostsNothing_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"key_concurrency": 1}', 'test');
		select leat.publish('q', 'x', 'z'), leat.poll('q', 1, '1 hour');
		select leat.publish('q', 'x', 'a'), leat.poll('q', 1, '1 hour')`)
	requireFlatAfter(t, pool, 1000, func(n int) {
		exec(t, pool, `select count(leat.publish('q', 'x', 'z')) from generate_series(1, $1)`, n)
		exec(t, pool, `vacuum analyze leat.queue_runs`)
	}, "", `select leat.poll('q', 10)`)
	requireFlatAfter(t, pool, 200, func(n int) {
		for range n {
			exec(t, pool, `select leat.publish('q', 'x', 'b'); select leat.ack('q', array(select receipt from leat.poll('q', 1, routing_keys => '{b}')))`)
		}
		exec(t, pool, `vacuum analyze leat.queue_runs`)
	}, "", `select leat.poll('q', 10)`)
}

// A poll passes any number of keys that have nothing to give, and does not keep a lock for each.
func TestKeysWithNothingToGivePassTheirTurn(t *testing.T) {
	t.Parallel()
	const blocked = `routing_key between 'doc-00002' and 'doc-00300' and routing_key <> 'doc-00150'`
	for name, block := range map[string]func(broker){
		"expired": func(b broker) { exec(t, b.pool, `update leat.queue_runs set expires_at = now() where `+blocked) },
		"locked":  func(b broker) { b.keepOpen(`select from leat.queue_runs where ` + blocked + ` for update`) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
			b.publishDocuments(1, 302)
			b.publishDocuments(301, 1)
			block(b)
			require.Equal(t, []string{document(1), document(150)}, []string{b.serveNext(), b.serveNext()})

			claim := b.keepOpen(`select`)
			var keys []string
			require.NoError(t, claim.QueryRow(ctx, `select array_agg(routing_key) from leat.poll('q', 3)`).Scan(&keys))
			require.Equal(t, []string{document(301), document(302)}, keys, "each key stays within its limit")
			var locks int
			require.NoError(t, claim.QueryRow(ctx, `select count(*) from pg_locks where pid = pg_backend_pid() and locktype = 'advisory'`).Scan(&locks))
			require.Less(t, locks, 10)
		})
	}
}

// A poll that has met a locked key locks no rows of the full keys behind it. Each such lock would use up a transaction ID.
func TestPollLocksNoRowsOfFullKeys(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	b.publishDocuments(1, 60)
	require.Len(t, texts(t, b.pool, `select receipt from leat.poll('q', 60)`), 60)
	b.publishDocuments(0, 62)
	b.keepOpen(`select leat.cancel('q', $1)`, document(0))
	require.Equal(t, document(61), b.serveNext())
	require.Zero(t, counted(t, b.pool, `select count(*) from leat.queue_runs where state = 0 and routing_key > 'doc-00001' and xmax <> '0'`))
}

// An open transaction that replaces the job of one key holds up only that key, also in a queue that is read without the index by key.
func TestOpenReplaceHoldsUpOnlyItsKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	b.publishDocuments(1, 3)
	exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'))`)
	replace := b.keepOpen(`select leat.cancel('q', $1), leat.publish('q', 'x', $1)`, document(1))
	require.Equal(t, []string{document(2), document(3)}, []string{b.serveNext(), b.serveNext()})
	require.NoError(t, replace.Commit(ctx))
	require.Equal(t, document(1), b.serveNext())
}

// A poll that names a key passes expired batches of several keys.
func TestFilteredPollPassesExpiredBatches(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishDocuments(1, 2)
	exec(t, b.pool, `update leat.queue_runs set expires_at = now()`)
	b.publishDocuments(1, 2)
	require.Len(t, texts(t, b.pool, `select receipt from leat.poll('q', 1, routing_keys => array[$1])`, document(1)), 1)
}
