//go:build unix

package system

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// guardedDatabase is a server that wants a password and a client certificate from the roles blue and green.
type guardedDatabase struct {
	t *testing.T
	*pgserver.Server
}

func (d guardedDatabase) sql(statements string) string {
	return clitest.InDatabase(d.t, d.URL(), statements)
}

// install replaces files of the server, and has them loaded.
func (d guardedDatabase) install(files map[string]string) {
	dir := filepath.Join(d.DataDir(), "pgdata")
	info, err := os.Stat(dir)
	require.NoError(d.t, err)
	for name, text := range files {
		require.NoError(d.t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		require.NoError(d.t, os.Chown(filepath.Join(dir, name), int(info.Sys().(*syscall.Stat_t).Uid), -1))
	}
	d.sql("select pg_reload_conf()")
}

// url returns a URL for the certificates in a folder.
func (d guardedDatabase) url(user, password, dir string) string {
	address, err := url.Parse(d.TCPURL())
	require.NoError(d.t, err)
	return fmt.Sprintf("postgres://%s:%s@%s/leat?connect_timeout=60&sslmode=verify-full&sslrootcert=%[4]s/ca.crt&sslcert=%[4]s/broker.crt&sslkey=%[4]s/broker.key",
		user, password, address.Host, dir)
}

func (d guardedDatabase) awaitLogin(url string, accepted bool) {
	require.Eventually(d.t, func() bool {
		conn, err := pgx.Connect(d.t.Context(), url)
		if err == nil {
			_ = conn.Close(d.t.Context())
		}
		return (err == nil) == accepted
	}, timeout, inBetween, url)
}

// awaitNewConnections waits until the broker has replaced all its connections. Those of the pool have a short lifetime,
// and the test ends the other two.
func (d guardedDatabase) awaitNewConnections() {
	since := d.sql("select extract(epoch from clock_timestamp())::text")
	const sessions, lasting = " from pg_stat_activity where usename in ('blue', 'green')", "application_name in ('leat notifier', 'leat tail')"
	require.Eventually(d.t, func() bool {
		// A session that was still logging in has only appeared now.
		d.sql("select count(pg_terminate_backend(pid))" + sessions + " and " + lasting + " and extract(epoch from backend_start) <= " + since)
		return d.sql("select (bool_and(extract(epoch from backend_start) > "+since+") and count(*) filter (where "+lasting+") = 2)::text"+sessions) == "true"
	}, timeout, inBetween)
}

// The database's password, its certificates and a consumer's token are replaced while a broker and a consumer keep
// running. No publish fails, although the publisher does not retry, and every message is consumed.
func TestRotation(t *testing.T) {
	t.Parallel()
	old, next, secrets := newAuthority(t), newAuthority(t), t.TempDir()
	for _, a := range []*authority{old, next} {
		a.sign("server", 2, forLoopback)
		a.sign("broker", 3, nil)
	}
	read := func(a *authority, name string) string { return clitest.ReadFile(t, a.path(name)) }
	write := func(name, text string) { clitest.WriteFile(t, filepath.Join(secrets, name), text) }
	database := guardedDatabase{t, dbtest.Cluster(t, nil)}
	database.sql("create role blue login superuser password 'spring'; create role green login superuser password 'autumn'")
	database.install(map[string]string{
		"server.crt": read(old, "server.crt"), "server.key": read(old, "server.key"), "ca.crt": read(old, "ca.crt"),
		"postgresql.auto.conf": "ssl = on\nssl_ca_file = 'ca.crt'\n",
		"pg_hba.conf":          "local all all trust\nhostssl all blue,green 127.0.0.1/32 scram-sha-256 clientcert=verify-ca\n",
	})
	database.awaitLogin(database.url("blue", "spring", old.dir), true)
	for _, name := range []string{"ca.crt", "broker.crt", "broker.key"} {
		write(name, read(old, name))
	}
	writeURL := func(user, password string) {
		write("url", database.url(user, password, secrets)+"&keepalives=1&pool_max_conns=4&pool_max_conn_lifetime=400ms&pool_health_check_period=100ms\n")
		write("direct", strings.Replace(database.url(user, password, secrets), "verify-full", "verify-ca", 1))
	}
	writeURL("blue", "spring")

	broker := clitest.Serve(t, "--database-url", "file:"+filepath.Join(secrets, "url"), "--direct-url", "file:"+filepath.Join(secrets, "direct"),
		"--tail", "wal", "--projections=false")
	broker.Leat("channel", "declare", "orders")
	adminToken := strings.TrimSpace(broker.Leat("user", "create", "ann", "--role", "admin", "--token"))
	admin, err := client.New(broker.URL, client.Options{Token: adminToken})
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.CreateUser(t.Context(), api.UserSpec{Name: "shop", Role: "operator"})
	require.NoError(t, err)
	issueToken := func() string {
		token, err := admin.CreateToken(t.Context(), "shop", api.TokenSpec{})
		require.NoError(t, err)
		write("token", token.Token)
		return token.ID
	}
	firstToken := issueToken()
	consumer := broker.Go("consume", "orders", "--field", "payload", "--token-file", filepath.Join(secrets, "token"))

	var (
		published  atomic.Int64
		publishing sync.Mutex
	)
	running, stop := context.WithCancel(t.Context())
	defer stop()
	traffic, failed := errgroup.WithContext(t.Context())
	traffic.Go(func() (err error) {
		for ; running.Err() == nil && err == nil; pauseFor(running, 10*time.Millisecond) {
			publishing.Lock()
			err = publishOnce(t.Context(), broker.URL+"/v1/channels/orders/messages", adminToken, published.Add(1))
			publishing.Unlock()
		}
		return err
	})

	// Both sides trust both authorities. The broker's key is replaced a while before its certificate.
	both := read(old, "ca.crt") + read(next, "ca.crt")
	database.install(map[string]string{"ca.crt": both})
	write("ca.crt", both)
	database.awaitNewConnections()
	write("broker.key", read(next, "broker.key"))
	database.awaitNewConnections()
	broker.AwaitLine("the changed credentials of the database are not usable, so new connections use the earlier ones")
	write("broker.crt", read(next, "broker.crt"))
	database.awaitNewConnections()
	database.install(map[string]string{"server.crt": read(next, "server.crt"), "server.key": read(next, "server.key"), "ca.crt": read(next, "ca.crt")})
	database.awaitLogin(database.url("blue", "spring", old.dir), false)
	write("ca.crt", read(next, "ca.crt"))

	// A role has only one password, so a login that is under way while it changes may fail. The publisher waits for this one statement.
	writeURL("blue", "summer")
	database.awaitNewConnections()
	publishing.Lock()
	database.sql("alter role blue password 'summer'")
	publishing.Unlock()
	database.awaitLogin(database.url("blue", "spring", next.dir), false)
	database.awaitNewConnections()

	// With a second role, there is no such moment.
	writeURL("green", "autumn")
	database.awaitNewConnections()
	database.sql("alter role blue nologin")
	issueToken()
	require.NoError(t, admin.RevokeToken(t.Context(), firstToken))
	revokedAt := published.Load()
	require.NoError(t, os.Remove(filepath.Join(secrets, "ca.crt")))
	database.awaitNewConnections()

	require.Eventually(t, func() bool { return published.Load() > revokedAt || failed.Err() != nil }, timeout, inBetween)
	stop()
	require.NoError(t, traffic.Wait())
	require.Eventually(t, func() bool {
		return int64(len(slices.Compact(slices.Sorted(strings.FieldsSeq(consumer.Output()))))) == published.Load()
	}, timeout, inBetween, sight(consumer.Log))
	require.False(t, consumer.Ended())
}

// publishOnce publishes a number without the retries of a client.
func publishOnce(ctx context.Context, url, token string, n int64) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(fmt.Sprintf(`{"messages":[{"payload":%d}]}`, n)))
	if err != nil {
		return err
	}
	request.Header = http.Header{"Authorization": {"Bearer " + token}, "Content-Type": {"application/json"}}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusCreated {
		return fmt.Errorf("publish %d: %s", n, body)
	}
	return err
}
