package server

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/internal/manualtasks"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// reachable is a listener on loopback that the broker takes for one which other machines can reach.
type reachable struct{ net.Listener }

func (reachable) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

func TestBrokerThatCannotServeDoesNotUpgrade_Long(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.NewURL(t)
	execute(t, pool, `select leat_core.declare_channel('orders', 'queue', 'standard', '{}', 'test'); update leat.sql_functions set digest = 'earlier'`)
	value := func(sql string) (text string) {
		require.NoError(t, pool.QueryRow(t.Context(), sql).Scan(&text))
		return text
	}
	listener := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	file := func(text string) string {
		name := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	// start runs a broker until it serves, without its background tasks.
	start := func(config Config) error {
		ctx, stop := context.WithCancel(manualtasks.With(t.Context(), func(string, func(context.Context) (time.Duration, error)) {}))
		defer stop()
		config.Listen, config.DirectURL, config.Serving, config.Logger = "127.0.0.1:0", url, stop, slog.New(slog.DiscardHandler)
		config.DatabaseURL = cmp.Or(config.DatabaseURL, url)
		return Run(ctx, config)
	}
	_, other := dbtest.NewURL(t)
	for fault, config := range map[string]Config{
		"channels.orders.mode":         {Configuration: file(`channels: {more: {}, orders: {mode: fifo}}`)},
		"--metrics-listen":             {MetricsListen: listener().Addr().String()},
		"prepare the replica":          {ReplicaURL: "mysql://replica"},
		"parse database URL":           {DatabaseURL: "mysql://pooler"},
		"lead to different databases":  {DatabaseURL: other},
		"the decoder must be":          {Decoder: "other"},
		"make the first administrator": {Listener: reachable{listener()}, TokenFile: filepath.Join(file(""), "token")},
	} {
		require.ErrorContains(t, start(config), fault)
		require.Equal(t, "earlier", value(`select digest from leat.sql_functions`), fault)
	}

	require.NoError(t, start(Config{DatabaseURL: url + "&pool_max_conns=8", Configuration: file(`channels: {more: {}}`)}))
	require.NotEqual(t, "earlier", value(`select digest from leat.sql_functions`))
	require.Equal(t, "1", value(`select count(*)::text from leat.events where kind = 'config.applied'`))

	// Startup does not scan old log partitions, even if an earlier release left them out of leat.closed_partitions.
	execute(t, pool, `select setval('leat.position_seq', max(high) - 1), leat_core.make_partitions() from leat.partitions;
		delete from leat.closed_partitions`)
	const closedSQL = `select count(*)::text from leat.closed_partitions`
	require.NoError(t, start(Config{}))
	require.Equal(t, "0", value(closedSQL))
	require.Equal(t, "1", value(`select leat_core.close_partitions('0 s')::text`), "a run without time left still makes progress")
	require.NoError(t, eventstore.New(pool).Maintain(t.Context()))
	require.NotEqual(t, "1", value(closedSQL))
	require.Equal(t, "0", value(`select leat_core.close_partitions()::text`))
}
