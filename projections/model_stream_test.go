package projections_test

import (
	"context"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore"
	"leat/replication"
)

// modelPartition is the size of the log's partitions.
const modelPartition = 65536

// modelStream is the model of the stream t, which gets messages from the exchange x and the
// FIFO queue f. It has all messages, and the first offset that the stream still keeps.
type modelStream struct {
	origins []int64
	keys    []string
	first   int
}

// declareStream creates an empty stream.
func (m *model) declareStream(t *rapid.T) {
	m.stream = modelStream{}
	m.exec(t, `select leat_core.declare_channel('t', 'stream', 'stream', '{}', 'test')`)
	m.exec(t, `select leat.declare_link('x', 't')`)
}

func (s *modelStream) enter(origin int64, key string) {
	s.origins, s.keys = append(s.origins, origin), append(s.keys, key)
}

// trim limits the number of messages that the stream retains.
func (m *model) trim(t *rapid.T) {
	kept := rapid.IntRange(1, 10).Draw(t, "kept")
	m.exec(t, `select leat_core.alter_channel('t', jsonb_build_object('retention_messages', $1::bigint), 'test')`, kept)
	m.exec(t, `select leat_core.trim_streams(1000)`)
	m.exec(t, `select leat_core.alter_channel('t', '{"retention_messages": 0}', 'test')`)
	m.stream.first = max(m.stream.first, len(m.stream.origins)-kept)
}

// redrive sends dead letters of the queue s or d to the stream.
func (m *model) redrive(t *rapid.T) {
	queue := rapid.SampledFrom([]string{"s", "d"}).Draw(t, "queue")
	chosen, ids := m.dead(t, queue)
	if len(ids) == 0 {
		return
	}
	m.exec(t, `select leat.recover($1, $2, target => 't')`, queue, ids)
	for _, message := range chosen {
		m.stream.enter(message.origin, message.key)
		delete(m.messages, message.id)
	}
}

// republish publishes the messages of the exchange x again, into the stream. It uses its own step size, and another
// broker may continue the republish.
func (m *model) republish(t *rapid.T) {
	ctx := context.Background()
	size := rapid.IntRange(1, 20).Draw(t, "size")
	var id int64
	err := m.pool.QueryRow(ctx, `select r.id from leat_core.begin_republish(leat_core.plan_republish('x', 't', null, null, null, null, null, null, 'a', 0, 'test'), 'test') r`).Scan(&id)
	require.NoError(t, err)
	for finished := false; !finished; {
		if rapid.Bool().Draw(t, "resume") {
			m.exec(t, `select leat_core.begin_republish(r, 'test') from leat.republishes r where r.id = $1`, id)
		}
		err := m.pool.QueryRow(ctx, `select (r.r).finished from leat.republishes o cross join lateral leat_core.republish(o, 'test', $2, 0) r where o.id = $1`, id, size).Scan(&finished)
		require.NoError(t, err)
	}
	var begin int64 // where the log begins
	require.NoError(t, m.pool.QueryRow(ctx, `select coalesce((select b.first_position from leat.log_begin b), 1)`).Scan(&begin))
	for _, one := range m.through {
		if one.key == "a" && one.id >= begin {
			m.stream.enter(one.id, one.key)
		}
	}
}

// point creates, commits, resets, pauses or deletes a replication point.
func (m *model) point(t *rapid.T) {
	name := rapid.SampledFrom([]string{"p", "g"}).Draw(t, "point")
	partitions := map[string]int{"p": 1, "g": 3}[name]
	m.exec(t, `select leat_core.declare_point('t', $1, $2, 'earliest', null, null, null, 'test')`, name, partitions)
	points := replication.NewPoints(replication.PointsConfig{Pool: m.pool})
	switch rapid.SampledFrom([]string{"commit", "commit", "reset", "pause", "delete"}).Draw(t, "what") {
	case "commit":
		m.exec(t, `select leat_core.commit_points(array[p.channel_id], array[p.name], array[p.partition], array[(select e.next_offset - 1 from leat.stream_ends e where e.channel_id = p.channel_id)],
				'{null}', '{null}', '{test}')
			from leat.point_cursors p
			where p.name = $1 and p.partition = $2`, name, rapid.IntRange(0, partitions-1).Draw(t, "partition"))
	case "reset":
		m.exec(t, `select leat_core.reset_point('t', $1, 'latest', null, null, null, 'test')`, name)
	case "pause":
		reason := rapid.SampledFrom([]string{"", "repair"}).Draw(t, "reason")
		require.NoError(t, points.Pause(context.Background(), "test", "t", name, reason))
	default:
		require.NoError(t, points.Delete(context.Background(), "test", "t", name))
	}
}

// drop compacts the whole log.
func (m *model) drop(t *rapid.T) {
	m.exec(t, `select setval('leat.position_seq', last_value + $1) from leat.position_seq`, modelPartition)
	m.exec(t, `select leat_core.make_partitions($1), leat_core.close_partitions()`, modelPartition)
	retention := &eventstore.Retention{Store: eventstore.New(m.pool), Age: 1}
	if m.sealed {
		m.exec(t, `select leat_core.append('access.denied', null, 'test')`) // any later event lets the hash chain be sealed to the end of the partition
		require.NoError(t, retention.Store.SealAll(context.Background(), 0))
	}
	contents, histories := m.needed(t)
	to, err := retention.Drop(context.Background())
	require.NoError(t, err)
	require.Positive(t, to)
	keptContents, keptHistories := m.needed(t)
	require.Equal(t, contents, keptContents)
	require.Equal(t, histories, keptHistories)
	if m.sealed {
		requireIntactChain(t, m.pool)
	}
	m.check(t)
	differences, err := m.views.Verify(context.Background(), false, 5)
	require.NoError(t, err)
	require.Empty(t, differences, "the whole log and the views")
}

// spoil damages the tables as a user may do by mistake. A rebuild repairs them.
func (m *model) spoil(t *rapid.T) {
	m.exec(t, rapid.SampledFrom([]string{
		`select`,
		`update leat.stream_heads set bytes = bytes + 1`,
		`update leat.streams set first_offset = first_offset + 1`,
		`delete from leat.stream_heads`,
		`delete from leat.points`,
		`update leat.republishes set messages = messages + 1`,
		`delete from leat.republishes`,
		`update leat.point_cursors set next_offset = next_offset + 7`,
	}).Draw(t, "mistake"))
}

// checkStream checks G7 in the log: the offsets are in order and have no gaps. It also
// compares the log, the tables and the model.
func (m *model) checkStream(t *rapid.T) {
	ctx := context.Background()
	var differences []string
	require.NoError(t, m.pool.QueryRow(ctx, `select array_agg(v::text) from leat_core.verify_streams() v`).Scan(&differences))
	require.Empty(t, differences, "the log and the streams")
	var (
		offsets, origins []int64
		keys             []string
		first, next      int
	)
	require.NoError(t, m.pool.QueryRow(ctx, `
		select coalesce(array_agg(m.stream_offset) filter (where m.message_id > 0), '{}'),
			coalesce(array_agg(m.origin_id) filter (where m.message_id > 0), '{}'),
			coalesce(array_agg(m.routing_key) filter (where m.message_id > 0), '{}'), s.first_offset, (select e.next_offset from leat.stream_ends e where e.channel_id = c.id)
		from leat.channels c
		join leat.streams s on s.channel_id = c.id
		left join lateral leat_core.stream_messages(c.id, s.first_offset, 1000000) m on true
		where c.name = 't' and c.deleted_at is null
		group by c.id, s.first_offset`).Scan(&offsets, &origins, &keys, &first, &next))
	require.Equal(t, m.stream.first, first)
	require.Equal(t, len(m.stream.origins), next)
	require.Len(t, offsets, next-first)
	for i, offset := range offsets {
		require.EqualValues(t, first+i, offset)
	}
	require.Equal(t, append([]int64{}, m.stream.origins[first:]...), origins)
	require.Equal(t, append([]string{}, m.stream.keys[first:]...), keys)
}
