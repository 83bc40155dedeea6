package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFieldHasAllPages(t *testing.T) {
	t.Parallel()
	a := newAging(t, false, "--projections=false")
	a.run("channel declare jobs")
	a.Exits(exitOK, strings.Repeat(`{"email":"eve"}`+"\n", 1001), "publish", "jobs", "--lines")
	for list, page := range map[string]int{"peek jobs": 100, "find --payload email=eve": 20} {
		run := func(code int, flags string) string { return a.Exits(code, "", strings.Fields(list+flags)...).Out }
		assert.Len(t, strings.Fields(run(exitOK, " --field messageId")), 1001, list)
		assert.Len(t, strings.Fields(run(exitOK, " --field messageId --limit 7")), 7, list)
		run(exitRefused, "")
		var first struct{ Messages []json.RawMessage }
		require.NoError(t, json.Unmarshal([]byte(run(exitRefused, " -o json")), &first))
		assert.Len(t, first.Messages, page, list)
		run(exitOK, fmt.Sprint(" --limit ", page))
	}
	assert.Len(t, strings.Fields(a.Leat("peek", "jobs", "--field", "nextCursor")), 1, "a field of the list is that of its first page")
}

func TestExitCodeOfAnAnswerThatWasCut(t *testing.T) {
	t.Parallel()
	omitted := func(reason string) string { return fmt.Sprintf(`{"omitted":[{"reason":%q,"detail":"cut"}]}`, reason) }
	const preview = `{"messages":2,"preview":{"messages":[{"messageId":1}]}}`
	for _, c := range []struct {
		line, response string
		want           int
	}{
		{"config history", omitted("rights"), exitOK},
		{"config history", omitted("retention"), exitOK},
		{"config history --since 2020-01-01", omitted("retention"), exitRefused},
		{"config history", omitted("gap"), exitRefused},
		{"config history", omitted("of a later release"), exitRefused},
		{"consumers --field consumer", omitted("limit"), exitRefused},
		{"consumers --limit 5", omitted("limit"), exitOK},
		{"dead-letters count --limit 5", `{"complete":false}`, exitRefused},
		{"peek q --limit 1", `{"messages":[{}],"nextCursor":"x"}`, exitOK},
		{"peek q --limit 2", `{"messages":[{}],"nextCursor":"x"}`, exitRefused},
		{"find --key k", `{"complete":true}`, exitNoResult},
		{"find --key k -o csv", `{"missing":[[1,2]]}`, exitRefused},
		{"find --key k --across-gaps", `{"missing":[[1,2]]}`, exitNoResult},
		{"find --key k --since 2020-01-01", omitted("retention"), exitRefused},
		{"trace 1 --flow --limit 5", `{"truncated":true}`, exitRefused},
		{"key show s k", `{"gaps":[{"from":1,"to":1,"cause":"erasure"}]}`, exitOK},
		{"key show s k --from 1", `{"gaps":[{"from":1,"to":1,"cause":"retention"}]}`, exitRefused},
		{"republish start q q --id 1,2 --dry-run --field preview.messages.messageId", preview, exitRefused},
		{"republish start q q --id 1,2 --dry-run --field messages", preview, exitOK},
		{"reconcile q r", `{"dropped":true}`, exitOK},
		{"reconcile q r --since 2020-01-01", `{"dropped":true}`, exitRefused},
		{"reconcile q r", `{"behind":"projection"}`, exitRefused},
		{"reconcile q r", `{"behind":"projection","missing":[{}]}`, exitDifferent},
	} {
		broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintln(w, c.response)
		}))
		got := command(t.Context(), "", append(strings.Fields(c.line), "--url", broker.URL)...)
		broker.Close()
		assert.Equal(t, c.want, got.Code, "%s with %s: %s", c.line, c.response, got.Errs)
	}
}

// On a busy broker, some transaction may always be open. Only those that hold back earlier events matter.
func TestReconcileWaitsForEarlierTransactions(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/status" {
			fmt.Fprintln(w, `{"database":{"now":"2026-03-01T00:00:03Z"}}`)
			return
		}
		fmt.Fprintf(w, `{"behind":"transaction","asOf":"2026-03-01T00:00:0%[1]dZ","messages":%[1]d}`, requests.Add(1))
	}))
	defer broker.Close()
	got := command(t.Context(), "", "reconcile", "q", "r", "--field", "messages", "--url", broker.URL)
	assert.Equal(t, exitOK, got.Code, got.Errs)
	assert.Equal(t, "3\n", got.Out)
}
