package queries_test

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// picture has the results of all queries at one moment.
type picture struct {
	Channels []queries.ChannelStatus
	Messages map[string][]queries.Message
	Dead     map[string][]queries.Message
	Circuits []queries.Circuit
	Single   map[string]any // a message, or the code of the error
	Filtered map[string][]queries.Message
	OfKey    []queries.Circuit
	Declared queries.Declared
}

// watched is the number of messages that the test also queries individually at each moment.
const watched = 12

func (b bench) picture(m *queries.Moment, watch []domain.MessageID) picture {
	b.t.Helper()
	ctx := b.t.Context()
	p := picture{Messages: map[string][]queries.Message{}, Dead: map[string][]queries.Message{}, Single: map[string]any{}, Filtered: map[string][]queries.Message{}}
	var err error
	if m == nil {
		var page queries.ChannelPage
		page, err = b.Channels(ctx, queries.ChannelsFilter{})
		p.Channels = page.Channels
	} else {
		p.Channels, err = b.ChannelsAsOf(ctx, *m)
	}
	require.NoError(b.t, err)
	for i := range p.Channels {
		p.Channels[i].OldestReadyAge, p.Channels[i].OldestInFlightAge = 0, 0
		p.Channels[i].Consumers = nil
		p.Channels[i].Full = nil // documented as absent in the past
		if name := p.Channels[i].Name; p.Channels[i].Kind == "queue" {
			p.Messages[name], _, err = b.Messages(ctx, name, queries.MessagesFilter{Limit: queries.MaxLimit, Payload: queries.WholePayload, AsOf: m})
			require.NoError(b.t, err)
			p.Dead[name], _, err = b.DeadLetters(ctx, name, queries.DeadLettersFilter{Limit: queries.MaxLimit, AsOf: m})
			require.NoError(b.t, err)
			for label, f := range map[string]queries.MessagesFilter{
				"key": {RoutingKey: new("k1")}, "no key": {RoutingKey: new("")}, "ready": {State: queries.Ready}, "delayed": {State: queries.Delayed},
				"reason": {State: queries.Dead, Reason: "circuit_open"}, "detail and key": {State: queries.Dead, Detail: new("no"), RoutingKey: new("k2")},
			} {
				f.AsOf, f.Limit = m, 3
				p.Filtered[name+" "+label], _, err = b.Messages(ctx, name, f)
				require.NoError(b.t, err)
			}
		}
	}
	p.Circuits, _, err = b.Circuits(ctx, queries.CircuitsFilter{AsOf: m})
	require.NoError(b.t, err)
	p.OfKey, _, err = b.Circuits(ctx, queries.CircuitsFilter{AsOf: m, RoutingKey: new("k2")})
	require.NoError(b.t, err)
	for _, list := range [][]queries.Circuit{p.Circuits, p.OfKey} {
		for i := range list {
			list[i].Dead = nil // documented as absent in the past
		}
	}
	if m == nil {
		p.Declared, err = b.Declared(ctx)
	} else {
		p.Declared, err = b.DeclaredAsOf(ctx, *m)
	}
	require.NoError(b.t, err)
	for _, id := range watch {
		var message queries.Message
		if m == nil {
			message, err = b.Message(ctx, id)
		} else {
			message, err = b.MessageAsOf(ctx, id, *m)
		}
		p.Single[id.String()] = message
		if err != nil {
			p.Single[id.String()] = code(err)
		}
	}
	return p
}

// G1: after any commands, a query of the past gives the same result as the same query gave
// at that time. This holds by position and by time, and also for names that another channel
// has now.
func TestG1AsOfIsWhatWasThen_Long(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.NewYoung(t))
	random := rand.New(rand.NewPCG(5, 17))
	policy := commands.PolicyPatch{MaxDeliveries: new(2), Retry: commands.RetryPatch{BaseDelay: new(time.Hour), MaxDelay: new(time.Hour)}}
	queues := []string{"s", "f"}
	declare := func(name string) {
		b.declare(name, commands.ChannelSpec{Mode: map[string]string{"s": spec.Standard, "f": spec.FIFO}[name], Policy: policy})
	}
	declare("s")
	declare("f")
	dbtest.Partitions(t, b.pool, 256)
	var (
		watch    []domain.MessageID
		moments  []queries.Moment
		pictures []picture
	)
	look := func() {
		var m queries.Moment
		require.NoError(t, b.pool.QueryRow(t.Context(), `select leat_core.settled_position(), clock_timestamp()`).Scan(&m.Position, &m.At))
		moments = append(moments, m)
		pictures = append(pictures, b.picture(nil, watch))
	}
	for step := range 60 {
		queue := queues[random.IntN(2)]
		receipts := func() []string {
			deliveries, err := b.broker.Poll(t.Context(), commands.PollRequest{Queue: queue, Consumer: "worker", Max: 1 + random.IntN(4)})
			require.NoError(t, err)
			list := []string{}
			for _, d := range deliveries {
				list = append(list, d.Receipt.String())
			}
			return list
		}
		switch random.IntN(10) {
		case 0, 1, 2:
			messages := numbered(1 + random.IntN(5))
			for i := range messages {
				messages[i].RoutingKey = []string{"", "k1", "k2"}[random.IntN(3)]
			}
			if published := b.publish(queue, messages...); len(watch) < watched {
				watch = append(watch, published[0])
			}
		case 3, 4, 5:
			if list := receipts(); len(list) == 0 {
				continue
			} else if action := []string{"deadLetter", "retry", "discard"}[random.IntN(3)]; action == "discard" {
				b.ack(queue, list)
			} else {
				b.nack(queue, list, action, "no")
			}
		case 6:
			receipts()
		case 7:
			_, err := b.pool.Exec(t.Context(), `select leat.recover_all($1),
				(select leat.recover('f', array[min(message_id)]) from leat.dead_letters where queue = 'f' having count(*) > 0)`, queue)
			require.NoError(t, err)
		case 8:
			_, err := b.pool.Exec(t.Context(), `select leat.close_circuit('f', 'k1', true), leat_core.take_snapshot(leat_core.settled_position() - 1), leat_core.index_keys(0)`)
			require.NoError(t, err)
		default:
			if step%3 == 0 {
				require.NoError(t, b.broker.DeleteChannel(t.Context(), "test", queue, true))
				look()
				declare(queue)
			} else {
				_, err := b.broker.AlterChannel(t.Context(), "test", queue, commands.PolicyPatch{MaxDeliveries: new(2 + step)})
				require.NoError(t, err)
			}
		}
		if step%4 == 0 {
			look()
		}
	}
	for i, want := range pictures {
		byPosition, err := b.MomentAt(t.Context(), moments[i].Position)
		require.NoError(t, err)
		byTime, err := b.MomentOf(t.Context(), moments[i].At)
		require.NoError(t, err)
		require.Equal(t, moments[i].Position, byTime.Position)
		for _, m := range []queries.Moment{byPosition, byTime} {
			known := make([]domain.MessageID, 0, watched)
			for _, id := range watch {
				if _, ok := want.Single[id.String()]; ok {
					known = append(known, id)
				}
			}
			wanted, err := json.MarshalIndent(want, "", " ")
			require.NoError(t, err)
			got, err := json.MarshalIndent(b.picture(&m, known), "", " ")
			require.NoError(t, err)
			require.Equal(t, string(wanted), string(got), "as of %d of %d", m.Position, i)
		}
	}
}

// A query returns an error with the reason if the past is not known.
func TestAsOfAtTheEdges(t *testing.T) {
	t.Parallel()
	b := setup(t)
	ctx := t.Context()
	before := time.Now()
	b.declare("q", commands.ChannelSpec{})
	b.declare("s", commands.ChannelSpec{Kind: "stream"})
	published := b.publish("q", commands.Message{Payload: []byte("1"), Delay: 50 * time.Millisecond}, commands.Message{Payload: []byte("2"), TTL: time.Hour})
	id := domain.Position(published[1])

	_, err := b.MomentAt(ctx, id+1)
	require.Equal(t, domain.PositionAhead, code(err))
	_, err = b.MomentOf(ctx, time.Now().Add(time.Minute))
	require.Equal(t, domain.PositionAhead, code(err))
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select leat.publish('q', '3')`)
	require.NoError(t, err)
	b.publish("q", numbered(1)...)
	_, err = b.MomentAt(ctx, id+2)
	require.Equal(t, domain.Busy, code(err), "not settled")
	require.NoError(t, open.Rollback(ctx))
	_, err = b.MomentAt(ctx, id+2)
	require.NoError(t, err)

	first, err := b.MomentOf(ctx, before.Add(-time.Hour))
	require.NoError(t, err)
	require.Zero(t, first.Position)
	channels, err := b.ChannelsAsOf(ctx, first)
	require.NoError(t, err)
	require.Empty(t, channels)
	_, _, err = b.Messages(ctx, "q", queries.MessagesFilter{AsOf: &first})
	require.Equal(t, domain.ChannelNotFound, code(err))
	_, _, err = b.Circuits(ctx, queries.CircuitsFilter{Channel: "q", AsOf: &first})
	require.Equal(t, domain.ChannelNotFound, code(err))
	_, err = b.MessageAsOf(ctx, published[0], first)
	require.Equal(t, domain.MessageNotFound, code(err))

	then, err := b.MomentAt(ctx, id)
	require.NoError(t, err)
	_, err = b.ChannelAsOf(ctx, "s", then)
	require.Equal(t, domain.InvalidField, code(err))
	_, _, err = b.Messages(ctx, "s", queries.MessagesFilter{AsOf: &then})
	require.Equal(t, domain.ChannelNotFound, code(err))

	// The message was delayed at this position. It is ready later, although no event was
	// appended.
	states := func(m queries.Moment) (list []queries.State) {
		page, _, err := b.Messages(ctx, "q", queries.MessagesFilter{AsOf: &m, Limit: 2})
		require.NoError(t, err)
		for _, message := range page {
			list = append(list, message.State)
		}
		return list
	}
	require.Equal(t, []queries.State{queries.Delayed, queries.Ready}, states(then))
	require.Equal(t, []queries.State{queries.Ready, queries.Ready}, states(queries.Moment{Position: id, At: then.At.Add(time.Minute)}))
	one, err := b.MessageAsOf(ctx, published[0], then)
	require.NoError(t, err)
	require.Equal(t, queries.Delayed, one.State)
}

// The pages of a queue's past contain all its messages, before and after the log has got its snapshots.
func TestAsOfInPages(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.NewYoung(t))
	ctx := t.Context()
	b.declare("q", commands.ChannelSpec{})
	for range 4 {
		messages := numbered(900)
		messages[800].RoutingKey = "rare"
		b.publish("q", messages...)
	}
	b.nack("q", b.poll("q", 3), "deadLetter", "no")
	b.ack("q", b.poll("q", 900))
	b.poll("q", 2)
	b.publish("q", numbered(5)...)
	pages := func(m *queries.Moment) (all [][]domain.MessageID) {
		for _, f := range []queries.MessagesFilter{{Limit: 700}, {Limit: 2, State: queries.Dead}, {Limit: 1, RoutingKey: new("rare")}} {
			f.AsOf = m
			for more := true; more; more = f.Cursor != "" {
				page, next, err := b.Messages(ctx, "q", f)
				require.NoError(t, err)
				all, f.Cursor = append(all, ids(page)), next
			}
		}
		return all
	}
	want := pages(nil)
	held := b.picture(nil, nil).Channels
	settled, err := eventstore.New(b.pool).SettledPosition(ctx)
	require.NoError(t, err)
	b.ack("q", b.poll("q", 5))
	m, err := b.MomentAt(ctx, settled)
	require.NoError(t, err)
	require.Equal(t, want, pages(&m))

	backfills := func(sql string) []queries.Backfill {
		_, err := b.pool.Exec(ctx, sql)
		require.NoError(t, err)
		status, err := b.Status(ctx)
		require.NoError(t, err)
		return slices.DeleteFunc(status.Backfills, func(b queries.Backfill) bool { return b.Name != "view snapshots" })
	}
	require.Equal(t, []queries.Backfill{{Name: "view snapshots", Progress: queries.Progress{Done: 3601, Total: 500000}}},
		backfills(`select leat_core.take_snapshot(3601), setval('leat.position_seq', 500000)`))
	require.Empty(t, backfills(`select leat_core.take_snapshot() from generate_series(1, 2)`))
	require.Equal(t, want, pages(&m))
	require.Equal(t, held, b.picture(&m, nil).Channels)
}

// After retention drops old partitions, as-of queries work from the new start of the log. If there were no snapshots at
// the time of the drop, they work only from the checkpoint, or for a newer channel from its declaration. For earlier
// times, they return events_gone.
func TestAsOfWhereTheLogIsGone_Long(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	ctx := t.Context()
	exec := func(sql string) {
		_, err := b.pool.Exec(ctx, sql)
		require.NoError(t, err)
	}
	dbtest.Partitions(t, b.pool, 1024)
	b.declare("q", commands.ChannelSpec{})
	b.declare("gone", commands.ChannelSpec{})
	b.publish("q", numbered(1)...)
	b.ack("q", b.poll("q", 1))
	require.NoError(t, b.broker.DeleteChannel(ctx, "test", "gone", false))
	exec(`insert into leat.events (kind, channel_id, payload) select 'message.published', 1000, 'x' from generate_series(1, 2048)`)
	exec(`select leat_core.make_partitions(1024), leat_core.close_partitions()`)
	b.declare("young", commands.ChannelSpec{})
	then := domain.Position(b.publish("young", numbered(1)...)[0])
	b.publish("young", numbered(1)...)
	exec(`select leat_core.checkpoint(0)`)
	last := domain.Position(b.publish("q", numbered(1)...)[0])
	begin, err := (&eventstore.Retention{Store: eventstore.New(b.pool), Age: time.Nanosecond}).Drop(ctx)
	require.NoError(t, err)
	require.Greater(t, begin, domain.Position(1024))

	_, err = b.MomentAt(ctx, 1000)
	require.Equal(t, domain.EventsGone, code(err))
	_, err = b.MomentOf(ctx, time.Now().Add(-time.Hour))
	require.Equal(t, domain.EventsGone, code(err))
	_, _, err = b.Circuits(ctx, queries.CircuitsFilter{AsOf: &queries.Moment{}})
	require.Equal(t, domain.EventsGone, code(err), "a moment that was found before the drop")

	early, err := b.MomentAt(ctx, then)
	require.NoError(t, err)
	_, err = b.ChannelsAsOf(ctx, early)
	require.NoError(t, err)
	exec(`select leat_core.drop_snapshots(0)`)
	_, err = b.ChannelAsOf(ctx, "q", early)
	require.Equal(t, domain.EventsGone, code(err))
	_, _, err = b.Messages(ctx, "q", queries.MessagesFilter{AsOf: &early})
	require.Equal(t, domain.EventsGone, code(err))
	_, err = b.ChannelsAsOf(ctx, early)
	require.Equal(t, domain.EventsGone, code(err))
	young, err := b.ChannelAsOf(ctx, "young", early)
	require.NoError(t, err)
	require.EqualValues(t, 1, young.Ready)

	late, err := b.MomentAt(ctx, last)
	require.NoError(t, err)
	channels, err := b.ChannelsAsOf(ctx, late)
	require.NoError(t, err)
	require.Len(t, channels, 2)
	require.EqualValues(t, 1, channels[0].Ready)
	_, err = b.ChannelAsOf(ctx, "gone", late)
	require.Equal(t, domain.ChannelNotFound, code(err))

	// The event with the original settings has left the log, and the channel has other
	// settings now.
	_, err = b.broker.AlterChannel(ctx, "test", "q", commands.PolicyPatch{Lease: new(time.Minute)})
	require.NoError(t, err)
	var altered domain.Position
	require.NoError(t, b.pool.QueryRow(ctx, `select max(position) from leat.events where kind = 'channel.altered'`).Scan(&altered))
	_, err = b.ChannelsAsOf(ctx, late)
	require.Equal(t, domain.EventsGone, code(err))
	_, err = b.ChannelAsOf(ctx, "q", late)
	var refused *domain.Error
	require.ErrorAs(t, err, &refused)
	require.Equal(t, []any{domain.EventsGone, altered}, []any{refused.Code, refused.First})
	_, _, err = b.Messages(ctx, "q", queries.MessagesFilter{AsOf: &late})
	require.NoError(t, err)
	_, err = b.ChannelAsOf(ctx, "young", late)
	require.NoError(t, err)
	now, err := b.MomentAt(ctx, altered)
	require.NoError(t, err)
	changed, err := b.ChannelAsOf(ctx, "q", now)
	require.NoError(t, err)
	require.Equal(t, time.Minute, changed.Lease)

	// Simulate retention dropping the queried moment just after the query has checked that the log still has it.
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `lock table leat.snapshot_chunks; update leat.log_begin set first_position = (select last_value + 2 from leat.position_seq)`)
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() {
		_, err := b.ChannelAsOf(ctx, "q", now)
		done <- err
	}()
	require.Eventually(t, func() (waits bool) {
		err := tx.QueryRow(ctx, `select exists (select from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid)))`).Scan(&waits)
		return err == nil && waits
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, tx.Commit(ctx))
	require.Equal(t, domain.EventsGone, code(<-done))
}
