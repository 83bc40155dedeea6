package cli

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// Each of these signs is all that some configuration of nginx leaves.
func TestOpenBrokerRefusesSignsOfAProxy(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--allow-host", "192.0.2.1,2001:DB8::1")
	get := func(path, rest string) (status int, page string) {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(broker.URL, "http://"))
		require.NoError(t, err)
		defer conn.Close()
		_, err = fmt.Fprintf(conn, "GET %s %s\r\nAccept: text/html,*/*\r\n\r\n", path, rest)
		require.NoError(t, err)
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, response.Header.Get("Content-Type") + string(body)
	}
	for rest, want := range map[string]int{
		"HTTP/1.0\r\nHost: localhost":                        401,
		"HTTP/1.1\r\nHost: localhost\r\nX-Real-IP: 10.1.2.3": 401,
		"HTTP/1.1\r\nHost: 192.0.2.1\r\nVia: 1.1 edge":       401,
		"HTTP/1.1\r\nHost: 203.0.113.7":                      421,
		"HTTP/1.1\r\nHost: [2001:db8::2]:80":                 421,
	} {
		status, page := get("/v1/channels", rest)
		require.Equal(t, want, status, rest)
		require.Regexp(t, `(?s)^text/html.*leat user create`, page, rest)
		status, _ = get("/livez", rest)
		require.Equal(t, http.StatusOK, status, rest)
	}
	for _, host := range []string{"192.0.2.1:80", "[2001:db8::1]", "127.0.0.2", "[::1]:8080"} {
		status, _ := get("/v1/nowhere", "HTTP/1.1\r\nHost: "+host)
		require.Equal(t, http.StatusNotFound, status, host)
	}
}
