package commands_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// erase runs an erasure that must finish.
func (b broker) erase(req commands.EraseRequest) commands.Erasure {
	b.t.Helper()
	e, err := b.Erase(ctx, req)
	require.NoError(b.t, err)
	require.True(b.t, e.Finished())
	return e
}

// traces searches the schema leat for a string. It returns every table row that contains it, and every column whose
// planner statistics do.
func (b broker) traces(text string) (found []string) {
	b.t.Helper()
	t := b.t.(*testing.T)
	for _, table := range texts(t, b.pool, `select format('leat.%I', relname) from pg_class where relnamespace = 'leat'::regnamespace and relkind = 'r'`) {
		// Search for the hex encoding too, because that is how bytea columns appear when a row is cast to text.
		sql := fmt.Sprintf(`select %[1]s || ': ' || left(t::text, 300) from %[2]s t
			where strpos(t::text, %[3]s) > 0 or strpos(t::text, encode(convert_to(%[3]s, 'UTF8'), 'hex')) > 0`, "'"+table+"'", table, "'"+text+"'")
		found = append(found, texts(t, b.pool, sql)...)
	}
	return append(found, texts(t, b.pool, `select format('statistics of %s.%s', tablename, attname) from pg_stats s
		where schemaname = 'leat' and (strpos(s::text, $1) > 0 or strpos(s::text, encode(convert_to($1, 'UTF8'), 'hex')) > 0)`, text)...)
}

// A customer is forgotten: no table has the payloads and headers any more. Copies, dead letters,
// messages in flight and messages of streams are erased, too. Other messages stay.
func TestErase(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("sub", spec.Standard, commands.PolicyPatch{})
	b.declare("strict", spec.FIFO, commands.PolicyPatch{})
	b.stream("flow", commands.PolicyPatch{})
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "all", Kind: spec.Exchange, Type: "fanout"})
	require.NoError(t, err)
	for _, target := range []string{"sub", "strict", "flow"} {
		exec(t, b.pool, `select leat.declare_link('all', $1)`, target)
	}
	person := func(key, id string) commands.Message {
		return commands.Message{RoutingKey: key, Payload: []byte(`"Ada Lovelace"`), Headers: []byte(`{"customer": "Lovelace", "n": 1.50}`), DedupID: id}
	}
	b.publish("all", person("c1", ""), message("c1", `"other"`), person("c2", ""), message("c2", `"other"`))
	b.publish("sub", person("c3", "d1"), message("c3", `"other"`))
	taken := b.receive("sub", 2)
	b.ack("sub", taken[:1]...)
	first := b.receive("strict", 1)
	res, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("strict", first...), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	require.Equal(t, 1, res.Settled)
	b.publish("sub", slices.Repeat([]commands.Message{person("c4", "")}, 100)...)
	exec(t, b.pool, `analyze`)
	exec(t, b.pool, `select leat_core.checkpoint(0)`)
	require.NotEmpty(t, b.traces("Lovelace"))

	request := commands.EraseRequest{Headers: []byte(`{"customer": "Lovelace", "n": 1.5}`), Actor: "officer", Reason: "asked"}
	request.DryRun = true
	require.EqualValues(t, 103, b.erase(request).Messages)
	require.NotEmpty(t, b.traces("Lovelace"))
	request.DryRun = false
	done := b.erase(request)
	require.EqualValues(t, 103, done.Messages)
	require.Empty(t, b.traces("Lovelace"))
	require.Zero(t, b.erase(request).Messages, "again")
	b.verify()
	require.Equal(t, []string{"officer asked"}, texts(t, b.pool,
		`select distinct actor || ' ' || (data ->> 'reason') from leat.events where kind = 'message.erased'`))

	// The other messages remain, and are still delivered.
	require.Len(t, texts(t, b.pool, `select 1::text from leat.queue_messages`), 5)
	require.Equal(t, []string{`"other"`}, payloads(b.receive("strict", 1)))
	again, err := b.Publish(ctx, commands.PublishRequest{Channel: "sub", Messages: []commands.Message{person("c3", "d1")}})
	require.NoError(t, err)
	require.True(t, again.Messages[0].Duplicate, "a publisher that repeats itself does not bring the message back")
	exec(t, b.pool, `select leat_core.trim_streams(100)`)
	b.verify()
	_, err = b.pool.Exec(ctx, `select leat_core.rebuild_views()`)
	require.NoError(t, err)
	b.verify()
}

// An erasure selects messages by ID, or by routing key within a channel. Selecting a copy erases the original message
// too.
func TestEraseChoice(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("a", spec.Standard, commands.PolicyPatch{})
	b.declare("b", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.declare_link('a', 'b', rewrite_key => 'copied')`)
	ids := b.publish("a", message("k", "1"), message("k", "2"), message("l", "3"))
	b.publish("b", message("k", "4"))
	key := func(k string) *string { return &k }
	left := func() []string {
		return texts(t, b.pool, `select convert_from(payload, 'UTF8') from leat.events where payload is not null order by position`)
	}
	require.Zero(t, b.erase(commands.EraseRequest{RoutingKey: key("k"), Channel: "b", Headers: []byte(`{"x": 1}`)}).Messages)
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{RoutingKey: key("k"), Channel: "b"}).Messages)
	require.Equal(t, []string{"1", "2", "3"}, left())
	copied := texts(t, b.pool, `select message_id::text from leat.queue_messages where channel = 'b' and origin_message_id = $1`, ids[0])
	var id int64
	_, err := fmt.Sscan(copied[0], &id)
	require.NoError(t, err)
	require.Equal(t, int64(2), b.erase(commands.EraseRequest{IDs: []domain.MessageID{domain.MessageID(id), ids[0]}}).Purged)
	require.Equal(t, []string{"2", "3"}, left())
	dry := b.erase(commands.EraseRequest{RoutingKey: key("copied"), DryRun: true})
	require.EqualValues(t, 2, dry.Messages)
	require.EqualValues(t, 2, b.erase(commands.EraseRequest{RoutingKey: key("copied")}).Messages)
	require.Empty(t, left())
	require.Empty(t, b.states("a")+b.states("b"))
	b.verify()

	for _, bad := range []struct {
		req   commands.EraseRequest
		code  domain.Code
		field string
	}{
		{commands.EraseRequest{}, domain.InvalidRequest, ""},
		{commands.EraseRequest{Channel: "a"}, domain.InvalidRequest, ""},
		{commands.EraseRequest{IDs: ids, RoutingKey: key("k")}, domain.InvalidRequest, ""},
		{commands.EraseRequest{IDs: []domain.MessageID{}}, domain.BatchEmpty, ""},
		{commands.EraseRequest{IDs: []domain.MessageID{-1}}, domain.InvalidField, "messageIds"},
		{commands.EraseRequest{IDs: []domain.MessageID{1 << 60}}, domain.MessageNotFound, "messageIds"},
		{commands.EraseRequest{Channel: "none", RoutingKey: key("k")}, domain.ChannelNotFound, "channel"},
		{commands.EraseRequest{Headers: []byte(`[]`)}, domain.InvalidField, "headers"},
		{commands.EraseRequest{Headers: []byte(`{ }`)}, domain.InvalidField, "headers"},
		{commands.EraseRequest{RoutingKey: key("k"), From: -1}, domain.InvalidField, "from"},
	} {
		_, err := b.Erase(ctx, bad.req)
		e := refusal(t, err)
		require.Equal(t, bad.code, e.Code, e.Message)
		require.Equal(t, bad.field, e.Field)
	}
}

// A message in flight is erased, too. Its consumer cannot settle it any more, and the next
// message of its key follows. A republish leaves the erased message out.
func TestEraseInFlight(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	ids := b.publish("q", message("k", "1"), message("k", "2"))
	one := b.receive("q", 1)
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{IDs: ids[:1]}).Purged)
	failed := b.ack("q", one...).Failed
	require.Len(t, failed, 1)
	next := b.poll(commands.PollRequest{Queue: "q", Wait: timeout})
	require.Equal(t, []string{"2"}, payloads(next))
	b.ack("q", next...)
	r := b.republish(commands.RepublishRequest{Source: "q", Target: "to"})
	require.EqualValues(t, 1, r.Messages)
	require.EqualValues(t, 1, r.Gone)
	b.verify()
}

// An erasure waits for a transaction that is changing a message's state, such as a poll, and then finds the message in
// its new state.
func TestEraseWaits_Long(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	ids := b.publish("q", inTurns(10, 2)...)
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.poll('q', 3)`)
	require.NoError(t, err)
	done := make(chan commands.Erasure, 1)
	go func() {
		e, err := b.Erase(ctx, commands.EraseRequest{IDs: ids[:5]})
		if err != nil {
			t.Error(err)
		}
		done <- e
	}()
	select {
	case <-done:
		t.Error("the erasure did not wait")
	case <-time.After(300 * time.Millisecond):
	}
	require.NoError(t, tx.Commit(ctx))
	require.EqualValues(t, 5, (<-done).Purged)

	// An uncommitted publish blocks only an erasure by search, which might otherwise miss its message.
	tx, err = b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.publish('q', 'open', 'k.0')`)
	require.NoError(t, err)
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{IDs: ids[5:6]}).Purged)
	key := "k.0"
	_, err = b.Erase(ctx, commands.EraseRequest{RoutingKey: &key})
	require.Equal(t, domain.Busy, refusal(t, err).Code)
	require.NoError(t, tx.Rollback(ctx))
	require.Equal(t, "ready:4", b.states("q"))
	b.verify()
}

// A retried publish is still deduplicated if it arrives while the original message is being erased.
func TestEraseBesideARetry(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	ids := b.publish("q", commands.Message{Payload: []byte(`"secret"`), DedupID: "once"})
	// The trigger lifts the erasure's lock timeout, after which it would roll back and let the retry pass.
	_, err := b.pool.Exec(ctx, `
		create function public.stall() returns trigger language plpgsql set lock_timeout = 0 as 'begin perform pg_advisory_xact_lock(7); return null; end';
		create trigger stall after update of erased_until on leat.channels for each row execute function public.stall()`)
	require.NoError(t, err)
	gate, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = gate.Rollback(ctx) }()
	_, err = gate.Exec(ctx, `select pg_advisory_xact_lock(7)`)
	require.NoError(t, err)
	awaitWaiting := func(query string) {
		require.Eventually(t, func() bool {
			return len(texts(t, b.pool, `select a.query from pg_stat_activity a
				where a.datname = current_database() and a.wait_event_type = 'Lock' and strpos(a.query, $1) > 0`, query)) > 0
		}, timeout, 10*time.Millisecond)
	}

	var (
		both    errgroup.Group
		retried domain.MessageID
	)
	both.Go(func() error {
		_, err := b.Erase(ctx, commands.EraseRequest{IDs: ids})
		return err
	})
	awaitWaiting("follow_edits")
	both.Go(func() error {
		return b.pool.QueryRow(ctx, `select leat.publish('q', '"secret"', dedup_id => 'once')`).Scan(&retried)
	})
	awaitWaiting("secret")
	require.NoError(t, gate.Rollback(ctx))
	require.NoError(t, both.Wait())
	require.Equal(t, ids[0], retried)
	require.Empty(t, b.traces("secret"))
}

// A large erasure takes many transactions.
func TestEraseInPages_Long(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.declare_link('q', 'copies', rewrite_key => 'copy')`)
	n := dbtest.Rounds(1000, 10_000)
	for range 2 {
		b.publish("q", inTurns(n, 2)...)
	}
	pages := 0
	key := "k.1"
	e := b.erase(commands.EraseRequest{RoutingKey: &key, Progress: func(commands.Erasure) { pages++ }})
	require.EqualValues(t, n, e.Messages)
	require.EqualValues(t, 2*n, e.Purged)
	require.Greater(t, pages, 1)

	// A search page must read only its own messages, not the rest of the log.
	b.declare("later", spec.Standard, commands.PolicyPatch{})
	b.publish("later", inTurns(10_000, 1)...)
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	reads := func() (n int64) { // index entries read on this connection, possibly including earlier use
		require.NoError(t, tx.QueryRow(ctx, `select pg_stat_get_xact_tuples_returned('leat.events_1_pkey'::regclass)`).Scan(&n))
		return n
	}
	before := reads()
	var erased int64
	require.NoError(t, tx.QueryRow(ctx, `select fresh from leat_core.find_erasable(null, null, 'k.0', null, 0, 100000, 10)`).Scan(&erased))
	read := reads() - before
	require.NoError(t, tx.Rollback(ctx))
	require.EqualValues(t, 10, erased)
	require.Positive(t, read)
	require.Less(t, read, int64(2000))

	key = "copy"
	require.EqualValues(t, n, b.erase(commands.EraseRequest{RoutingKey: &key}).Messages)
	require.Empty(t, b.states("q")+b.states("copies"))
	b.verify()
}

// BenchmarkEraseBesideAPublisher reports the longest wait of a publisher to a versioned stream in which 10,000 sealed
// messages with dedup ids are being erased.
func BenchmarkEraseBesideAPublisher(b *testing.B) {
	broker := setup(b)
	broker.stream("s", commands.PolicyPatch{Versioned: new(true)})
	var longest time.Duration
	for round := 0; b.Loop(); round++ {
		b.StopTimer()
		messages := make([]commands.Message, 10_000)
		for n := range messages {
			messages[n] = commands.Message{RoutingKey: "erased", Payload: []byte("1"), DedupID: fmt.Sprint(round, "-", n)}
		}
		broker.publish("s", messages...)
		require.NoError(b, eventstore.New(broker.pool).SealAll(ctx, 0))
		b.StartTimer()
		done := make(chan error, 1)
		go func() {
			_, err := broker.Erase(ctx, commands.EraseRequest{RoutingKey: new("erased")})
			done <- err
		}()
		for tick := time.Tick(20 * time.Millisecond); len(done) == 0; <-tick {
			began := time.Now()
			broker.publish("s", message("other", "1"))
			longest = max(longest, time.Since(began))
		}
		require.NoError(b, <-done)
	}
	b.ReportMetric(float64(longest.Milliseconds()), "ms-longest-wait")
}
