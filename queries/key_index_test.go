package queries_test

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/queries"
)

func (b bench) sql(statement string, args ...any) {
	b.t.Helper()
	_, err := b.pool.Exec(b.t.Context(), statement, args...)
	require.NoError(b.t, err)
}

// index updates the key index as far as open transactions allow.
func (b bench) index() {
	b.t.Helper()
	b.sql(`do $$ begin while leat_core.index_keys(1) loop end loop; end $$`)
}

// foundInPages follows a search to its end.
func (b bench) foundInPages(f queries.FindFilter) (all []domain.MessageID) {
	b.t.Helper()
	for {
		found := b.find(f)
		if all = append(all, ids(found.Messages)...); found.Complete {
			return all
		}
		f.To, f.BeforeID = found.Searched-1, found.BeforeID
	}
}

// keyedLog has a queue orders, whose messages are copied to mirror, and under the key "renamed" to audit.
func keyedLog(t *testing.T) bench {
	t.Helper()
	b := setupOn(t, dbtest.NewYoung(t))
	for _, name := range []string{"orders", "mirror", "audit", "quiet", "busy"} {
		b.declare(name, commands.ChannelSpec{})
	}
	for target, key := range map[string]*string{"mirror": nil, "audit": new("renamed")} {
		_, _, err := b.broker.DeclareLink(t.Context(), "test", spec.LinkSpec{Source: "orders", Target: target, RewriteKey: key})
		require.NoError(t, err)
	}
	return b
}

// order publishes three messages with the keys ann, bob and ann, and then moves the log on by some positions.
func (b bench) order(dedupID string, skip int) {
	b.t.Helper()
	b.publish("orders",
		commands.Message{Payload: []byte("1"), RoutingKey: "ann", DedupID: dedupID},
		commands.Message{Payload: []byte("2"), RoutingKey: "bob"},
		commands.Message{Payload: []byte("3"), RoutingKey: "ann"})
	b.sql(`select leat_core.skip_positions($1)`, skip)
}

// Searches give the same results with the whole index, with a part of it, and without it.
func TestKeyIndexHidesNoEvent_Long(t *testing.T) {
	t.Parallel()
	b := keyedLog(t)
	b.order("first", 2000)
	b.publish("quiet", commands.Message{Payload: []byte("1"), RoutingKey: "hot"})
	for range 2 { // fill several index pages with one key; the second pass forces a merge
		b.sql(`select leat.publish_batch('busy', array_fill('1'::text, array[600]), array_fill('hot'::text, array[600]))`)
		b.index()
	}
	b.publish("quiet", commands.Message{Payload: []byte("2"), RoutingKey: "hot"})

	late, err := b.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = late.Rollback(t.Context()) }()
	_, err = late.Exec(t.Context(), `select leat.publish_batch('quiet', array['3'], array['ann'])`)
	require.NoError(t, err)
	b.publish("busy", numbered(2)...)
	b.index()
	require.NoError(t, late.Commit(t.Context()))

	b.order("second", 1<<28) // skip far ahead, because index entries store only a position's low bits
	b.order("third", 2000)
	b.index()
	b.order("last", 10) // the index lacks these events

	var quiet []domain.ChannelID
	require.NoError(t, b.pool.QueryRow(t.Context(), `select array_agg(id) from leat.channels where name = 'quiet'`).Scan(&quiet))
	results := func() (all []any) {
		for _, c := range []struct {
			queries.FindFilter
			messages int
		}{
			{queries.FindFilter{RoutingKey: new("ann"), Limit: 5}, 17},
			{queries.FindFilter{RoutingKey: new("renamed"), Limit: 2}, 12}, // pages end within a batch of copies
			{queries.FindFilter{RoutingKey: new("hot"), Channels: quiet}, 2},
			{queries.FindFilter{DedupID: "first"}, 3},
			{queries.FindFilter{DedupID: "last"}, 3},
			{queries.FindFilter{DedupID: "third", RoutingKey: new("ann")}, 2},
			{queries.FindFilter{RoutingKey: new("nobody")}, 0},
		} {
			found := b.foundInPages(c.FindFilter)
			require.Len(t, found, c.messages, "%+v", c)
			all = append(all, found)
		}
		for _, c := range []struct {
			queries.EventsFilter
			events int
		}{
			{queries.EventsFilter{RoutingKey: new("ann"), Limit: 4}, 9},
			{queries.EventsFilter{RoutingKey: new("hot"), Limit: 250}, 1202},
			{queries.EventsFilter{RoutingKey: new("hot"), Channel: "quiet"}, 2},
			{queries.EventsFilter{RoutingKey: new("renamed"), Channel: "audit", Kinds: []domain.Kind{eventstore.MessageCopied}}, 4},
			{queries.EventsFilter{DedupID: "second"}, 1},
			{queries.EventsFilter{DedupID: "last"}, 1},
			{queries.EventsFilter{Channel: "quiet", Limit: 3}, 4},
		} {
			for _, c.Backwards = range []bool{false, true} {
				events := b.paged(c.EventsFilter)
				require.Len(t, events, c.events, "%+v", c)
				all = append(all, events)
			}
		}
		return all
	}
	indexed := results()
	require.Empty(t, b.backfills())
	b.sql(`select leat_core.discard_key_spans(1)`)
	require.Equal(t, []string{"key index"}, b.backfills())
	require.Equal(t, results(), indexed)
	b.sql(`select leat_core.index_keys(1)`)
	require.Equal(t, results(), indexed)
}

// The few events that the index lacks need no step of their own, even if the key has many of them in other channels.
// They are also found once their partition is closed.
func TestSearchByKeyCoversUnindexedEvents(t *testing.T) {
	t.Parallel()
	b := keyedLog(t)
	hot := commands.Message{Payload: []byte("1"), RoutingKey: "hot"}
	indexed := b.publish("quiet", hot)[0]
	b.sql(`select leat_core.skip_positions(2000)`)
	b.publish("busy", hot)
	b.index()
	unindexed := b.publish("quiet", hot)[0]
	last := slices.Max(b.publish("busy", slices.Repeat([]commands.Message{hot}, 50)...))
	filter := queries.FindFilter{RoutingKey: new("hot"), To: domain.Position(last), Limit: 3}
	require.NoError(t, b.pool.QueryRow(t.Context(), `select array_agg(id) from leat.channels where name = 'quiet'`).Scan(&filter.Channels))

	steps := 0
	found, err := b.Find(t.Context(), filter, func(queries.Found) { steps++ })
	require.NoError(t, err)
	require.Equal(t, []domain.MessageID{unindexed, indexed}, ids(found.Messages))
	require.Equal(t, 1, steps)
	dbtest.Age(t, b.pool, 3)
	require.Equal(t, ids(found.Messages), ids(b.find(filter).Messages))
}

func TestSearchByKeyPassesOtherEventsInFewSteps(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.NewYoung(t))
	var spec commands.ChannelSpec
	spec.Policy.KeyConcurrency = new(1)
	b.declare("q", spec)
	want := b.publish("q", commands.Message{Payload: []byte("1"), RoutingKey: "hot"})
	b.sql(`select leat_core.skip_positions(2000)`)
	for range 60 { // each delivery's event has the key
		_, err := b.broker.Release(t.Context(), commands.SettleRequest{Queue: "q", Receipts: b.poll("q", 1)})
		require.NoError(t, err)
	}
	b.index()
	steps := 0
	found, err := b.Find(t.Context(), queries.FindFilter{RoutingKey: new("hot"), Limit: 1}, func(queries.Found) { steps++ })
	require.NoError(t, err)
	require.Equal(t, want, ids(found.Messages))
	require.Equal(t, 4, steps, "with 2, 5, 17 and 65 candidates")
}

func (b bench) backfills() (names []string) {
	b.t.Helper()
	status, err := b.Status(b.t.Context())
	require.NoError(b.t, err)
	for _, backfill := range status.Backfills {
		if backfill.Name == "key index" {
			names = append(names, backfill.Name)
		}
	}
	return names
}

// Erasure and retention also remove the affected entries from the key index. Verification detects a damaged index, and
// a rebuild repairs it.
func TestKeyIndexFollowsTheLog_Long(t *testing.T) {
	t.Parallel()
	ctx, b := t.Context(), keyedLog(t)
	views := projections.New(b.pool, slog.New(slog.DiscardHandler))
	requireEntries := func(term string, want int) {
		t.Helper()
		require.EqualValues(t, want, number(t, b.pool, fmt.Sprintf(
			`select count(*) from leat.key_pages p, unnest(p.entries) e where e >> 36 = leat_core.key_entry(leat_core.%s, 0, 0) >> 36`, term)), term)
	}
	differences := func() []projections.Difference {
		found, err := views.Verify(ctx, false, 10)
		require.NoError(t, err)
		return found
	}
	b.order("secret", 2000)
	b.nack("mirror", b.poll("mirror", 1), commands.DeadLetterAction, "ann has no money")
	b.sql(`select leat_core.skip_positions(2000)`)

	// An erasure waits for an indexing transaction that has read the key, and then removes the index entries that it
	// wrote.
	step, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = step.Rollback(ctx) }()
	_, err = step.Exec(ctx, `select leat_core.index_keys(1)`)
	require.NoError(t, err)
	erased := make(chan error, 1)
	go func() {
		_, err := b.broker.Erase(ctx, commands.EraseRequest{RoutingKey: new("ann")})
		erased <- err
	}()
	require.Eventually(t, func() bool {
		return number(t, b.pool, `select count(*) from pg_locks l join pg_database d on d.oid = l.database
			where d.datname = current_database() and l.classid = leat_core.lock_class('erase') and not l.granted`) > 0
	}, timeout, 10*time.Millisecond)
	require.NoError(t, step.Commit(ctx))
	require.NoError(t, <-erased)
	requireEntries(`key_term('ann')`, 0)
	requireEntries(`dedup_term('secret')`, 0)
	requireEntries(`key_term('bob')`, 2)
	require.Zero(t, number(t, b.pool, `select count(*) from leat.events e where e::text like '%ann%money%'`), "the index has led to the failure")
	require.Empty(t, differences())

	// This erasure finds its message through the index, by the key of a copy.
	done, err := b.broker.Erase(ctx, commands.EraseRequest{RoutingKey: new("renamed"), Channel: "audit"})
	require.NoError(t, err)
	require.EqualValues(t, 1, done.Messages)
	requireEntries(`key_term('bob')`, 0)
	requireEntries(`key_term('renamed')`, 0)

	b.publish("quiet", commands.Message{Payload: []byte("1"), RoutingKey: "kept"})
	b.publish("busy", commands.Message{Payload: []byte("1"), RoutingKey: "dropped"})
	b.ack("busy", b.poll("busy", 1))
	b.sql(`select leat_core.skip_positions($1)`, dbtest.AgedPartition)
	b.publish("busy", commands.Message{Payload: []byte("1"), RoutingKey: "recent"})
	b.index()
	requireEntries(`key_term('dropped')`, 1)

	// Run retention while two searches are in progress. Only the search whose explicit From position has been dropped
	// should fail.
	b.sql(`select leat_core.skip_positions(5000)`)
	b.publish("busy", numbered(1)...) // this event is far beyond the index, so the search reads it in a separate step
	var dropped domain.Position
	_, err = b.Find(ctx, queries.FindFilter{RoutingKey: new("recent"), From: 1}, func(queries.Found) {
		if dropped > 0 {
			return
		}
		found, err := b.Find(ctx, queries.FindFilter{RoutingKey: new("recent")}, func(step queries.Found) {
			if dropped == 0 {
				require.Greater(t, step.Searched, step.From)
				var err error
				dropped, err = (&eventstore.Retention{Store: eventstore.New(b.pool), Age: time.Nanosecond}).Drop(ctx)
				require.NoError(t, err)
			}
		})
		require.NoError(t, err)
		require.Len(t, found.Messages, 1)
		require.True(t, found.Complete)
		require.Len(t, found.Omitted, 1)
		require.Equal(t, "retention", found.Omitted[0].Reason)
		require.EqualValues(t, 1, found.From, "the search keeps its range, and goes on into the kept events")
		require.Equal(t, found.From, found.Searched)
	})
	require.Equal(t, domain.EventsGone, code(err))
	require.EqualValues(t, dbtest.AgedPartition, dropped)
	oldestKept := number(t, b.pool, `select min(position) from leat.events`)
	require.EqualValues(t, oldestKept, b.find(queries.FindFilter{RoutingKey: new("recent")}).From)
	require.Empty(t, differences())
	require.NoError(t, views.IndexKeys(ctx))
	requireEntries(`key_term('dropped')`, 0)
	require.Empty(t, differences())
	require.Len(t, b.paged(queries.EventsFilter{RoutingKey: new("kept"), Kept: true}), 1)

	b.sql(`update leat.key_pages set entries = entries[2:]`)
	require.Len(t, differences(), 1)
	_, err = views.Rebuild(ctx, timeout)
	require.NoError(t, err)
	b.index()
	require.Empty(t, differences())
	requireEntries(`key_term('recent')`, 1)
}
