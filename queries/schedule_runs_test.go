package queries

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
)

func TestOnlySomeProvisionalRunsAreReadAgain(t *testing.T) {
	t.Parallel()
	const unknown, final = 1000, 1001
	runs := []eventstore.MessageID{0, unknown, final}
	known := map[eventstore.MessageID]runOutcome{final: {}}
	for id := eventstore.MessageID(2 * maxRereadRuns); id > 0; id-- {
		runs = append(runs, id)
		known[id] = runOutcome{provisional: true, readAt: time.Unix(int64(id), 0)}
	}
	want := []eventstore.MessageID{unknown}
	for id := range eventstore.MessageID(maxRereadRuns) {
		want = append(want, id+1)
	}
	require.Equal(t, want, runsToRead(runs, known))
}
