package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// The age of an event is computed by the clock of the database, which differs from the
// clock of the command here.
func TestAgesByTheDatabasesClock(t *testing.T) {
	t.Parallel()
	asked := make(chan string, 1)
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/status" {
			_, _ = fmt.Fprint(w, `{"database":{"now":"2001-02-03T12:00:00Z"}}`)
			return
		}
		asked <- r.URL.RawQuery
		w.WriteHeader(http.StatusNotFound)
	}))
	t.Cleanup(broker.Close)
	for _, args := range []string{
		"log --since 1h", "stats --since 1h", "dead-letters list q --after 1h", "peek q --as-of 1h", "tail s --from 1h",
	} {
		command(t.Context(), "", append(strings.Fields(args), "--url", broker.URL)...)
		require.Contains(t, <-asked, "2001-02-03T11%3A00%3A00Z", args)
	}
}

func TestATimeFromATableSelectsItsEvent(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	id := strings.TrimSpace(broker.Leat("publish", "orders", "1", "--field", "messageId"))
	shown := regexp.MustCompile(`\S+T\d\d:\S+`).FindString(broker.Leat("log", "--message", id, "-o", "table"))

	broker.Leat("message", id, "--as-of", shown)
	require.Contains(t, broker.Leat("log", "--channel", "orders", "--since", shown), "published")
	require.NotContains(t, broker.Leat("log", "--channel", "orders", "--until", shown), "published")
	for _, args := range [][]string{{"message", id}, {"trace", id}} {
		require.Contains(t, broker.Leat(args...), shown, args)
	}
}
