package system

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// proxied is a broker behind nginx.
type proxied struct {
	*testing.T
	pool             *pgxpool.Pool
	broker           *process
	url              string
	caFile           string
	token, tokenFile string
	http             *http.Client
}

// newProxied starts nginx with the manual's configuration. Only its addresses and certificates differ, and its timeout, which is the
// longest silence that the manual allows the broker.
func newProxied(t *testing.T) *proxied {
	t.Helper()
	nginx, err := exec.LookPath("nginx")
	if err != nil {
		if nginx, err = exec.LookPath("/usr/sbin/nginx"); err != nil {
			dbtest.Missing(t, "nginx is not installed")
		}
	}
	pool, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `"parcel"`)
	token := strings.TrimSpace(broker.Leat("user", "create", "ann", "--role", "admin", "--token"))

	a := newAuthority(t)
	a.sign("proxy", 2, forLoopback)
	clitest.WriteFile(t, a.path("token"), token)
	address := freeAddress(t)
	site := recipe(t, "../reference/proxies.md", "proxy_read_timeout")
	for manual, ours := range map[string]string{
		"listen 443": "listen " + address, "http://127.0.0.1:8080": broker.URL, "proxy_read_timeout 90s": "proxy_read_timeout 15s",
		"/etc/ssl/leat.pem": a.path("proxy.crt"), "/etc/ssl/leat.key": a.path("proxy.key"),
	} {
		require.Contains(t, site, manual)
		site = strings.Replace(site, manual, ours, 1)
	}
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		site += fmt.Sprintf("%s_temp_path %[1]s;\n", kind)
	}
	clitest.WriteFile(t, a.path("nginx.conf"), "daemon off; master_process off; pid nginx.pid; events {} http { access_log off;\n"+site+"}")
	clitest.Start(t, nginx, clitest.Environ(), "-e", "stderr", "-p", a.dir, "-c", "nginx.conf")

	roots := x509.NewCertPool()
	roots.AddCert(a.cert)
	p := &proxied{
		T: t, pool: pool, broker: broker, url: "https://" + address, caFile: a.path("ca.crt"), token: token, tokenFile: a.path("token"),
		http: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}},
	}
	require.Eventually(t, func() bool { return p.plainStatus("/readyz") == http.StatusOK }, timeout, 20*time.Millisecond)
	return p
}

// plainStatus sends a request as curl would. It returns 0 if there is no response.
func (p *proxied) plainStatus(path string) int {
	request, err := http.NewRequestWithContext(p.Context(), http.MethodGet, p.url+path, nil)
	require.NoError(p, err)
	request.Header.Set("Authorization", "Bearer "+p.token)
	response, err := p.http.Do(request)
	if err != nil {
		return 0
	}
	defer func() { _ = response.Body.Close() }()
	return response.StatusCode
}

// start starts a program with the variables that make leat use the proxy.
func (p *proxied) start(program string, args ...string) *process {
	return clitest.Start(p.T, program, clitest.Environ("LEAT_URL="+p.url, "LEAT_CA_FILE="+p.caFile, "LEAT_TOKEN="+p.token), args...)
}

func (p *proxied) leat(args ...string) *process { return p.start(clitest.Program(p.T), args...) }

// slowDownLog makes the statements that read the log wait until release is called, as a large log would.
func (p *proxied) slowDownLog() (release func()) {
	tx, err := p.pool.Begin(p.Context())
	require.NoError(p, err)
	release = func() { _ = tx.Rollback(context.Background()) } // the second call has nothing to do
	p.Cleanup(release)
	_, err = tx.Exec(p.Context(), "lock table leat.events")
	require.NoError(p, err)
	return release
}

// outlastTimeout returns when nginx has given up on two requests without heartbeats, one after the other.
func (p *proxied) outlastTimeout() {
	for range 2 {
		require.Equal(p, http.StatusGatewayTimeout, p.plainStatus("/v1/config/history"))
	}
}

func TestLongRequestsPassTheProxy(t *testing.T) {
	t.Parallel()
	p := newProxied(t)
	release := p.slowDownLog()
	commands := []struct {
		running *process
		code    int
		output  string
	}{
		{p.leat("verify"), exitOK, "the queue views match the log"},
		{p.leat("config", "history"), exitOK, "orders"},
		{p.leat("find", "--text", "parcel", "-o", "csv"), exitOK, "parcel"},
		{p.leat("log", "--kind", "message.published"), exitOK, "parcel"},
		{p.leat("trace", "999999", "-o", "json"), exitNothing, `"code":"message_not_found"`},
	}
	p.outlastTimeout()
	for _, c := range commands {
		require.False(t, c.running.Ended(), "%s%s", c.running.Output(), c.running.Log())
	}
	release()
	for _, c := range commands {
		require.Equal(t, c.code, c.running.Wait(), c.running.Log())
		require.Contains(t, c.running.Output()+c.running.Log(), c.output)
	}
}

func TestLongRebuildShowsItsProgressThroughTheProxy(t *testing.T) {
	t.Parallel()
	script, err := exec.LookPath("script")
	if err != nil {
		dbtest.Missing(t, "script, which provides a terminal, is not installed")
	}
	p := newProxied(t)
	release := p.slowDownLog()
	terminal := p.start(script, "--quiet", "--return", "--command", clitest.Program(t)+" rebuild", "/dev/null")
	p.outlastTimeout()
	require.Regexp(t, `\rchecking the catalog and the checkpoint \[\d+s\]`, terminal.Output())
	release()
	require.Equal(t, exitOK, terminal.Wait(), terminal.Output())
	require.Regexp(t, `\r +\r1 message rebuilt`, terminal.Output(), "the result replaces the status line")
}

// The proxy has passed status 200 on by the time that these requests fail.
func TestLongRequestsFailThroughTheProxy(t *testing.T) {
	t.Parallel()
	p := newProxied(t)
	p.slowDownLog()
	failing := p.leat("verify", "-o", "json")
	cut := p.leat("find", "--text", "parcel", "-o", "csv")
	p.outlastTimeout()

	_, err := p.pool.Exec(t.Context(),
		"select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and query like '-- projections.verify%'")
	require.NoError(t, err)
	require.Equal(t, exitFailed, failing.Wait())
	require.EqualValues(t, "database_unavailable", clitest.Decode[api.Problem](t, []byte(failing.Log())).Code)

	p.broker.Stop(syscall.SIGKILL)
	require.Equal(t, exitFailed, cut.Wait())
	require.Contains(t, cut.Log(), "the broker may have stopped")
}

// Both nginx and the broker would give up on this reader after a minute, if nginx had its default timeout and buffer.
func TestSlowReaderPassesTheProxy(t *testing.T) {
	t.Parallel()
	const (
		messages       = 2000 // 16 MB, which is more than the buffers on the way hold
		bytesPerSecond = 15_000
		slowSeconds    = 80
	)
	p := newProxied(t)
	p.broker.Exits(exitOK, strings.Repeat(`"`+strings.Repeat("x", 8000)+`"`+"\n", messages), "publish", "orders", "--lines", "--token-file", p.tokenFile)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, p.url+"/v1/events?kind=message.published", nil)
	require.NoError(t, err)
	request.Header.Set("Accept", "application/x-ndjson")
	request.Header.Set("Authorization", "Bearer "+p.token)
	response, err := p.http.Do(request)
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()

	var events strings.Builder
	began := time.Now()
	for second := range slowSeconds {
		<-time.After(time.Until(began.Add(time.Duration(second) * time.Second))) // after a delay, the reader catches up
		_, err := io.CopyN(&events, response.Body, bytesPerSecond)
		require.NoError(t, err)
	}
	_, err = io.Copy(&events, response.Body)
	require.NoError(t, err)
	require.Equal(t, 1+messages, strings.Count(events.String(), `"kind":"message.published"`))
}
