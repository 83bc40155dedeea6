package httpapi

import (
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// With max-stale, a response is served from the cache for 50 times as long as it took to compute.
func TestCostlyResponsesStayLonger(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var shared responseCache
		shared.put("cheap", &cachedResponse{computedAt: time.Now(), computeTime: time.Millisecond})
		shared.put("costly", &cachedResponse{computedAt: time.Now(), computeTime: time.Second})
		served := func(key, control string) bool {
			wanted, _ := parseCacheControl(http.Header{"Cache-Control": {control}})
			return wanted.accepts(shared.entries[key])
		}
		<-time.After(30 * time.Second)
		require.True(t, served("costly", "max-age=5, max-stale=60"))
		require.False(t, served("costly", "max-age=5, max-stale=20"))
		require.False(t, served("costly", "max-age=5"))
		require.False(t, served("cheap", "max-age=5, max-stale=60"))
		<-time.After(30 * time.Second)
		require.False(t, served("costly", "max-age=5, max-stale=60"))
	})
}

// A computation that has begun before a command must not serve the requests after it. Those share the next one.
func TestRequestsShareNoEarlierComputation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var shared responseCache
		var requests sync.WaitGroup
		computations := 0
		got := make([]int, 10)
		for i := range got {
			requests.Go(func() {
				response, _ := shared.get("overview", freshness{arrivedAt: time.Now()}, func() (*cachedResponse, error) {
					computations++
					<-time.After(time.Minute)
					return &cachedResponse{status: computations}, nil
				})
				got[i] = response.status
			})
			<-time.After(time.Second)
		}
		requests.Wait()
		require.Equal(t, []int{1, 2, 2, 2, 2, 2, 2, 2, 2, 2}, got)
	})
}
