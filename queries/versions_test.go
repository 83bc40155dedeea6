package queries_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// leat_core.key_page reads recent messages in one way, and those in closed partitions in another. After a random history,
// closing the partitions changes none of the pages.
func TestPagesOfAKeyStayTheSameWhenPartitionsClose_Long(t *testing.T) {
	t.Parallel()
	const keys = 10
	b := setupOn(t, dbtest.NewYoung(t))
	versioned := commands.ChannelSpec{Kind: spec.Stream}
	versioned.Policy.Versioned = new(true)
	b.declare("s", versioned)
	b.declare("in", commands.ChannelSpec{Kind: spec.Exchange, Type: spec.Fanout})
	b.sql(`select leat.declare_link('in', 's')`)
	random := dbtest.Random(t)
	erase := func(r commands.EraseRequest) {
		_, err := b.broker.Erase(t.Context(), r)
		require.NoError(t, err)
	}
	for step := range 150 {
		key := strconv.Itoa(random.IntN(keys))
		m := commands.Message{RoutingKey: key, Payload: fmt.Appendf(nil, `"%s"`, strings.Repeat("x", 198+200*random.IntN(3)))}
		if random.IntN(2) == 0 {
			m.Headers, m.ContentType = []byte(`{"a":1}`), "text/plain"
		}
		switch {
		case step == 80: // retention trims the oldest messages
			var patch commands.PolicyPatch
			patch.Retention.Messages = new(int64(50))
			_, err := b.broker.AlterChannel(t.Context(), "test", "s", patch)
			require.NoError(t, err)
			b.sql(`select leat_core.trim_streams(100)`)
		case step%50 == 20:
			erase(commands.EraseRequest{RoutingKey: &key})
		case step%50 == 40: // a restore has undone two versions
			b.sql(`insert into leat.spent_versions select s.highest, s.highest + 2, c.id, leat_core.key_pseudonym(c.id, $1)
				from leat.channels c, leat_core.key_state(c.id, $1) s where c.name = 's'`, key)
		case step%25 == 10:
			erase(commands.EraseRequest{IDs: []domain.MessageID{b.publish("s", m, m)[random.IntN(2)]}})
		case random.IntN(8) == 0:
			b.publish("in", m)
		default:
			b.publish("s", m)
		}
	}

	// Headers are far smaller than the steps between payload sizes, so a few bytes of their encoding cannot move a page's end.
	pages := func() []string {
		rows, _ := b.pool.Query(t.Context(), `
			select format('key %s from %s, %s entries, %s bytes, snapshot %s: %s', key, start, entries, bytes, taken, p)
			from generate_series(0, $1::integer) key, unnest('{0,3,9}'::bigint[]) start, unnest('{1,4,1000}'::integer[]) entries,
				unnest('{1,790,1000000}'::bigint[]) bytes, unnest('{null,0,2}'::bigint[]) taken,
				leat_core.key_page('s', key::text, start, false, entries, bytes, taken, null) p`, keys)
		all, err := pgx.CollectRows(rows, pgx.RowTo[string])
		require.NoError(t, err)
		var wrongHeads int
		require.NoError(t, b.pool.QueryRow(t.Context(), `
			select count(*) from generate_series(0, $1::integer) key, unnest('{1,790,1000000}'::bigint[]) bytes,
				leat_core.key_page('s', key::text, 0, false, 1000, bytes, null, null) p, leat.channels c
			where c.name = 's' and p.head <> coalesce((select h.version from leat_core.key_head(c.id, key::text) h), 0)`, keys).Scan(&wrongHeads))
		require.Zero(t, wrongHeads, "a page that its size has ended still reports the key's version")
		return all
	}
	recent := pages()
	dbtest.Age(t, b.pool, 3)
	var closed bool
	require.NoError(t, b.pool.QueryRow(t.Context(), `select leat_core.active_from() > $1`, dbtest.AgedPartition).Scan(&closed))
	require.True(t, closed)
	require.Equal(t, recent, pages())
}
