package commands_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// crowd is a broker with the channels c0 to c9, which is enough for a shared write in each of the two coalescers of streams.
type crowd struct {
	broker
	sent     *statementCounter
	channels []int
	names    []string
}

// newCrowd's broker does not retry a publish, so one that meets a lock conflict is refused as busy.
func newCrowd(t *testing.T, mode string) crowd {
	t.Helper()
	_, url := dbtest.BorrowURL(t)
	c := crowd{sent: &statementCounter{}}
	pool := connect(t, url, func(config *pgxpool.Config) { config.ConnConfig.Tracer = c.sent })
	c.broker = serve(t, pool, commands.Config{PublishWait: time.Nanosecond})
	c.KeepSlowClaims()
	c.channels = c.declareMany("c", mode, 10)
	c.names = columnOf(numbered(10), func(n string) string { return "c" + n })
	return c
}

func forQueuesAndStreams(t *testing.T, test func(*testing.T, crowd)) {
	t.Helper()
	for _, mode := range []string{"standard", "stream"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			test(t, newCrowd(t, mode))
		})
	}
}

// toEach returns a request for each channel, whose payload is the channel's name.
func (c crowd) toEach(dedupID string) []commands.PublishRequest {
	return columnOf(c.names, func(name string) commands.PublishRequest {
		return commands.PublishRequest{
			Channel: name, Actor: "producer", Impatient: true, Messages: []commands.Message{{RoutingKey: "k", Payload: []byte(name), DedupID: dedupID}},
		}
	})
}

// publishShared sends requests of one message in one batch, which has to use a shared write. An outcome's Err is that of its request.
func (c crowd) publishShared(requests []commands.PublishRequest) []commands.Published {
	c.t.Helper()
	outcomes := make([]commands.Published, len(requests))
	var calls []func() error
	for i, request := range requests {
		calls = append(calls, func() error {
			result, err := c.Publish(ctx, request)
			copy(outcomes[i:], result.Messages)
			return err
		})
	}
	before := c.sent.sharedWrites.Load()
	for i, err := range together(c.t.(*testing.T), c.HoldPublishes, calls...) {
		if err != nil {
			outcomes[i].Err = refusal(c.t, err)
		}
	}
	require.Greater(c.t, c.sent.sharedWrites.Load(), before, "shared writes")
	return outcomes
}

// requireOthersStored checks that the results of toEach are new messages in the right channels, apart from that of c4.
func (c crowd) requireOthersStored(outcomes []commands.Published) {
	c.t.Helper()
	for i, name := range c.names {
		if name == "c4" {
			continue
		}
		require.Nil(c.t, outcomes[i].Err, name)
		require.False(c.t, outcomes[i].Duplicate, name)
		require.Equal(c.t, []string{name}, texts(c.t, c.pool, `select convert_from(payload, 'UTF8') from leat.events
			where position = $1 and channel_id = $2 and stream_offset is not distinct from $3`, outcomes[i].MessageID, c.channels[i], outcomes[i].Offset))
	}
	c.verify()
}

func requireRefused(t *testing.T, code domain.Code, outcome commands.Published) {
	t.Helper()
	require.NotNil(t, outcome.Err)
	require.Equal(t, code, outcome.Err.Code)
}

func TestHandoverIsNoLockConflict(t *testing.T) {
	t.Parallel()
	forQueuesAndStreams(t, func(t *testing.T, c crowd) {
		t.Helper()
		requests := c.toEach("once")
		original := c.publish("c4", requests[4].Messages...)[0]
		separate := c.sent.writes.Load()
		outcomes := c.publishShared(append(requests, c.toEach("second")[4], c.toEach("")[4]))

		c.requireOthersStored(outcomes)
		require.Equal(t, 9, c.sharedChannels("message.published"))
		require.True(t, outcomes[4].Duplicate)
		require.Equal(t, original, outcomes[4].MessageID)
		require.Greater(t, outcomes[10].MessageID, original)
		require.Greater(t, outcomes[11].MessageID, outcomes[10].MessageID)
		require.Equal(t, separate, c.sent.writes.Load(), "a second attempt could be overtaken by later requests")
	})
}

func TestSharedWriteChecksVersions(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "stream")
	c.execute(`select leat_core.alter_channel(name, '{"versioned": true}', 'test') from leat.channels`)
	requests := c.toEach("once")
	for _, request := range requests {
		request.Messages[0].ExpectedVersion = new(int64(0))
	}
	c.publish("c4", commands.Message{RoutingKey: "k"})
	outcomes := c.publishShared(requests)

	c.requireOthersStored(outcomes)
	require.Equal(t, 9, c.sharedVersionedStreams())
	require.EqualValues(t, 1, outcomes[0].Version)
	requireRefused(t, domain.VersionConflict, outcomes[4])

	// A retry is a duplicate, although its version is outdated. The refused request has not used up its dedup ID.
	requests[4].Messages[0].ExpectedVersion = new(int64(1))
	outcomes = c.publishShared(requests)
	require.True(t, outcomes[0].Duplicate)
	require.False(t, outcomes[4].Duplicate)
	require.EqualValues(t, 2, outcomes[4].Version)
	c.verify()
}

// A session plans each statement of leat_core.write_messages once, under the settings of whichever call comes first.
func TestHandoverKeepsThePlannerSettings(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.execute(`create table public.seen (settings text);
		create function public.see() returns trigger language plpgsql as $$begin
			insert into public.seen select string_agg(name, ' ' order by name) from pg_settings where name like 'enable%' and setting = 'off';
			return new;
		end$$;
		create trigger see before insert on leat.events for each row when (new.payload = 'c4') execute function public.see()`)
	c.publish("c4", c.toEach("once")[4].Messages...)
	c.publishShared(append(c.toEach("once"), c.toEach("")[4]))
	seen := texts(t, c.pool, `select settings from public.seen`)
	require.Len(t, seen, 2)
	require.Equal(t, seen[0], seen[1])
}

// The brokers have no notifier, so the first one's cache still says that all channels qualify.
func TestSharedWriteObeysChangesOfAnotherBroker(t *testing.T) {
	t.Parallel()
	const alter = `select leat_core.alter_channel('c4', $1, 'test')`
	for name, test := range map[string]struct {
		change   func(other broker)
		refused  domain.Code
		routedTo []string
	}{
		"limit":     {change: func(b broker) { b.execute(alter, `{"limit_messages": 1}`) }, refused: domain.QueueFull},
		"producers": {change: func(b broker) { b.execute(alter, `{"producers": ["ann"]}`) }, refused: domain.ProducerRefused},
		"deletion":  {change: func(b broker) { b.execute(`select leat_core.delete_channel('c4', true, 'test')`) }, refused: domain.ChannelNotFound},
		"link":      {change: func(b broker) { b.link("c4", "c1", topic("#")) }, routedTo: []string{"c1"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCrowd(t, "standard")
			c.publishShared(c.toEach(""))
			require.Equal(t, 10, c.sharedChannels("message.published"))
			test.change(serve(t, c.pool, commands.Config{}))
			outcomes := c.publishShared(c.toEach(""))
			require.Zero(t, c.sent.writes.Load())
			c.requireOthersStored(outcomes)
			require.Equal(t, test.routedTo, outcomes[4].RoutedTo)
			if test.refused != "" {
				requireRefused(t, test.refused, outcomes[4])
			}
		})
	}
}

func TestSharedWriteDoesNotBringBackAnErasedMessage(t *testing.T) {
	t.Parallel()
	forQueuesAndStreams(t, func(t *testing.T, c crowd) {
		t.Helper()
		requests := c.toEach("once")
		erased := c.publish("c4", requests[4].Messages...)
		serve(t, c.pool, commands.Config{}).erase(commands.EraseRequest{IDs: erased})
		outcomes := c.publishShared(requests)
		c.requireOthersStored(outcomes)
		require.True(t, outcomes[4].Duplicate)
		require.EqualValues(t, 1, c.sent.writes.Load())

		c.publishShared(c.toEach(""))
		require.Greater(t, c.sent.writes.Load(), int64(1), "the broker has learned that the channel needs a statement of its own")
	})
}

func TestSharedWriteDeliversDirectlyUnlessPaused(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.declare("causes", spec.Standard, commands.PolicyPatch{})
	cause := c.publish("causes", commands.Message{})
	requests := c.toEach("")
	for i, name := range c.names {
		requests[i].Messages[0].Headers = fmt.Appendf(nil, `{"to": %q}`, name)
		requests[i].Messages[0].CausedBy = cause
	}
	leaseOf := func(i int) time.Duration { return time.Duration(i+1) * time.Hour }
	wait := func() (polls []func() (commands.PollResult, error)) {
		for i, name := range c.names {
			polls = append(polls, c.pollInBackground(nil, commands.PollRequest{Queue: name, Max: 2, Wait: timeout, Lease: leaseOf(i)}))
		}
		c.waitWaitingFor(len(polls))
		return polls
	}
	// A queue's first delivery takes a claim, and so does one that comes while its dispatcher is scanning.
	deadline := time.Now().Add(timeout)
	for direct := 0; direct <= len(c.names)/2; {
		require.True(t, time.Now().Before(deadline), "most deliveries take a claim")
		direct = 0
		polls := wait()
		for i, published := range c.publishShared(requests) {
			requireOwnMessage(t, c.names[i], polls[i])
			result, _ := polls[i]()
			got := result.Deliveries[0]
			require.Equal(t, published.MessageID, got.MessageID)
			require.Equal(t, c.names[i], headers(t, got.Headers)["to"])
			require.Equal(t, cause, got.CausedBy)
			require.Equal(t, leaseOf(i), got.LeaseUntil.Sub(got.PublishedAt).Round(time.Hour))
			require.Empty(t, c.ack(c.names[i], got).Failed)
			if c.direct(got) {
				direct++
			}
		}
	}

	wait()
	c.execute(`select leat_core.alter_channel(name, '{"paused": "maintenance"}', 'test') from unnest($1::text[]) name`, c.names)
	c.waitWaitingFor(len(c.names)) // a claim that is under way may have read the old settings
	c.publishShared(requests)
	for _, name := range c.names {
		require.Equal(t, "ready:1", c.states(name))
	}
	c.verify()
}

func TestSharedWriteChecksCausesIfTheLatestIsUnknown(t *testing.T) {
	t.Parallel()
	b := setup(t)
	calls := sharedWrite(false, []writeGroup{{channel: b.declareMany("c", "standard", 1)[0], messages: []groupMessage{{cause: 1 << 60}}}})
	calls.QueuedQueries[0].Arguments[0].(pgx.NamedArgs)["cause"] = nil
	results, err := sendCalls(opened(t, b.pool, `select`), calls)
	require.NoError(t, err)
	require.Contains(t, results[0], "unknown_cause")
}

func TestFailedSharedWriteFailsOnlyItsCause(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "stream")
	c.execute(`update leat.stream_heads set closed = true where channel_id = $1`, c.channels[4])
	outcomes := c.publishShared(c.toEach("once"))
	c.execute(`update leat.stream_heads set closed = false`)
	requireRefused(t, domain.StreamIsClosed, outcomes[4])
	c.requireOthersStored(outcomes)
	require.Equal(t, 9, counted(t, c.pool, `select count(*) from leat.events where kind = 'message.published'`))
}

func TestSharedWritePassesALockedChannel(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ mode, lock string }{
		"queue":    {"standard", `select leat_core.delete_channel('c4', true, 'test')`},
		"dedup ID": {"standard", `select leat.publish('c4', 'x', dedup_id => 'once')`},
		"stream":   {"stream", `select leat.publish('c4', 'x')`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCrowd(t, test.mode)
			tx := opened(t, c.pool, test.lock)
			outcomes := c.publishShared(c.toEach("once"))
			require.NoError(t, tx.Rollback(ctx))
			requireRefused(t, domain.Busy, outcomes[4])
			c.requireOthersStored(outcomes)
		})
	}
}

// While a shared write waits for a dedup ID, it must hold none that comes later in the order of channels and IDs.
func TestSharedWriteTakesDedupIDsInOrder(t *testing.T) {
	t.Parallel()
	c := newCrowd(t, "standard")
	c.execute(`create table public.taken (n serial, dedup_id text);
		create function public.take() returns trigger language plpgsql as $$begin
			insert into public.taken (dedup_id) values (new.channel_id || new.dedup_id);
			return new;
		end$$;
		create trigger take before insert on leat.dedup for each row execute function public.take()`)
	requests := slices.Concat(c.toEach("a"), c.toEach("B"), c.toEach("c"))
	for _, c4 := range []int{4, 14, 24} {
		requests[c4].Messages[0].Priority = 1 // needs a statement of its own
	}
	slices.Reverse(requests)
	c.publishShared(requests)
	var want []string
	for _, channel := range c.channels {
		want = append(want, fmt.Sprint(channel, "B"), fmt.Sprint(channel, "a"), fmt.Sprint(channel, "c"))
	}
	require.Equal(t, want, texts(t, c.pool, `select dedup_id from public.taken order by n`))
	require.Equal(t, 9, c.sharedChannels("message.published"))
}

// Two brokers and an SQL caller publish the same dedup IDs at once, each in another order.
func TestSharedWritesStoreEachDedupIDOnce_Long(t *testing.T) {
	t.Parallel()
	forQueuesAndStreams(t, func(t *testing.T, c crowd) {
		t.Helper()
		r := dbtest.Random(t)
		brokers := []broker{serve(t, c.pool, commands.Config{}), serve(t, c.pool, commands.Config{})}
		rounds := dbtest.Rounds(15, 200)
		for round := range rounds {
			shuffledIDs := func() []string { return columnOf(r.Perm(3), func(n int) string { return fmt.Sprint(round, "-", n) }) }
			var running sync.WaitGroup
			var releases []func()
			for _, b := range brokers {
				waiting, release := b.HoldPublishes()
				releases = append(releases, release)
				for _, i := range r.Perm(len(c.names)) {
					messages := columnOf(shuffledIDs(), func(id string) commands.Message { return commands.Message{Payload: []byte(id), DedupID: id} })
					running.Go(func() {
						_, err := b.Publish(ctx, commands.PublishRequest{Channel: c.names[i], Messages: messages})
						assert.NoError(t, err)
					})
				}
				require.Eventually(t, func() bool { return waiting() == len(c.names) }, timeout, time.Millisecond)
			}
			running.Go(func() {
				_, err := c.pool.Exec(ctx, `select leat.publish_batch('c' || n, $2::text[], dedup_ids => $2) from unnest($1::integer[]) n`,
					r.Perm(len(c.names))[:4], shuffledIDs())
				if err != nil {
					assert.ErrorContains(t, err, "40P01", "a caller that ignores the order of channels risks only a deadlock")
				}
			})
			for _, release := range releases {
				release()
			}
			running.Wait()
		}
		for _, count := range []string{`count(*)`, `count(distinct (channel_id, payload))`} {
			require.Equal(t, rounds*3*len(c.names), counted(t, c.pool, `select `+count+` from leat.events where kind = 'message.published'`), count)
		}
		require.Positive(t, c.sharedChannels("message.published"))
		c.verify()
	})
}

// The server is the test's own, because all its databases share the lock table. That has PostgreSQL's default size.
func TestSharedWriteToAThousandStreams_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off", "max_connections": "100", "max_locks_per_transaction": "64"})
	b := serve(t, connect(t, server.URL()), commands.Config{})
	groups := columnOf(b.declareMany("s", "stream", 1000), func(stream int) writeGroup {
		return writeGroup{channel: stream, messages: []groupMessage{{payload: "x"}}}
	})
	locksOf := func(calls *pgx.Batch) (locks int) {
		tx := opened(t, b.pool, `select`)
		_, err := sendCalls(tx, calls)
		require.NoError(t, err)
		require.NoError(t, tx.QueryRow(ctx, `select count(*) from pg_locks where pid = pg_backend_pid() and locktype <> 'relation'`).Scan(&locks))
		require.NoError(t, tx.Commit(ctx))
		return locks
	}
	require.LessOrEqual(t, locksOf(sharedWrite(true, groups)), locksOf(separateWrites(groups)))
	require.Equal(t, len(groups), b.sharedChannels("message.published"))
}
