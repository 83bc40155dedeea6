package pgsession_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

// These settings show the options of the session's socket.
const showTCP = `select concat_ws(' ', current_setting('tcp_keepalives_idle'), current_setting('tcp_keepalives_interval'),
	current_setting('tcp_keepalives_count'), current_setting('tcp_user_timeout'))`

func TestServerLimitsSilence_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	execute(t, open(t, server.URL()), "create database tuned",
		"alter database tuned set tcp_keepalives_idle = 300", "alter database tuned set tcp_keepalives_interval = 2",
		"alter database tuned set tcp_user_timeout = 20000")
	direct := server.TCPURL() + "?sslmode=disable"

	for parameters, want := range map[string]struct{ session, replication string }{
		"":                        {"30 10 3 60000", "30 10 3 0"},
		"&dbname=tuned":           {"30 2 3 20000", "30 2 3 0"},
		"&tcp_user_timeout=90000": {"30 10 3 90000", "30 10 3 90000"},
		"&tcp_user_timeout=0":     {"30 10 3 0", "30 10 3 0"},

		"&keepalives_idle=100&keepalives_interval=20&keepalives_count=5": {"100 20 5 60000", "100 20 5 0"},
		"&keepalives_idle=100&TCP_keepalives_idle=2min":                  {"120 10 3 60000", "120 10 3 0"},
		"&options=-ctcp_keepalives_count%3D7":                            {"30 10 7 60000", "30 10 7 0"},
	} {
		require.Equal(t, want.session, text(t, open(t, direct+parameters), showTCP), parameters)

		config, err := pgsession.ParseStandby(direct + parameters)
		require.NoError(t, err)
		single, err := config.Connect(t.Context(), "single")
		require.NoError(t, err)
		require.Equal(t, want.session, text(t, single, showTCP), parameters)
		require.NoError(t, single.Close(t.Context()))

		tail, err := pgconn.ConnectConfig(t.Context(), config.Replication("tail"))
		require.NoError(t, err)
		results, err := tail.Exec(t.Context(), showTCP).ReadAll()
		require.NoError(t, err)
		require.Equal(t, want.replication, string(results[0].Rows[0][0]), parameters)
		require.NoError(t, tail.Close(t.Context()))
	}

	t.Run("a Unix socket", func(t *testing.T) {
		require.Equal(t, "0 0 0 0", text(t, open(t, server.URL()+"&keepalives_idle=100"), showTCP))
	})

	for _, mode := range []string{"transaction", "session"} {
		t.Run("a "+mode+" pooler", func(t *testing.T) {
			pool := open(t, dbtest.PgBouncer(t, direct, mode)+"&tcp_user_timeout=90000&tcp_keepalives_idle=100&keepalives_count=5")
			require.Equal(t, "default", text(t, pool, `select string_agg(distinct source, ' ') from pg_settings where name like 'tcp\_%'`))
		})
	}
}
