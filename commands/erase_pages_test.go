package commands_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

func TestErasePagesFollowTheDatabase(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		size, n int
		held    time.Duration
		next    int
	}{
		{100, 100, time.Millisecond, 400},
		{100, 100, 125 * time.Millisecond, 200},
		{400, 400, time.Second, 100},
		{100, 100, time.Minute, 50},
		{4000, 4000, time.Millisecond, 5000},
		{400, 3, 20 * time.Millisecond, 400},
	} {
		require.Equal(t, c.next, commands.NextErasePageSize(c.size, c.n, c.held), c)
	}
}

// An erasure that is waiting for a lock does not keep publishers blocked, and still reports progress. Once unblocked,
// it finishes in several transactions.
func TestEraseLetsPublishersPass_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{Versioned: new(true)})
	var messages []commands.Message
	for n := range 300 {
		messages = append(messages, commands.Message{RoutingKey: "Lovelace", Payload: []byte("1"), DedupID: fmt.Sprint("Lovelace", n)})
	}
	ids := b.publish("s", messages...)
	gate, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = gate.Rollback(ctx) }()
	_, err = gate.Exec(ctx, `select from leat.events where position = $1 for share`, ids[0])
	require.NoError(t, err)

	done, steps := make(chan error, 1), map[int64]bool{}
	go func() {
		_, err := b.Erase(ctx, commands.EraseRequest{RoutingKey: new("Lovelace"), Progress: func(e commands.Erasure) { steps[e.Messages] = true }})
		done <- err
	}()
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select query from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'`)) > 0
	}, timeout, 10*time.Millisecond)
	b.publish("s", message("other", "2"))
	require.Empty(t, done)
	require.NoError(t, gate.Rollback(ctx))
	require.NoError(t, <-done)

	require.Subset(t, steps, map[int64]bool{0: true, 100: true, 300: true})
	require.Empty(t, b.traces("Lovelace"))
	require.Equal(t, []string{"301"}, texts(t, b.pool, `select leat.key_version('s', 'Lovelace')::text`))
	require.Equal(t, ids[299:], b.publish("s", messages[299]), "a retry is still a duplicate")
	b.verify()
}

// A corrected copy of a dead letter is counted by an erasure's dry run. It is erased even if it is created after the
// erasure has searched the log.
func TestEraseBesideACorrection(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	correct := func(key string) {
		t.Helper()
		taken := b.receive("q", 1)
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", taken...), Action: commands.DeadLetterAction})
		require.NoError(t, err)
		_, err = b.Correct(ctx, commands.CorrectRequest{Queue: "q", ID: taken[0].MessageID, RoutingKey: &key})
		require.NoError(t, err)
	}
	b.publish("q", message("ada", `"Lovelace"`))
	correct("ada")
	correct("second")
	require.EqualValues(t, 3, b.erase(commands.EraseRequest{RoutingKey: new("ada"), DryRun: true}).Messages)

	require.EqualValues(t, 3, b.erase(commands.EraseRequest{RoutingKey: new("ada")}).Messages)

	b.publish("q", message("ada", `"Lovelace"`))
	once := sync.OnceFunc(func() { correct("other") }) // runs at the first progress report, which comes after the log search
	done := b.erase(commands.EraseRequest{RoutingKey: new("ada"), Progress: func(commands.Erasure) { once() }})
	require.EqualValues(t, 2, done.Messages)
	require.Empty(t, b.traces("Lovelace"))
	require.Empty(t, b.states("q"))
	b.verify()
}

// The number of partitions that an erasure transaction opens does not grow with the log.
func TestEraseInAnOldLog_Cost(t *testing.T) { // not parallel: it counts what the database reads
	b := setup(t)
	const partitions = 36
	dbtest.Age(t, b.pool, partitions)
	_, err := b.pool.Exec(ctx, `
		select leat_core.alter_channel('aged-stream', '{"retention_messages": 3}', 'test'), leat_core.trim_streams(1000);
		create table public.opened (partitions integer);
		create function public.note() returns trigger language plpgsql as $$ begin
			insert into public.opened select count(distinct l.relation) from pg_locks l join pg_inherits i on i.inhrelid = l.relation
			where l.pid = pg_backend_pid() and i.inhparent = 'leat.events'::regclass;
			return null;
		end $$;
		create trigger note after update on leat.projections for each statement execute function public.note()`)
	require.NoError(t, err)
	opened := func() (most int) {
		require.NoError(t, b.pool.QueryRow(ctx, `with o as (delete from public.opened returning *) select max(partitions) from o`).Scan(&most))
		return most
	}
	var old domain.MessageID
	require.NoError(t, b.pool.QueryRow(ctx, `select min(position) from leat.events where stream_offset = 1 and kind = 'message.published'`).Scan(&old))
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{IDs: []domain.MessageID{old}}).Messages)
	require.Less(t, opened(), 8)
	var newest domain.MessageID // the search begins with parts of the log that end before this message
	require.NoError(t, b.pool.QueryRow(ctx, `select leat.publish('aged-stream', '1', 'z')`).Scan(&newest))
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{IDs: []domain.MessageID{newest}}).Messages)
	require.Less(t, opened(), 8)
	require.EqualValues(t, partitions, b.erase(commands.EraseRequest{RoutingKey: new("a"), Channel: "aged-stream"}).Messages)
	require.Less(t, opened(), 16+8)
	require.EqualValues(t, partitions, b.erase(commands.EraseRequest{RoutingKey: new("a"), Channel: "aged-copies"}).Messages)
	require.Less(t, opened(), 16+8)
	b.verify()

	require.Less(t, dbtest.Measure(t, b.pool, "", `select leat_core.find_erasable(null, 'aged-copies', 'b', null, 0, 1e12::bigint, 100)`).Locks, 80)
	for _, search := range []string{
		`leat_core.arrivals_of('{7}', w.low, w.high)`, `leat_core.echoes_of('{7}', null, '{a}', '{p}', w.low, w.high)`,
		`leat_core.producers_of('{7}', w.low, w.high)`,
	} {
		cost := dbtest.Measure(t, b.pool, "", fmt.Sprintf(`select count(*) from (values (1, %d)) w (low, high), %s`, 16*dbtest.AgedPartition, search))
		require.Less(t, cost.Locks, 7*(16+3), search)
	}
}

// An erasure's paginated search must advance by at least one event per page, even if that event records more message
// copies than the page size. Otherwise a dry run, which changes nothing, would reread the event forever.
func TestEraseSearchPassesALargeBatchOfCopies(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.declare_link('q', 'copies', rewrite_key => 'copy')`)
	for range 2 {
		b.publish("q", inTurns(3, 1)...)
	}
	require.Equal(t, []string{"3 3"}, texts(t, b.pool, `select format('%s %s', first.fresh, second.fresh)
		from leat_core.find_erasable(null, null, 'copy', null, 0, 100000, 2) first,
			leat_core.find_erasable(null, null, 'copy', null, first.next, 100000, 2) second
		where not first.origins && second.origins`))
}

func TestEraseSearchesThroughTheKeyIndex(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publish("q", inTurns(1, 1)...)
	exec(t, b.pool, `
		insert into leat.projections (name, generation, version, state) values ('custom', 1, 1, 'live');
		select leat_core.append('projection.failed', null, 'leat', null, '{"projection": "custom", "error": "bad payload"}');
		insert into leat.events (kind, channel_id, message_ids, origin_ids, data)
		select 'message.copied', e.channel_id, array_fill(e.position, '{25000}'), array_fill(e.position, '{25000}'), '{"keys": ["copy"]}'
		from leat.events e, generate_series(1, 3)
		where e.kind = 'message.published'`)
	exec(t, b.pool, `select leat_core.index_keys(1)`)
	require.Equal(t, []string{"1"}, texts(t, b.pool, `select count(*)::text
		from leat.key_spans s, leat_core.find_erasable(null, null, 'copy', null, 0, s.high - 1, 10) f, leat.events e
		where e.kind = 'message.copied' and e.position > f.next`), "a page reads a bounded number of copies")
	require.Equal(t, []string{"projection.failed"}, texts(t, b.pool, `select e.kind::text
		from leat.key_spans s, leat_core.echoes_of('{1}', '{}', '{}', '{}', 1, s.high) p, leat.events e
		where e.position = p and e.kind = 'projection.failed'`), "an error may quote a message")
}
