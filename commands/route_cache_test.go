package commands_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/commands/internal/routing"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// The brokers do not notify each other, so only the version check can tell that a cached route is stale.
func TestLinkRoutesTheNextPublishAtEveryBroker(t *testing.T) {
	t.Parallel()
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	b.exchange("front", spec.Fanout)
	b.exchange("back", spec.Topic)
	b.exchange("unrelated", spec.Fanout)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.link("front", "back", spec.Match{})
	routedTo := func() []string {
		res, err := other.Publish(ctx, commands.PublishRequest{Channel: "front", Messages: []commands.Message{{RoutingKey: "a.b"}}})
		require.NoError(t, err)
		return res.Messages[0].RoutedTo
	}
	require.Empty(t, routedTo())
	link := b.link("back", "q", topic("a.*"))
	require.Equal(t, []string{"q"}, routedTo())

	const versionSQL = `select v.version::text from leat.route_versions v join leat.channels c on c.id = v.channel_id where c.name = 'front'`
	version := texts(t, b.pool, versionSQL)
	require.Len(t, version, 1)
	b.link("unrelated", "q", spec.Match{})
	require.Equal(t, version, texts(t, b.pool, versionSQL))

	other = serve(t, b.pool, commands.Config{})
	require.Equal(t, []string{"q"}, routedTo())
	require.NoError(t, b.DeleteLink(ctx, "", link.ID))
	require.Empty(t, routedTo())

	b.link("back", "q", topic("#"))
	exec(t, b.pool, `delete from leat.route_versions`)
	require.Equal(t, []string{"q"}, routedTo())
}

// If one exchange has all links, PostgreSQL looks up a channel's links with a full table scan. Loading the routes must
// not repeat that scan for each target.
func TestLoadingRoutesReadsEachLinkTwice(t *testing.T) {
	t.Parallel()
	const links = 500
	b := setupOwn(t)
	b.exchange("x", spec.Fanout)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	link := b.link("x", "q", spec.Match{})
	exec(t, b.pool, fmt.Sprintf(`
		insert into leat.channels select r.* from leat.channels c, generate_series(101, 100 + %d) n,
			jsonb_populate_record(c, jsonb_build_object('id', n, 'name', 'q' || n)) r where c.name = 'q';
		insert into leat.links select r.* from leat.links l, leat.channels c,
			jsonb_populate_record(l, jsonb_build_object('id', c.id, 'target_id', c.id)) r where c.id > 100;
		analyze leat.links, leat.channels`, links))
	require.NoError(t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		read := func() (n int) {
			require.NoError(t, tx.QueryRow(ctx, `select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'links'`).Scan(&n))
			return n
		}
		var source domain.ChannelID
		require.NoError(t, tx.QueryRow(ctx, `select source_id from leat.links where id = $1`, link.ID).Scan(&source))
		before := read()
		table, err := routing.Load(ctx, tx, source)
		require.NotNil(t, table)
		require.InDelta(t, 2*links, read()-before, links)
		return err
	}))
}

// Routing in Go and in SQL must agree for each pair of header values. The helper routes compares the two.
func TestRoutesByStructuredHeaders(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Headers)
	values := []string{
		`1`, `1.0`, `10e-1`, `"1"`, `9007199254740993`, `9007199254740992`, `null`, `[]`, `{}`, `[1]`, `[2, 1, 1]`, `[[1]]`,
		`{"a": null}`, `{"a": 1, "b": [1, {"c": 2}]}`, `{"b": [{}]}`, `"\u0031"`,
	}
	var letters []letter
	for i, value := range values {
		queue, headers := fmt.Sprint("q", i), `{"h": `+value+`}`
		b.declare(queue, spec.Standard, commands.PolicyPatch{})
		b.link("x", queue, spec.Match{Type: spec.MatchHeaders, Headers: json.RawMessage(headers)})
		letters = append(letters, letter{"x", "", headers})
	}
	require.Equal(t, []copied{{"q0", ""}, {"q1", ""}, {"q2", ""}, {"q6", ""}}, b.routes(letters...)[0])

	b.exchange("t", spec.Topic)
	b.link("t", "q0", topic("k"))
	for headers, copies := range map[string]int{
		`{"amqp-keys": "k"}`: 1, `{"amqp\u002dkeys": [1, "k"]}`: 1, `{"amqp-keys": [["k"]]}`: 1, `{"amqp-keys": [[["k"]]]}`: 0, `{"amqp-keys": null}`: 0,
	} {
		require.Len(t, b.routes(letter{"t", "", headers})[0], copies, headers)
	}
}
