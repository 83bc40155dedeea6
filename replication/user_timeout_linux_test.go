package replication

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

func TestReplicationBorrowsTheUserTimeout_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	direct := server.TCPURL() + "?sslmode=disable"

	for name, c := range map[string]struct {
		url               string
		borrowed, finally int
	}{
		"by default":             {direct, 60000, 0},
		"with the URL's timeout": {direct + "&tcp_user_timeout=90s", 90000, 90000},
		"switched off":           {direct + "&tcp_user_timeout=0", 0, 0},
		"on a Unix socket":       {server.URL(), 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			config, err := pgsession.Parse(c.url)
			require.NoError(t, err)
			ordinary, err := config.Connect(ctx, "ordinary")
			require.NoError(t, err)
			defer func() { require.NoError(t, ordinary.Close(ctx)) }()
			conn, err := pgconn.ConnectConfig(ctx, config.Replication("tail"))
			require.NoError(t, err)
			defer func() { require.NoError(t, conn.Close(ctx)) }()

			restore, err := borrowUserTimeout(ctx, conn, ordinary.PgConn())
			require.NoError(t, err)
			timeout, err := userTimeout(ctx, conn)
			require.NoError(t, err)
			require.Equal(t, c.borrowed, timeout)

			require.NoError(t, restore(ctx))
			timeout, err = userTimeout(ctx, conn)
			require.NoError(t, err)
			require.Equal(t, c.finally, timeout)
		})
	}
}
