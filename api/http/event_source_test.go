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
	t.Run("quiet key", func(t *testing.T) { followQuietKey(t, setupUsers(t), browser, string(lines[1])) })
}

// quietKeyScript makes the manual's script follow one key, and reports where each connection begins and what it has skipped.
const quietKeyScript = `;
query.key = 'quiet'
window.EventSource = class extends window.EventSource {
  constructor(url) {
    super(url)
    seen += 'from ' + query.from + ' '
    this.addEventListener('heartbeat', (event) => {
      if (JSON.parse(event.data).next === 2 && !seen.includes('skipped')) seen += 'skipped '
    })
  }
}`

// followQuietKey checks that a page reopens after the messages of other keys, which retention may have removed by then.
func followQuietKey(t *testing.T, s site, browser, script string) {
	s.declare("news", `{"kind":"stream"}`)
	proxy, sees := openEventSourcePage(t, s, browser, script+quietKeyScript, func(http.ResponseWriter) bool { return false })
	sees("from latest open ")
	s.publish("news", `{"payload":1,"routingKey":"busy"}`)
	s.publish("news", `{"payload":2,"routingKey":"busy"}`)
	sees("from latest open skipped ")
	proxy.CloseClientConnections()
	sees("from latest open skipped from 2 open ")
}

// followThroughOutages opens a page behind a proxy, which has an outage before the first message and another after it.
func followThroughOutages(t *testing.T, s site, browser, script string, refuse func(http.ResponseWriter)) {
	s.declare("news", `{"kind":"stream"}`)
	var down, refused atomic.Bool
	proxy, sees := openEventSourcePage(t, s, browser, script, func(w http.ResponseWriter) bool {
		if !down.Load() {
			return false
		}
		refused.Store(true)
		refuse(w)
		return true
	})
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

// openEventSourcePage runs a script in a browser, behind a proxy that lets refuses answer its subscriptions. The function
// sees waits until the page has seen exactly this.
func openEventSourcePage(t *testing.T, s site, browser, script string, refuses func(http.ResponseWriter) bool) (proxy *httptest.Server, sees func(string)) {
	target, err := url.Parse(s.url)
	require.NoError(t, err)
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		r.Out.Host = r.In.Host // the page's origin
	}}
	forward.Transport = s.client.Transport
	var seen atomic.Value
	proxy = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/":
			fmt.Fprintf(w, eventSourcePage, script)
		case r.URL.Path == "/seen":
			text, _ := url.QueryUnescape(r.URL.RawQuery)
			seen.Store(text)
		case r.URL.Path == "/v1/tickets": // the application's backend has the token
			r.Header.Set("Authorization", s.as["Authorization"])
			forward.ServeHTTP(w, r)
		case r.URL.Path == "/v1/streams/news/subscribe" && refuses(w):
		default:
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(proxy.Close)
	startBrowser(t, browser, proxy.URL)
	return proxy, func(want string) {
		t.Helper()
		require.Eventually(t, func() bool { return seen.Load() == want }, browserTimeout, 10*time.Millisecond, "want %q, got %v", want, &seen)
	}
}
