package cli

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// searchUntilComplete pages through a search by key as the API describes it, and returns the last page.
func searchUntilComplete(t *testing.T, broker *clitest.Process, until time.Time) (page api.Found) {
	t.Helper()
	for to := ""; !page.Complete; to = fmt.Sprintf(`,"to":%d`, page.Searched-1) {
		status, text := broker.Try("POST /v1/find", fmt.Sprintf(`{"routingKey":"ada","until":%q%s}`, until.Format(time.RFC3339Nano), to))
		require.Equal(t, 200, status, text)
		page = clitest.Decode[api.Found](t, text)
		require.True(t, page.Complete || page.Searched > 1, "the next page would begin the search again: %s", text)
	}
	return page
}

func TestSearchByKeyEndsAtTheFirstPosition_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, true)
	first := clitest.Value[api.Event](s.Process, "log", "--to", "1")
	s.dropClosed()
	require.NotEmpty(t, searchUntilComplete(t, s.Process, first.At.Add(24*time.Hour+time.Millisecond)).Omitted)
}

func TestSearchByKeyEndsAtAnArchiveThatBeganAfterRetention_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, false)
	s.dropClosed()
	require.NotContains(t, s.Exits(0, "", "log", "--kind", "log.dropped", "-o", "table").Out, "dedupWindows")
	url := clitest.Value[api.Status](s.Process, "status").DatabaseURL
	archiving := clitest.Serve(t, "--database-url", url, "--archive", s.dir, "--archive-interval", "200ms")
	require.Eventually(t, func() bool {
		return s.SQL(`select count(*) from leat.archiver where archived_to > 0`) == "1"
	}, timeout, 20*time.Millisecond)
	last := searchUntilComplete(t, archiving, time.Now().Add(48*time.Hour))
	require.Len(t, last.Omitted, 1)
	require.Equal(t, "retention", last.Omitted[0].Reason)
}
