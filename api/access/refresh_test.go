package access

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWaitingLoginNeedsOnlyOneRefresh(t *testing.T) {
	t.Parallel()
	arrived := time.Now()
	g := &Guard{}
	g.freshAt.Store(new(arrived.Add(time.Millisecond)))
	g.refreshMu.Lock()
	result := make(chan error, 1)
	go func() { result <- g.refreshSince(t.Context(), arrived) }()
	require.Eventually(t, func() bool { return len(result) > 0 }, time.Minute, time.Millisecond)
	require.NoError(t, <-result)
}
