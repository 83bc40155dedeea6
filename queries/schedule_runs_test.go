package queries

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

func TestOnlySomeProvisionalRunsAreReadAgain(t *testing.T) {
	t.Parallel()
	const unknown, final = 1000, 1001
	runs := []domain.MessageID{0, unknown, final}
	known := map[domain.MessageID]runOutcome{final: {}}
	for id := domain.MessageID(2 * maxRereadRuns); id > 0; id-- {
		runs = append(runs, id)
		known[id] = runOutcome{provisional: true, readAt: time.Unix(int64(id), 0)}
	}
	want := []domain.MessageID{unknown}
	for id := range domain.MessageID(maxRereadRuns) {
		want = append(want, id+1)
	}
	require.Equal(t, want, runsToRead(runs, known))
}
