package httpapi

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/queries"
)

func TestOnlyAHiddenSessionHasNoBlockingTime(t *testing.T) {
	t.Parallel()
	status := &databaseStatus{Status: queries.Status{Now: time.Now()}}
	seconds := func(state string, since *time.Time) float64 {
		return blockingSeconds(status, &eventstore.Holder{PID: 1, State: state, Since: since})
	}
	require.InDelta(t, 60, seconds("idle in transaction", new(status.Now.Add(-time.Minute))), 0)
	require.Zero(t, seconds("idle", nil), "its transaction has just ended")
	require.Zero(t, seconds("active", nil), "its commit is about to return")
	require.True(t, math.IsNaN(seconds("", nil)))
	require.True(t, math.IsNaN(seconds("disabled", nil)))
}
