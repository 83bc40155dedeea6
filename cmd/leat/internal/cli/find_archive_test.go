package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// searchUntilComplete pages through a search as the API describes it, and returns the count of its messages and the last page.
func searchUntilComplete(t *testing.T, broker *clitest.Process, condition string) (count int, page api.Found) {
	t.Helper()
	for rest := ""; !page.Complete; rest = fmt.Sprintf(`,"from":%d,"to":%d,"beforeId":%d`, page.From, page.Searched-1, page.BeforeID) {
		page = clitest.Decode[api.Found](t, broker.Sendf("POST /v1/find", `{%s,"limit":1%s}`, condition, rest))
		count += len(page.Messages)
		require.True(t, page.Complete || page.Searched > 1, "the next page would begin the search again: %+v", page)
	}
	return count, page
}

// A question without a start is about all history, but what is recent does not need the archive.
func TestSearchesWithoutAStart(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	order := func() string {
		id := strings.TrimSpace(a.Leat("publish", "orders", `{"email":"eve"}`, "--key", "eve", "--field", "messageId"))
		a.run("purge orders --yes")
		return id
	}
	a.run("channel declare orders")
	old := order()
	a.expireAll()
	recent := order()
	a.run("channel alter orders --lease 2m", "channel alter orders --lease 3m")
	answer := func(code int, line string) []string {
		got := a.Exits(code, "", strings.Fields(line)...)
		assert.True(t, code != exitOK || got.Errs == "" || strings.Contains(line, "-n 1") || strings.Contains(line, "--limit 1"), "%s: %s", line, got.Errs)
		return strings.Fields(got.Out)
	}
	const (
		search  = "find --payload email=eve --field messageId"
		reverse = "log --key eve --field position -r"
		changes = "config history orders --field action"
	)
	later := " --until " + time.Now().Add(72*time.Hour).Format(time.RFC3339)
	for _, line := range []string{search, search + later, "find --key eve --field messageId" + later, "find --ended purged --field messageId", reverse, reverse + " -n 5"} {
		assert.Equal(t, []string{recent, old}, answer(exitOK, line), line)
	}
	assert.Equal(t, []string{old, recent}, answer(exitOK, "log --kind published --field position"))
	assert.Equal(t, []string{"change", "change", "create"}, answer(exitOK, changes))
	count, last := searchUntilComplete(t, a.Process, `"text":"eve"`)
	assert.Equal(t, 2, count)
	assert.Empty(t, last.Omitted)
	s := &shop{audited: a, values: strings.NewReplacer()}
	assert.Len(t, s.pages("/v1/events?routingKey=eve&order=desc&follow=true", "events"), 2)
	assert.Len(t, parseCSV(t, s.download("GET", "/v1/events?routingKey=eve", "")), 2)
	assert.Len(t, parseCSV(t, s.download("POST", "/v1/find", `{"text":"eve"}`)), 2)

	// Without a filter, the log begins in the database.
	assert.Contains(t, a.Exits(exitRefused, "", "log").Errs, "See --since.")
	assert.Len(t, answer(exitOK, "log -r -n 1 --field position"), 1)

	dir := filepath.Join(a.dir, "continuous")
	require.NoError(t, os.Rename(dir, dir+".away"))
	clitest.WriteFile(t, dir, "")
	for _, line := range []string{search, reverse} {
		assert.Equal(t, []string{recent}, answer(exitOK, line+" -n 1"), line)
	}
	assert.Equal(t, []string{"change"}, answer(exitOK, changes+" --limit 1"))
	assert.Equal(t, []string{recent}, answer(exitRefused, search))
	assert.Equal(t, []string{"change", "change"}, answer(exitRefused, changes))
	assert.Equal(t, []string{recent}, answer(exitFailed, reverse+" -n 5"))
	answer(exitFailed, "find --key nobody")
}

func TestSearchesEndAtAnArchiveThatBeganAfterRetention_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, false)
	s.dropClosed()
	require.NotContains(t, s.Exits(0, "", "log", "--kind", "log.dropped", "-o", "table").Out, "dedupWindows")
	want, _ := searchUntilComplete(t, s.Process, `"routingKey":"ada"`)
	url := clitest.Value[api.Status](s.Process, "status").DatabaseURL
	s.Process = clitest.Serve(t, "--database-url", url, "--archive", s.dir, "--archive-interval", "200ms")
	require.Eventually(t, func() bool {
		return s.SQL(`select count(*) from leat.archiver where archived_to > 0`) == "1"
	}, timeout, 20*time.Millisecond)
	count, last := searchUntilComplete(t, s.Process, `"routingKey":"ada"`)
	require.Equal(t, want, count)
	require.Len(t, last.Omitted, 1)
	require.Equal(t, "retention", last.Omitted[0].Reason)

	require.Len(t, s.pages("/v1/events?routingKey=ada&order=desc", "events"), 1)
	for _, line := range []string{"log --key ada", "log --key ada -r", "log --key ada -r -n 5", "config history"} {
		assert.Contains(t, s.Exits(exitOK, "", strings.Fields(line)...).Errs, "Retention has dropped the events before", line)
		s.Exits(exitRefused, "", strings.Fields(line+" --since 2020-01-01")...)
	}
}
