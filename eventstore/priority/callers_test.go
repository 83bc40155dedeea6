package priority_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/priority"
)

func TestOnlyAFloodIsLimited(t *testing.T) {
	t.Parallel()
	var limit priority.CallerLimit
	adjust := func(waiting int) {
		for range 10 {
			limit.Adjust(waiting, true)
		}
	}
	adjust(500)
	require.Equal(t, 6000, limit.Of(6000))
	adjust(6000)
	require.Equal(t, 128, limit.Of(6000))
	require.Equal(t, 500, limit.Of(500))
}

// This test is not parallel, because the scheduler belongs to the whole process.
func TestSaturatedFollowsTheScheduler(t *testing.T) {
	var (
		stop     atomic.Bool
		spinners sync.WaitGroup
	)
	for range 10 * runtime.GOMAXPROCS(0) {
		spinners.Go(func() {
			for !stop.Load() {
				runtime.Gosched()
			}
		})
	}
	saturated := priority.Saturated()
	stop.Store(true)
	spinners.Wait()
	require.True(t, saturated)
	require.Eventually(t, func() bool { return !priority.Saturated() }, time.Minute, time.Millisecond)
}
