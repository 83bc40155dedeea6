package cli

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestProxyLimitIsNamed(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<html>too large</html>", http.StatusRequestEntityTooLarge)
	}))
	defer proxy.Close()
	for _, args := range [][]string{
		{"publish", "orders", "-"}, {"publish", "orders", "--lines"}, {"publish", "orders", "--ndjson"}, {"transact", "-"}, {"config", "apply", "-"},
	} {
		got := command(t.Context(), "{}", append(args, "--url", proxy.URL)...)
		require.NotEqual(t, exitOK, got.Code, args)
		require.Contains(t, got.Errs, "size limit of a proxy", args)
	}
}

func TestPlainHTTPToTLSPortIsExplained(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	for _, line := range []string{"status", "ready", "publish orders 1", "consume orders", "tail sales"} {
		got := command(t.Context(), "", append(strings.Fields(line), "--url", "http://"+server.Listener.Addr().String())...)
		require.NotEqual(t, exitOK, got.Code, line)
		require.Contains(t, got.Errs, "leat: the server responded with 400 Bad Request: if the server expects TLS, begin its URL with https://", line)
	}
}

// The proxy has passed on status 200 and a heartbeat when its limit for the whole response ends.
func TestCutResponseNamesProxy(t *testing.T) {
	t.Parallel()
	const heartbeat = `{"type":"heartbeat"}` + "\n"
	for _, frames := range []string{heartbeat, heartbeat + `{"type":"response","status":200}` + "\n"} {
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/vnd.leat.frames")
			fmt.Fprint(w, frames)
		}))
		t.Cleanup(proxy.Close)
		for _, line := range []string{"verify", "rebuild", "log", "log -o csv", "find orders --all -o csv", "config history", "reconcile a b"} {
			got := command(t.Context(), "", append(strings.Fields(line), "--url", proxy.URL)...)
			require.Equal(t, exitFailed, got.Code, line)
			require.Contains(t, got.Errs, "a proxy may limit the time of a whole response", line)
			require.NotContains(t, got.Errs, "EOF", line)
		}
	}
}

// newCuttingProxy returns the URL of a proxy that cuts each stream of events off after two of them, and then calls onCut.
func newCuttingProxy(t *testing.T, broker string, onCut func()) string {
	t.Helper()
	target, err := url.Parse(broker)
	require.NoError(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Header.Del("Accept-Heartbeats") // so that each line is an event
		},
		ModifyResponse: func(response *http.Response) error {
			if response.Header.Get("Content-Type") != "application/x-ndjson" {
				return nil
			}
			defer response.Body.Close()
			body, err := io.ReadAll(response.Body)
			if lines := slices.Collect(bytes.Lines(body)); len(lines) >= 2 {
				body = slices.Concat(lines[0], lines[1], []byte(`{"posi`))
				onCut()
			}
			response.Body = io.NopCloser(bytes.NewReader(body))
			return err
		},
	})
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func TestLogGoesOnAfterCuts(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Exits(exitOK, "1\n2\n3\n4\n5\n", "publish", "orders", "--lines")
	last := strings.TrimSpace(broker.Exits(exitOK, "", "publish", "orders", "6", "--field", "messageId").Out)
	proxy := newCuttingProxy(t, broker.URL, func() {})
	for _, flags := range []string{"", "-o csv", "-o table", "--field position", "-r", "-n 4", "-n 5 -r", "--kind published --to " + last} {
		args := strings.Fields("log --channel orders " + flags)
		want := broker.Exits(exitOK, "", args...)
		got := command(t.Context(), "", append(args, "--url", proxy)...)
		require.Equal(t, exitOK, got.Code, got.Errs)
		require.Equal(t, want.Out, got.Out, flags)
		require.Equal(t, want.Errs, got.Errs, flags)
	}

	// The command ends although the log grows faster than it reads.
	growing := newCuttingProxy(t, broker.URL, func() {
		command(t.Context(), "7\n8\n9\n", "publish", "orders", "--lines", "--url", broker.URL)
	})
	got := command(t.Context(), "", "log", "--channel", "orders", "--kind", "published", "--field", "payload", "--url", growing)
	require.Equal(t, exitOK, got.Code, got.Errs)
	require.Equal(t, "1\n2\n3\n4\n5\n6\n7\n8\n9\n", got.Out)
}
