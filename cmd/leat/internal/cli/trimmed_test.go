package cli

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestAStartInTheTrimmedPartWarns(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	p := clitest.Serve(t, "--database-url", database)
	p.Leat("channel", "declare", "sales", "--kind", "stream")
	for range 3 {
		p.Leat("publish", "sales", "1")
	}
	sales := clitest.Value[api.StreamPage](p, "peek", "sales").Messages
	p.Leat("point", "create", "sales", "totals", "--from", "earliest")
	p.Leat("channel", "alter", "sales", "--retention-messages", "1")
	require.Eventually(t, func() bool {
		_, err := pool.Exec(t.Context(), `select leat_core.trim_streams(10)`)
		return err == nil && clitest.Value[api.Channel](p, "channel", "show", "sales").Stream.First == 2
	}, clitest.Timeout, 10*time.Millisecond)

	const warning = ": retention has removed the messages before offset 2\n"
	lastGone := sales[1].PublishedAt
	for from, want := range map[string]string{
		"earliest":                        "warning: sales" + warning,
		lastGone.Format(time.RFC3339Nano): "warning: sales" + warning,
		lastGone.Add(time.Microsecond).Format(time.RFC3339Nano): "",
		"2": "",
	} {
		for _, command := range []string{
			"tail sales --count 1 --field offset", "peek sales --field messages.offset",
			"point create sales new --field next", "point reset sales totals --field next",
		} {
			expected := clitest.Result{Out: "2\n", Errs: want}
			if !strings.HasPrefix(command, "point") && from != "earliest" && want != "" { // a list that lacks a part of its period
				expected.Code = exitRefused
				expected.Errs += "leat: the answer is incomplete\n"
			}
			require.Equal(t, expected, p.Exits(expected.Code, "", append(strings.Fields(command), "--from", from)...), "%s --from %s", command, from)
		}
		p.Leat("point", "delete", "sales", "new")
	}

	// Leat fails at a warning. An existing point ignores --from.
	p.Leat("point", "create", "sales", "totals", "--from", "earliest")
	p.Leat("tail", "sales", "--point", "totals", "--from", "earliest", "--count", "1")
	p.Leat("point", "create", "sales", "late", "--from", "latest")

	target := httptest.NewServer(http.NotFoundHandler())
	defer target.Close()
	defer target.CloseClientConnections()
	to := "nats://" + target.Listener.Addr().String() + "/SALES"
	file := `{"points": [{"stream": "sales", "point": "a"}, {"stream": "sales", "point": "b", "from": "latest"},
		{"stream": "sales", "point": "totals", "from": "earliest", "maxAttempts": 9}], "mirrors": {"m": {"stream": "sales", "target": "` + to + `"}}}`
	require.Regexp(t, `^warning: configuration: taken over .*: point sales "totals"\n`+
		`warning: sales "a"`+warning+`warning: sales "b": starts at .*\nwarning: m`+warning+"$", p.Exits(exitOK, file, "config", "apply", "-").Errs)
	p.Leat("mirror", "declare", "m", "--stream", "sales", "--to", to)
	require.Equal(t, "warning: sales"+warning, p.Exits(exitOK, "", "mirror", "declare", "n", "--stream", "sales", "--to", to+"2").Errs)
}
