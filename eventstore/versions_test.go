package eventstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Per-key stream versions survive when retention drops the key's messages, including versions assigned after the
// publish.
func TestVersionsOutliveRetention_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{"retention_messages": 1}', 'test')`)
	c.exec(`select leat_core.declare_channel('kept', 'stream', 'stream', '{}', 'test')`)
	c.exec(`select leat.publish('s', '1', 'a')`)
	c.exec(`select leat_core.alter_channel('s', '{"versioned": true}', 'test')`)
	c.exec(`select leat.append_message('s', 'a', '2', 1)`)
	for round := range 3 {
		if round == 2 {
			c.exec(`select leat.publish('kept', '1', 'a')`)
			c.exec(`select leat_core.alter_channel('kept', '{"versioned": true}', 'test')`)
		}
		c.fill()
		c.exec(`select leat.append_message('s', 'b', '1', $1)`, round)
		c.exec(`select leat_core.trim_streams(100)`)
		c.seal()
		c.drop()
		c.exec(`delete from leat.stream_keys`)
		c.exec(`select leat_core.rebuild_keys()`)
	}
	var got []int
	require.NoError(t, c.pool.QueryRow(t.Context(), `select array[
		(select count(*) from leat.events where routing_key = 'a'),
		leat.key_version('s', 'a'), leat.key_version('s', 'b'), (select version from leat.read_key('kept', 'a'))]`).Scan(&got))
	require.Equal(t, []int{1, 2, 3, 1}, got)
}

func TestReadsBySQLAreRecorded(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{"versioned": true, "audited": true, "delete_after": "1h"}', 'test');
		select leat.publish('s', '1');
		insert into leat.points (channel_id, name, partitions, created_at, generation) select id, 'p', 1, now(), 1 from leat.channels;
		insert into leat.point_cursors select id, 'p', 0, 0, now() from leat.channels`)
	for i, read := range []string{`select leat.read_key('s', '')`, `select leat.read_point('s', 'p')`} {
		c.exec(`delete from leat.queue_uses`)
		c.exec(read)
		var got []int
		require.NoError(t, c.pool.QueryRow(t.Context(), `select array[
			(select count(*) from leat.queue_uses), (select count(*) from leat.events where kind = 'access.read')]`).Scan(&got))
		require.Equal(t, []int{1, i + 1}, got, read)
	}
}
