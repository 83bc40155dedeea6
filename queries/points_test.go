package queries_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// stream creates a stream of n messages with a second between them. The last message has
// the given age. From offset 5 on, the messages are one batch of copies.
func (b bench) stream(name string, n int, age time.Duration) (id domain.ChannelID) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(b.t.Context(),
		`select (d.channel).id from leat_core.declare_channel($1, 'stream', 'stream', '{}', 'test') d`, name).Scan(&id))
	b.exec(`
		with ended as (
		    update leat.stream_heads set next_offset = $2 where channel_id = $1
		), written as (
		    insert into leat.events (kind, channel_id, stream_offset, payload, at)
		    select 'message.published', $1, g, '', clock_timestamp() - $3::interval - make_interval(secs => $2 - 1 - g)
		    from generate_series(0, 4) g
		)
		insert into leat.events (kind, channel_id, stream_offset, message_ids, origin_ids, at)
		select 'message.copied', $1, 5, array(select generate_series(1, $2 - 5)), array(select generate_series(1, $2 - 5)),
		    clock_timestamp() - $3::interval`, id, n, age)
	return id
}

func (b bench) exec(sql string, args ...any) {
	b.t.Helper()
	_, err := b.pool.Exec(b.t.Context(), sql, args...)
	require.NoError(b.t, err)
}

func TestPoints(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", 10, time.Hour)
	b.declare("q", commands.ChannelSpec{})
	points, err := b.Points(t.Context(), "s")
	require.NoError(t, err)
	require.Empty(t, points)

	b.exec(`select leat_core.declare_point('s', 'begin', null, 'earliest', 0, null, null, 'test')`)
	b.exec(`select leat_core.declare_point('s', 'group', 3, 'offset', 8, null, null, 'test')`)
	b.exec(`select leat_core.declare_point('s', 'end', null, 'latest', 0, null, null, 'test')`)
	b.exec(`update leat.point_cursors set next_offset = 10 where name = 'group' and partition = 0`)
	b.exec(`select leat_core.join_point('s', 'group', null, 'latest', 0, null, null, 'test', 'me', 'broker', '10 s')`)
	b.exec(`update leat.point_cursors set owner = row('gone', 'dead', 1), leased_until = now() - interval '1 s' where name = 'group' and partition = 1`)

	points, err = b.Points(t.Context(), "s")
	require.NoError(t, err)
	require.Len(t, points, 3)
	begin, end, group := points[0], points[1], points[2]
	require.Equal(t, "begin", begin.Name)
	require.Equal(t, "s", begin.Stream)
	require.Positive(t, begin.Next.Epoch)
	require.EqualValues(t, 0, begin.Next.Offset)
	require.EqualValues(t, 10, begin.Lag)
	require.InDelta(t, (time.Hour + 9*time.Second).Seconds(), begin.Age.Seconds(), 30)
	require.Len(t, begin.Partitions, 1)
	require.Empty(t, begin.Members)

	require.EqualValues(t, 10, end.Next.Offset)
	require.EqualValues(t, 0, end.Lag)
	require.Zero(t, end.Age)

	require.EqualValues(t, 8, group.Next.Offset, "the least")
	require.EqualValues(t, 2, group.Lag)
	require.InDelta(t, time.Hour.Seconds(), group.Age.Seconds(), 30, "of a message inside a batch")
	require.Equal(t, []eventstore.PointMember{{Name: "me", Broker: "broker", Client: "test"}}, group.Members, "who is gone is not there")
	require.Len(t, group.Partitions, 3)
	require.EqualValues(t, 10, group.Partitions[0].Next)
	require.Equal(t, "me", group.Partitions[2].Member)

	one, err := b.Point(t.Context(), "s", "end")
	require.NoError(t, err)
	require.Equal(t, end, one)

	_, err = b.Point(t.Context(), "s", "none")
	require.Equal(t, domain.PointNotFound, code(err))
	for _, stream := range []string{"none", "q", "\x00"} {
		_, err = b.Points(t.Context(), stream)
		require.Equal(t, domain.ChannelNotFound, code(err))
	}
}

// Messages that retention has deleted do not count as lag, because no consumer can read
// them.
func TestLagIsOfWhatIsKept(t *testing.T) {
	t.Parallel()
	b := setup(t)
	id := b.stream("s", 10, time.Hour)
	b.exec(`select leat_core.declare_point('s', 'p', null, 'earliest', 0, null, null, 'test')`)
	for first, age := range map[int64]time.Duration{4: time.Hour, 10: 0} {
		b.exec(`update leat.streams set first_offset = $1 where channel_id = $2`, first, id)
		p, err := b.Point(t.Context(), "s", "p")
		require.NoError(t, err)
		require.Equal(t, 10-first, p.Lag)
		require.Zero(t, p.Next.Offset)
		require.InDelta(t, age, p.Age, float64(time.Minute))
	}
}
