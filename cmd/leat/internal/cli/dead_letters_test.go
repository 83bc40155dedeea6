package cli

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/commands"
	"leat/migrations/dbtest"
)

// An operator can list dead letters, recover one or all of them, send them to another
// channel, and delete them.
func TestDeadLettersByHand_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Leat("channel", "declare", "repair")
	for i := range 5 {
		broker.Leat("publish", "orders", fmt.Sprint(i), "--key", fmt.Sprint("customer-", i))
		broker.Leat("nack", "orders", broker.Take("orders").Receipt, "--action", "deadLetter", "--reason", "no such customer\n"+strings.Repeat("main.main()\n", 80))
	}
	require.Contains(t, broker.Leat("dead-letters", "list", "orders"), `rejected: "no such customer\nmain.main()\nmain.main()\nmain.…  0`+"\n", "a table people can read")
	dead := clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders", "--after", "1h").DeadLetters
	require.Len(t, dead, 5)
	require.Empty(t, clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders", "--before", "1h").DeadLetters)

	id := dead[0].MessageID.String()
	require.Contains(t, broker.Leat("dead-letters", "recover", "orders", "--id", id), "1 recovered")
	again := broker.Exits(exitRefused, "", "dead-letters", "recover", "orders", "--id", id)
	require.Contains(t, again.Out, "message_not_dead")
	broker.Exits(exitFailed, "to must not be empty", "dead-letters", "recover", "orders", "--all", "--to", "")
	broker.Exits(exitUsage, "", "dead-letters", "purge", "orders", "--key", "customer-1", "--reason", "", "--yes")
	require.EqualValues(t, 1, clitest.Value[api.RecoverResult](broker, "dead-letters", "recover", "orders", "--key", "customer-1").Recovered)
	require.Contains(t, broker.Leat("dead-letters", "recover", "orders", "--id", dead[2].MessageID.String(), "--to", "repair"), "1 recovered")
	require.Contains(t, broker.Leat("dead-letters", "purge", "orders", "--id", dead[3].MessageID.String(), "--yes"), "1 removed")
	require.Contains(t, broker.Leat("dead-letters", "recover", "orders", "--all", "--ttl", "1h"), "1 recovered")
	require.Contains(t, broker.Leat("dead-letters", "recover", "orders", "--all"), "0 recovered")
	broker.Leat("verify")
}

// If an open circuit blocks the recovery of dead letters, the CLI suggests a command that works.
func TestRecoveryBehindACircuit(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders", "--mode", "fifo")
	broker.Leat("publish", "orders", "1", "--key", "ann")
	broker.Leat("nack", "orders", broker.Take("orders").Receipt, "--action", "deadLetter", "--reason", "no stock")
	require.Contains(t, broker.Leat("circuit", "list"), "rejected: no stock")

	require.Regexp(t, `(?s)^0 recovered.*leat circuit list --queue=orders\n.*leat circuit close orders KEY\n$`,
		broker.Leat("dead-letters", "recover", "orders", "--all"))
	_, advice, _ := strings.Cut(broker.Leat("dead-letters", "recover", "orders", "--key", "ann"), ": leat ")
	broker.Leat(strings.Fields(advice)...)
	require.Empty(t, clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders").DeadLetters)
}

// A dead letter is corrected from an argument or a file. All its versions have one trace.
func TestCorrectADeadLetter(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `{"price":-1}`, "--key", "ann")
	reject := func() api.Delivery {
		d := broker.Take("orders")
		broker.Leat("nack", "orders", d.Receipt, "--action", "deadLetter")
		return d
	}
	first := reject().MessageID.String()
	require.Contains(t, broker.Leat("dead-letters", "correct", "orders", first, `{"price":0}`), "replaces dead letter "+first)
	second := reject()
	require.Equal(t, `{"price":0}`, string(second.Bytes()))

	file := filepath.Join(t.TempDir(), "order.json")
	require.NoError(t, os.WriteFile(file, []byte("\ufeff{\"price\": 19.90}\n"), 0o600))
	broker.Leat("dead-letters", "correct", "orders", second.MessageID.String(), "--file", file, "--key", "bob")
	third := broker.Take("orders")
	require.Equal(t, "bob {\"price\": 19.90}\n", third.RoutingKey+" "+string(third.Bytes()))

	trace := broker.Leat("trace", first)
	require.Regexp(t, fmt.Sprintf(`replaced by correction %d .*\n  %[1]d .* published as correction of %s `, second.MessageID, first), trace)
	require.Equal(t, trace, broker.Leat("trace", third.MessageID.String()))

	broker.Leat("nack", "orders", third.Receipt, "--action", "deadLetter")
	require.Contains(t, broker.Exits(exitOK, "", "dead-letters", "correct", "orders", third.MessageID.String(), "{price:1}").Errs, "the payload is not JSON")
	require.Equal(t, "text/plain; charset=utf-8", broker.Take("orders").ContentType)
	broker.Leat("verify")
}

func TestCorrectWarnsOfMistypedJSON(t *testing.T) {
	t.Parallel()
	const mistyped = "{\n  \"order\": 7,,\n}\n"
	for name, c := range map[string]struct {
		deadType string // "" if the user may not read the dead letter
		args     []string
		warns    bool
	}{
		"argument":         {api.ContentJSON, []string{mistyped}, true},
		"file":             {api.ContentJSON, []string{"--file", "-"}, true},
		"unreadable":       {"", []string{mistyped}, true},
		"declared as JSON": {"text/plain", []string{mistyped, "--content-type", api.ContentJSON}, true},
		"declared as text": {api.ContentJSON, []string{mistyped, "--content-type", "text/plain"}, false},
		"keeps its type":   {"application/yaml", []string{mistyped}, false},
		"ordinary text":    {"", []string{"hello"}, false},
		"valid":            {api.ContentJSON, []string{"{}"}, false},
		"only the type":    {"text/plain", []string{"--content-type", api.ContentJSON}, true},
		"only the key":     {"text/plain", []string{"--key", "ann"}, false},
	} {
		broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && c.deadType == "" {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			fmt.Fprintf(w, `{"messageId":8,"contentType":%q,"payloadBase64":%q}`, c.deadType, base64.StdEncoding.EncodeToString([]byte(mistyped)))
		}))
		got := command(t.Context(), mistyped, append([]string{"dead-letters", "correct", "orders", "7", "--url", broker.URL}, c.args...)...)
		broker.Close()
		require.Equal(t, exitOK, got.Code, got.Errs)
		if c.warns {
			require.Contains(t, got.Errs, "warning: the payload is not JSON: line 2: ", name)
		} else {
			require.Empty(t, got.Errs, name)
		}
	}
}

// --id takes more ids than one request does, and the command has one result.
func TestDeadLettersByListOfIDs_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	const n = commands.MaxMessageIDs + 1
	export := func(args ...string) string {
		path := filepath.Join(t.TempDir(), "export.csv")
		require.NoError(t, os.WriteFile(path, []byte(broker.Leat(append(args, "-o", "csv")...)), 0o600))
		return "@" + path
	}
	rejectAll := func() {
		for range 2 {
			_, err := pool.Exec(t.Context(), `select leat.nack('orders', array(select receipt from leat.poll('orders', 600)), 'deadLetter')`)
			require.NoError(t, err)
		}
	}
	broker.Leat("channel", "declare", "failed")
	broker.Leat("channel", "declare", "orders")
	_, err := pool.Exec(t.Context(), `select leat.publish('orders', i::text) from generate_series(1, $1) i`, n)
	require.NoError(t, err)

	empty := filepath.Join(t.TempDir(), "empty")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	rejectAll()
	require.Equal(t, "0 recovered\n", broker.Leat("dead-letters", "recover", "orders", "--id", "@"+empty))
	require.Equal(t, "0 removed\n", broker.Leat("dead-letters", "purge", "orders", "--id", "@"+empty))
	require.EqualValues(t, n, clitest.Value[api.RecoverResult](broker, "dead-letters", "recover", "orders", "--id", export("dead-letters", "list", "orders")).Recovered)

	broker.Leat("channel", "alter", "orders", "--dead-letter-to", "failed", "--dead-letter-keep=false")
	rejectAll()
	result := broker.Exits(exitRefused, "", "dead-letters", "return", "failed", "--id", export("peek", "failed"), "--id", "1")
	require.Regexp(t, `^1001 returned, 1 left\n1001 to orders\nmessage 1 left \(not_found\).*\n$`, result.Out)

	broker.Leat("channel", "alter", "orders", "--dead-letter-keep")
	rejectAll()
	require.Equal(t, "1001 removed\n", broker.Leat("dead-letters", "purge", "orders", "--yes", "--id", export("dead-letters", "list", "orders")))
}
