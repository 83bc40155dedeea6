package cli

import (
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// Names may have characters that mean something in a URL, a pattern, SQL, YAML or a shell.
func TestAnyName_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	names := []string{"a/b?c=%2F#d", "100%25", "My.Message, My.Assembly_subscription", `it's "q" \ $(x) 🐇`, "#", "a.*"}
	for _, name := range names {
		stream := name + "~"
		broker.Leat("channel", "declare", "--mode", "fifo", name)
		broker.Leat("channel", "declare", "--kind", "stream", stream)
		broker.Leat("link", "declare", name, stream)
		broker.Sendf("POST /v1/channels/"+url.PathEscape(name)+"/messages", `{"messages":[{"payload":1}]}`)
		_, err := pool.Exec(t.Context(), `select leat.publish($1, '2')`, name)
		require.NoError(t, err)
		require.Regexp(t, ` 1\n.* 2\n$`, broker.Leat("consume", "--count", "2", name), "over a WebSocket")
		broker.Leat("point", "create", "--from", "earliest", stream, name)
		require.Regexp(t, ` 1\n.* 2\n$`, broker.Leat("tail", "--point", name, "--count", "2", stream))
		require.Contains(t, broker.Leat("log", "--channel", name, "-o", "table"), name)
		require.Contains(t, command(t.Context(), "", "__complete", "--url", broker.URL, "ack", "").Out, name+"\n")
	}
	exported := broker.Leat("config", "export")
	require.Contains(t, broker.Exits(exitOK, exported, "config", "plan", "-").Out, "nothing to change")

	// A permission for a channel with wildcard characters in its name grants nothing on other channels that the name
	// would match as a pattern.
	token := func(name string, args ...string) []string {
		file := filepath.Join(t.TempDir(), name)
		secret := broker.Leat(append([]string{"user", "create", name, "--token"}, args...)...)
		require.NoError(t, os.WriteFile(file, []byte(secret), 0o600))
		return []string{"--token-file", file}
	}
	admin := token("ann", "--role", "admin")
	shop := token("shop", append(admin, "--allow", "publish:*", "--allow", "publish:a.b")...)
	for name, code := range map[string]int{"#": exitOK, "100%25": exitOK, "a.*": exitFailed, "My.Message, My.Assembly_subscription": exitFailed} {
		broker.Exits(code, "", append([]string{"publish", name, "3"}, shop...)...)
	}
	require.NotContains(t, broker.Leat(append([]string{"channel", "list"}, shop...)...), "a.*")
}
