package httpapi_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// eventSourcePage runs a script, and keeps reporting everything that it has seen so far.
const eventSourcePage = `<!doctype html><script>
let seen = ''
const show = (message) => seen += message.payload + ' '
setInterval(() => fetch('/seen?' + encodeURIComponent(seen)), 50)
const getTicket = async () => (await (await fetch('/v1/tickets', { method: 'POST' })).json()).ticket
window.EventSource = class extends EventSource {
  constructor(url) {
    super(url)
    this.addEventListener('subscribed', () => seen += 'open ')
  }
}
%s
</script>`

// A page that begins at the end of a stream misses nothing: by itself after a broken connection, and with the manual's
// lines also if it needs tickets and a proxy responds with 502.
func TestEventSource_System(t *testing.T) {
	browser := findBrowser(t)
	t.Parallel()
	manual, err := os.ReadFile("../../docs/reference/http.md")
	require.NoError(t, err)
	lines := regexp.MustCompile("(?s)### Reopening an EventSource.*?```js not-run\n(.*?)\n```").FindSubmatch(manual)
	require.NotNil(t, lines)

	t.Run("by itself", func(t *testing.T) {
		const script = `new EventSource('/v1/streams/news/subscribe').onmessage = (event) => show(JSON.parse(event.data))`
		followThroughOutages(t, setup(t), browser, script, func(http.ResponseWriter) { panic(http.ErrAbortHandler) })
	})
	t.Run("reopened", func(t *testing.T) {
		followThroughOutages(t, setupUsers(t), browser, string(lines[1]), func(w http.ResponseWriter) { w.WriteHeader(http.StatusBadGateway) })
	})
}

// followThroughOutages opens a page behind a proxy, which has an outage before the first message and another after it.
func followThroughOutages(t *testing.T, s site, browser, script string, refuse func(http.ResponseWriter)) {
	s.declare("news", `{"kind":"stream"}`)
	target, err := url.Parse(s.url)
	require.NoError(t, err)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport = s.client.Transport
	var (
		down, refused atomic.Bool
		seen          atomic.Value
	)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/":
			fmt.Fprintf(w, eventSourcePage, script)
		case r.URL.Path == "/seen":
			text, _ := url.QueryUnescape(r.URL.RawQuery)
			seen.Store(text)
		case r.URL.Path == "/v1/tickets": // the application's backend has the token
			r.Header.Set("Authorization", s.as["Authorization"])
			forward.ServeHTTP(w, r)
		case r.URL.Path == "/v1/streams/news/subscribe" && down.Load():
			refused.Store(true)
			refuse(w)
		default:
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(proxy.Close)
	startBrowser(t, browser, proxy.URL)
	sees := func(want string) {
		t.Helper()
		require.Eventually(t, func() bool { return seen.Load() == want }, browserTimeout, 10*time.Millisecond, "want %q, got %v", want, &seen)
	}
	sees("open ")
	for n, want := range []string{"open open 0 ", "open open 0 open 1 "} {
		refused.Store(false)
		down.Store(true)
		proxy.CloseClientConnections()
		require.Eventually(t, refused.Load, browserTimeout, 10*time.Millisecond)
		s.publish("news", fmt.Sprintf(`{"payload":%d}`, n))
		down.Store(false)
		sees(want)
	}
}
