package httpapi_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
)

// hostedBy makes a request with this Host header.
func (s site) hostedBy(host, method, path string, headers header) reply {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(""))
	require.NoError(s.t, err)
	req.Host = host
	for name, value := range headers {
		req.Header.Set(name, value)
	}
	return do(s.t, req)
}

var handshake = header{
	"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}

// The server blocks DNS rebinding by checking the Host header. Otherwise a foreign host name that resolves to 127.0.0.1
// would give its pages same-origin access to the broker.
func TestRebinding(t *testing.T) {
	t.Parallel()
	s, _ := serveFake(t, fake{}) // no request should reach the fake broker
	const evil = "evil.example:8080"
	for path, method := range map[string]string{
		"/v1/queues/q/poll": "POST", "/v1/events": "GET", "/livez": "GET", "/nowhere": "GET",
		"/v1/queues/q/consume": "GET", "/v1/streams/s/subscribe": "GET",
	} {
		for _, headers := range []header{{"Origin": "http://" + evil, "Sec-Fetch-Site": "same-origin"}, handshake} {
			p := s.hostedBy(evil, method, path, headers).problem()
			require.Equal(t, http.StatusMisdirectedRequest, p.Status, path)
			require.Equal(t, api.HostNotAllowed, p.Code)
			require.Contains(t, p.Detail, "--allow-host evil.example ")
		}
	}
}

func TestHosts(t *testing.T) {
	t.Parallel()
	hosts, err := httpapi.ParseHosts([]string{"Leat.Internal", "broker_1"})
	require.NoError(t, err)
	s := setupFake(t, httpapi.Config{Hosts: hosts})
	for host, status := range map[string]int{
		"localhost": 200, "LOCALHOST:1": 200, "localhost.:1": 200, "127.0.0.1": 200, "10.1.2.3:80": 200, "[::1]:8080": 200, "[fe80::1%25eth0]": 200,
		"leat.internal": 200, "leat.INTERNAL.:8080": 200, "broker_1:80": 200,
		"internal": 421, "x.leat.internal": 421, "leat.internal.evil.example": 421, "localhost.evil.example": 421, "127.0.0.1.evil.example": 421,
		"127.0.0.1.": 200, "app.localhost": 421,
	} {
		require.Equal(t, status, s.hostedBy(host, "GET", "/livez", nil).status, host)
	}
	for _, bad := range []string{"", "http://leat.example", "leat.example:80", "*", "*.example", "a b", "a/b", ".", "a..b", "é.example"} {
		_, err := httpapi.ParseHosts([]string{bad})
		require.ErrorContains(t, err, "host name", bad)
	}
}

// Subscriptions from disallowed origins are rejected, over WebSocket as well as plain HTTP.
func TestOrigins(t *testing.T) {
	t.Parallel()
	origins, err := httpapi.ParseOrigins([]string{"https://*.shop.example", "http://[::1]:3000"})
	require.NoError(t, err)
	s := setupFake(t, httpapi.Config{Origins: origins})
	for _, c := range []struct {
		header, value string
		status        int
	}{
		{"Origin", "https://evil.example", 403},
		{"Origin", "https://shop.example", 403},
		{"Origin", "null", 403},
		{"Origin", "https://a.shop.example", 101},
		{"Origin", "HTTPS://A.B.Shop.Example", 101},
		{"Origin", "http://[::1]:3000", 101},
		{"Origin", s.url, 101},
		{"Sec-Fetch-Site", "cross-site", 403},
		{"Sec-Fetch-Site", "same-origin", 101},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/v1/streams/s/subscribe", nil)
		require.NoError(t, err)
		for name, value := range handshake {
			req.Header.Set(name, value)
		}
		req.Header.Set(c.header, c.value)
		response, err := http.DefaultTransport.RoundTrip(req)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, c.status, response.StatusCode, "%+v", c)
	}
}

func TestOriginPatterns(t *testing.T) {
	t.Parallel()
	for _, bad := range []string{"", "shop.example", "https://", "://x", "https://x/", "https://x/path", "https://a b", "https://x?q", "https://u@x"} {
		_, err := httpapi.ParseOrigins([]string{bad})
		require.Error(t, err, bad)
	}
	all, err := httpapi.ParseOrigins([]string{"*"})
	require.NoError(t, err)
	require.True(t, all.Match("https://any.example:8443"))
	some, err := httpapi.ParseOrigins([]string{"https://a.b"})
	require.NoError(t, err)
	require.False(t, some.Match("https://aXb"), "a dot is a dot")
	require.False(t, some.Match("https://a.b.evil.example"))
}
