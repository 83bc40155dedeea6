package amqp_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
)

// trySockets opens each WebSocket endpoint, once with a token and once with a single-use ticket. If the channel belongs
// to another tenant, the broker must close the socket exactly as if the channel did not exist.
func (u tenant) trySockets(doc document, user string) {
	u.t.Helper()
	tried := 0
	for route, methods := range doc.Paths {
		if methods["get"].Responses["101"] == nil {
			continue
		}
		tried++
		name := "salaries"
		if strings.HasPrefix(route, "/v1/streams/") {
			name = "ledger"
		}
		for _, byTicket := range []bool{false, true} {
			first := func(channel string) socketFrame {
				return u.firstFrame(parameter.ReplaceAllString(route, channel), byTicket)
			}
			if user == "owner" {
				require.NotEqual(u.t, api.FrameError, first("shop."+name).Type, "the requests for %s would not find a leak", route)
			}
			foreign, absent := first("payroll."+name), first("payroll."+absentName.Replace(name))
			require.Equal(u.t, api.FrameError, foreign.Type, "%s opens %s", user, route)
			require.NotZero(u.t, foreign.Close, "%s: %s", user, route)
			require.Equal(u.t, absent.Problem.Detail, absentName.Replace(foreign.Problem.Detail), "%s learns that something exists: %s", user, route)
		}
	}
	require.GreaterOrEqual(u.t, tried, 2)
}

type socketFrame struct {
	Type    string
	Close   int
	Problem struct{ Detail string }
}

// firstFrame opens a WebSocket, and reads one frame.
func (u tenant) firstFrame(path string, byTicket bool) (frame socketFrame) {
	u.t.Helper()
	ctx, cancel := context.WithTimeout(u.t.Context(), timeout)
	defer cancel()
	address, header := must(url.Parse(u.URL()+path)), http.Header{}
	address.User = nil // remove the administrator's password, which the client's URL contains
	if u.token != "" && byTicket {
		var made api.Ticket
		require.NoError(u.t, json.Unmarshal([]byte(u.send(request{method: "POST", path: "/v1/tickets"}).body), &made))
		require.NotEmpty(u.t, made.Ticket)
		address.RawQuery = url.Values{"ticket": {made.Ticket}}.Encode()
	} else if u.token != "" {
		header.Set("Authorization", "Bearer "+u.token)
	}
	conn, _, err := websocket.Dial(ctx, address.String(), &websocket.DialOptions{HTTPHeader: header}) //nolint:bodyclose // Dial closes it
	require.NoError(u.t, err, path)
	defer func() { _ = conn.CloseNow() }()
	_, text, err := conn.Read(ctx)
	require.NoError(u.t, err, path)
	require.NotContains(u.t, string(text), marker, path)
	require.NoError(u.t, json.Unmarshal(text, &frame))
	return frame
}
