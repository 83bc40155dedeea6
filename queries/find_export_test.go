package queries_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// export returns the messages of all pages of a search.
func (b bench) export(f queries.FindFilter, limit int) (all []queries.Message) {
	b.t.Helper()
	f.From, f.Full, f.AcrossGaps, f.Limit = 1, true, true, limit
	for {
		page := b.find(f)
		all = append(all, page.Messages...)
		if page.Complete {
			return all
		}
		f.To, f.BeforeID = page.Searched-1, page.BeforeID
	}
}

// fanOut declares the exchange shop, which copies each message to some queues.
func (b bench) fanOut(queues ...string) {
	b.t.Helper()
	b.exec(`select leat_core.declare_channel('shop', 'exchange', 'fanout', '{}', 'test')`)
	for _, name := range queues {
		b.declare(name, commands.ChannelSpec{})
		b.exec(fmt.Sprintf(`select leat.declare_link('shop', '%s')`, name))
	}
}

func (b bench) channelID(name string) []domain.ChannelID {
	b.t.Helper()
	var id domain.ChannelID
	require.NoError(b.t, b.pool.QueryRow(b.t.Context(), `select (leat_core.live_channel($1)).id`, name).Scan(&id))
	return []domain.ChannelID{id}
}

func (b bench) skipPositions(n int) {
	b.t.Helper()
	b.exec(fmt.Sprintf(`select setval('leat.position_seq', nextval('leat.position_seq') + %d)`, n))
}

// Large pages list and sweep the log. Pages of three messages use the key index, and trace each message alone.
func TestExportEqualsSmallPages(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	b.fanOut("billing", "shipping")
	orders := numbered(24)
	orders[1].Payload = bytes.Repeat([]byte("1"), 5000) // too large for a sweep
	orders[2].Payload, orders[2].ContentType = []byte{}, "text/plain"
	orders[3].Headers = []byte(`{"type":"late"}`)
	b.publish("shop", orders...)
	b.ack("billing", b.poll("billing", 5))
	b.nack("billing", b.poll("billing", 2), "deadLetter", "")
	b.skipPositions(2000) // beyond the sweep
	for i := range 18 {
		b.publish("billing", commands.Message{Payload: []byte("1"), Delay: time.Duration(i%3) * time.Hour, TTL: time.Duration(10+i) * time.Hour})
	}
	b.ack("billing", b.poll("billing", 20))
	b.skipPositions(20_000) // beyond the nearby events
	b.ack("shipping", b.poll("shipping", 20))
	for _, f := range []queries.FindFilter{
		{All: true}, {All: true, Channels: b.channelID("billing")}, {Ended: queries.Acked}, {Ended: queries.Acked, Channels: b.channelID("shipping")},
	} {
		singly := b.export(f, 3)
		require.GreaterOrEqual(t, len(singly), 20)
		require.Equal(t, singly, b.export(f, queries.MaxLimit))
	}
}

// A page may end within a batch of copies, and the next one goes on there.
func TestExportOfLargeBatches(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.fanOut("billing")
	b.publish("shop", numbered(400)...)
	b.publish("shop", numbered(400)...)
	b.ack("billing", b.poll("billing", 800))
	for _, f := range []queries.FindFilter{{All: true, Channels: b.channelID("billing")}, {Ended: queries.Acked}} {
		whole := b.export(f, queries.MaxLimit)
		require.Len(t, whole, 800)
		require.Equal(t, whole, b.export(f, 300))
	}
}

func TestExportLeavesOutCopiesWhoseOriginIsLost(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	b.fanOut("billing")
	b.closePartitions()
	lost := b.publish("shop", numbered(1)...)[0]
	var partition string
	require.NoError(t, b.pool.QueryRow(t.Context(), `select tableoid::regclass::text from leat.events where position = $1`, lost).Scan(&partition))
	b.closePartitions()
	b.publish("shop", numbered(16)...)
	f := queries.FindFilter{All: true, Channels: b.channelID("billing")}
	b.exec(fmt.Sprintf(`
		with copy as (select nextval('leat.position_seq') as id)
		insert into leat.events (kind, channel_id, message_ids, origin_ids) select 'message.copied', %d, array[id], array[%d] from copy`, f.Channels[0], lost))
	b.exec(`drop table ` + partition)
	singly := b.export(f, 3)
	require.Len(t, singly, 16)
	require.Equal(t, singly, b.export(f, queries.MaxLimit))
}

// An export reads a range of the log a few times, and makes no lookup for each message. A search for a few rows pays little for that.
func TestExportBehindAnExchange_Cost(t *testing.T) { // not parallel: it counts what the database reads
	m := setupOn(t, dbtest.New(t)).newMeter()
	b := setupOn(t, m.pool)
	b.fanOut("billing", "shipping", "mail")
	b.exec(`do $$ begin for i in 1..1000 loop
		perform leat.publish('shop', '{}');
		perform leat.ack(q, array(select receipt from leat.poll(q, 1))) from unnest('{billing,shipping,mail}'::text[]) q;
		commit;
	end loop; end $$`)
	b.exec(`vacuum analyze leat.events`)
	logBlocks := number(t, m.pool, `select pg_total_relation_size(tableoid) / 8192 from leat.events limit 1`)
	for _, c := range []struct {
		filter       queries.FindFilter
		rows, passes int
	}{
		{queries.FindFilter{All: true, Channels: b.channelID("billing")}, 1000, 4},
		{queries.FindFilter{Ended: queries.Acked, Channels: b.channelID("billing")}, 1000, 4},
		{queries.FindFilter{All: true}, 4000, 4},
		{queries.FindFilter{Ended: queries.Dead}, 0, 2}, // one for the size of a step, and one for its events
	} {
		statements, blocks := m.measure(t, func() { require.Len(t, b.export(c.filter, queries.MaxLimit), c.rows) })
		t.Logf("%d rows: %d statements, %d blocks; the log has %d", c.rows, statements, blocks, logBlocks)
		require.Less(t, blocks, int64(c.passes)*logBlocks)
	}
}

// The search for a message that has not ended passes all later events of its queue. A few such messages share one pass.
func TestExportOfUnfinishedMessages_Cost(t *testing.T) {
	m := setupOn(t, dbtest.New(t)).newMeter()
	b := setupOn(t, m.pool)
	b.declare("q", commands.ChannelSpec{})
	b.exec(`do $$ declare receipts text[]; begin for i in 1..900 loop
		perform leat.publish('q', '{}');
		receipts := array(select receipt from leat.poll('q', 1, interval '1 hour'));
		perform leat.ack('q', receipts) where i > 12;
		commit;
	end loop; end $$`)
	b.exec(`vacuum analyze leat.events`)
	logBlocks := number(t, m.pool, `select pg_total_relation_size(tableoid) / 8192 from leat.events limit 1`)
	_, blocks := m.measure(t, func() { require.Len(t, b.export(queries.FindFilter{All: true}, queries.MaxLimit), 900) })
	t.Logf("%d blocks; the log has %d", blocks, logBlocks)
	require.Less(t, blocks, 8*logBlocks, "a search for each would pass the log 12 times")
}

// The event of a large batch of copies lies too far after their IDs for a sweep. It is searched for once, and not for each copy.
func TestPageOfCopiesFromALargeBatch_Cost(t *testing.T) {
	m := setup(t).newMeter()
	b := setupOn(t, m.pool)
	b.fanOut("billing", "shipping", "mail")
	b.publish("shop", numbered(1000)...)
	first := domain.MessageID(number(t, m.pool, `select min(message_ids[1]) from leat.events where kind = 'message.copied'`))
	var copies []domain.MessageID
	for id := range domain.MessageID(900) {
		copies = append(copies, first+id)
	}
	few, _ := m.measure(t, func() { b.loadPage(copies[:100], 1<<24) })
	many, _ := m.measure(t, func() { b.loadPage(copies, 1<<24) })
	require.Equal(t, few, many)
	b.requireSameReplay(b.loadPage(copies, 1<<24), slices.Concat(copies[:5], copies[895:]))
}

// A search without a start covers all history, but a recent hit costs the same however long that is.
func TestRecentHit_Cost(t *testing.T) {
	m := setupOn(t, dbtest.New(t)).newMeter()
	b := setupOn(t, m.pool)
	b.declare("q", commands.ChannelSpec{})
	var costs []int64
	for _, older := range []int{3000, 27_000} {
		b.exec(fmt.Sprintf(`select leat.publish_batch('q', array_fill('{"n":2}'::bytea, array[3000])) from generate_series(1, %d)`, older/3000))
		hit := b.publish("q", commands.Message{Payload: []byte(`{"n":1}`)})
		b.exec(`vacuum analyze leat.events`)
		f := payload("n", "1")
		f.Limit = 1
		_, blocks := m.measure(t, func() { require.Equal(t, hit, ids(b.find(f).Messages)) })
		costs = append(costs, blocks)
	}
	t.Logf("blocks: %v", costs)
	require.Less(t, costs[1], costs[0]*3/2)
}
