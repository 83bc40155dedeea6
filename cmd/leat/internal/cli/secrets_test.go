package cli

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// secret is planted wherever a password can be, and must never come out.
const secret = "s3cr3t"

// Help output never shows the values of environment variables.
func TestHelpHasNoSecrets(t *testing.T) {
	t.Setenv("LEAT_DATABASE_URL", "postgres://leat:"+secret+"@127.0.0.1/leat")
	t.Setenv("LEAT_DIRECT_URL", "host=127.0.0.1 password="+secret)
	t.Setenv("LEAT_URL", "http://leat:"+secret+"@127.0.0.1:1")
	eachCommand(rootCommand(&cli{}), nil, func(path []string) {
		help := command(t.Context(), "", append(path, "--help")...)
		require.Equal(t, exitOK, help.Code)
		require.NotContains(t, help.Out+help.Errs, secret, path)
	})
	unreachableError := command(t.Context(), "", "status")
	require.Contains(t, unreachableError.Errs, "no broker responds at http://leat:xxxxx@127.0.0.1:1")
}

func TestMisplacedURLsKeepTheirPassword(t *testing.T) {
	t.Parallel()
	for _, database := range []string{
		"postgres://leat:a/" + secret + "@127.0.0.1:1/leat",
		"postgres://leat@127.0.0.1:1/leat?password=" + secret,
		"host=127.0.0.1 password = 'a " + secret + "'",
	} {
		for _, before := range [][]string{nil, {"migrate"}, {"serve", "--listen"}, {"serve", "--seal"}} {
			got := command(t.Context(), "", append(before, database)...)
			require.NotEqual(t, exitOK, got.Code)
			require.Contains(t, got.Errs, "xxxxx")
			require.NotContains(t, got.Out+got.Errs, secret)
		}
	}
}

// A connection that fails, or a URL that cannot be read, does not show the password.
func TestErrorsHaveNoSecrets(t *testing.T) {
	t.Parallel()
	for _, database := range []string{
		"postgres://leat:" + secret + "@127.0.0.1:1/leat",
		"postgres://leat@127.0.0.1:1/leat?password=" + secret,
		"host=127.0.0.1 port=1 user=leat password=" + secret,
		"host=127.0.0.1 port=1 user=leat password = '" + secret + " and more'",
		"host=127.0.0.1 port=x password = " + secret,
		"host=127.0.0.1 pass word=" + secret + " x",
		"postgres://leat:" + secret + "@127.0.0.1:port/leat",
		"postgres://leat:" + secret + "@127.0.0.1:1/leat?sslmode=nope",
		"postgres://leat:a/" + secret + "@127.0.0.1:1/leat",
		"postgres://leat:1/" + secret + "@127.0.0.1:1/leat",
		"postgres://leat:%zz" + secret + "@127.0.0.1:1/leat",
		"mysql://leat:a:" + secret + "@@127.0.0.1:1/leat",
	} {
		migrate := command(t.Context(), "", "migrate", "--database-url", database)
		require.Equal(t, exitFailed, migrate.Code, database)
		require.Contains(t, migrate.Errs, "database")
		require.NotContains(t, migrate.Errs, secret)
	}
	for _, address := range []string{"http://leat:" + secret + "@127.0.0.1:port", "leat:" + secret + "@127.0.0.1:8080"} {
		broker := command(t.Context(), "", "status", "--url", address)
		require.Equal(t, exitUsage, broker.Code)
		require.NotContains(t, broker.Errs, secret)
	}
}

// A broker never tells the password of its database: not in its log, not in a response,
// and not when the database goes away.
func TestBrokerHasNoSecrets(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	address, err := url.Parse(database)
	require.NoError(t, err)
	address.User = url.UserPassword(address.User.Username(), secret) // the Unix socket ignores the password
	query := address.Query()
	query.Set("password", secret)
	address.RawQuery = query.Encode()
	broker := clitest.Serve(t, "--database-url", address.String(), "--tail", "wal", "--log-level", "debug")

	var told strings.Builder
	ask := func(method, path string) int {
		request, err := http.NewRequestWithContext(t.Context(), method, broker.URL+path, strings.NewReader("{"))
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		_, err = io.Copy(&told, response.Body)
		require.NoError(t, err)
		return response.StatusCode
	}
	require.Equal(t, http.StatusOK, ask(http.MethodGet, "/v1/status"))
	require.Contains(t, told.String(), `"databaseUrl":"postgres://`)
	require.Equal(t, http.StatusBadRequest, ask(http.MethodPost, "/v1/queues/q/poll"))

	// Make the database refuse all connections, to check that the resulting errors leak no secrets.
	address.Path = "/postgres"
	admin, err := pgx.Connect(t.Context(), address.String())
	require.NoError(t, err)
	defer func() { _ = admin.Close(context.WithoutCancel(t.Context())) }()
	name := pool.Config().ConnConfig.Database
	_, err = admin.Exec(t.Context(), "alter database "+name+" allow_connections false")
	require.NoError(t, err)
	// A session that was admitted just before holds a lock on the database until it appears in pg_stat_activity.
	require.Eventually(t, func() bool {
		var left int
		err := admin.QueryRow(t.Context(), `select count(pg_terminate_backend(pid)) from (
			select pid from pg_locks where classid = 'pg_database'::regclass and objid = (select oid from pg_database where datname = $1)
			union all
			select pid from pg_stat_activity where datname = $1) sessions`, name).Scan(&left)
		return assert.NoError(t, err) && left == 0
	}, timeout, 10*time.Millisecond)
	require.Eventually(t, func() bool {
		return ask(http.MethodGet, "/readyz") == http.StatusServiceUnavailable &&
			strings.Contains(told.String(), "not currently accepting connections") &&
			strings.Contains(broker.Log(), "not currently accepting connections")
	}, timeout, 50*time.Millisecond)
	require.Equal(t, http.StatusServiceUnavailable, ask(http.MethodGet, "/v1/channels"))
	require.NotContains(t, told.String()+broker.Log(), secret)
}
