package readbudget_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/readbudget"
)

const mib = 1 << 20

// inBubble runs a test on a fake clock, with a pool of 48 MiB.
func inBubble(t *testing.T, test func(t *testing.T, pool *readbudget.Pool)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, readbudget.New(48*mib)) })
}

func begin(t *testing.T, pool *readbudget.Pool, client *readbudget.Client) *readbudget.Hold {
	t.Helper()
	hold, err := pool.Read(t.Context(), client, readbudget.MinChunk)
	assert.NoError(t, err)
	t.Cleanup(hold.Release)
	return hold
}

// blockedClient is a client with a write that does not return.
type blockedClient struct {
	readbudget.Client
	interrupted atomic.Bool
}

// holdFor charges a page to a new client, which takes bytes from the kernel's buffer only if it is slow, and not stalled.
func holdFor(t *testing.T, pool *readbudget.Pool, bytes int, slow bool) *blockedClient {
	t.Helper()
	c := &blockedClient{}
	unsent := mib
	c.Unsent = func() int {
		if slow {
			unsent--
		}
		return unsent
	}
	c.Interrupt = func() { c.interrupted.Store(true) }
	begin(t, pool, &c.Client).Release() // a first page that fits into the kernel's buffer
	begin(t, pool, &c.Client).Add(bytes)
	c.BeginWrite()
	return c
}

func TestPagesShrinkSoThatSmallMessagesNeverWait(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		began := time.Now()
		var sizes []int
		for range 1000 {
			hold := begin(t, pool, nil)
			sizes = append(sizes, readbudget.PageBytes(readbudget.WithHold(t.Context(), hold), 16*mib))
			hold.Add(2 * hold.PageBytes())
		}
		require.Equal(t, 8*mib, sizes[0])
		require.LessOrEqual(t, 2*sizes[999], readbudget.Allowance)
		require.LessOrEqual(t, pool.Used(), 24*mib)
		require.Zero(t, time.Since(began))
	})
}

func TestOnlyStalledClientsYieldAndOnlyToWaitingReaders(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		small, slow, stalled := holdFor(t, pool, readbudget.Allowance, false), holdFor(t, pool, 40*mib, true), holdFor(t, pool, 40*mib, false)
		<-time.After(time.Hour)
		require.False(t, stalled.interrupted.Load(), "nobody needs its memory")

		began := time.Now()
		begin(t, pool, nil)
		require.LessOrEqual(t, time.Since(began), 2*time.Second)
		synctest.Wait()
		require.True(t, stalled.interrupted.Load())
		require.False(t, slow.interrupted.Load())
		require.False(t, small.interrupted.Load())
	})
}

// A client that reads 5 KB a second shows progress only every 26 s.
func TestKnownSlowClientsOutlastStalledOnes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		reading, committing := holdFor(t, pool, 10*mib, false), holdFor(t, pool, 10*mib, false)
		<-time.After(26 * time.Second)
		reading.EndWrite()
		reading.BeginWrite()
		committing.MarkSlow()
		<-time.After(10 * time.Second)
		for range 10 {
			holdFor(t, pool, 20*mib, false)
		}
		require.False(t, reading.interrupted.Load())
		require.False(t, committing.interrupted.Load())
	})
}

func TestSlowClientsDoNotBlockAllOthersForLong(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		began := time.Now()
		first := holdFor(t, pool, 200*mib, true)
		second := holdFor(t, pool, 200*mib, true)
		require.Zero(t, time.Since(began), "one page does not fill the pool")
		begin(t, pool, nil)
		require.Equal(t, 10*time.Second, time.Since(began))
		synctest.Wait()
		require.NotEqual(t, first.interrupted.Load(), second.interrupted.Load())
	})
}

func TestANewcomerPassesACrowdOfStalledClients(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		var served atomic.Int64
		for range 100 {
			go func() {
				holdFor(t, pool, 20*mib, false)
				assert.LessOrEqual(t, pool.Used(), (48+3*20)*mib, "at most three reads begin below the limit")
				served.Add(1)
			}()
		}
		<-time.After(time.Millisecond)
		began := time.Now()
		begin(t, pool, &readbudget.Client{}).Release()
		require.LessOrEqual(t, time.Since(began), 8*time.Second)
		<-time.After(3 * time.Minute)
		require.EqualValues(t, 100, served.Load())
	})
}

func TestSlowReadsLoseTheirTurn(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		for range 3 {
			begin(t, pool, nil)
		}
		impatient, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		began := time.Now()
		_, err := pool.Read(impatient, nil, readbudget.MinChunk)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		begin(t, pool, nil)
		require.Equal(t, time.Second, time.Since(began))
	})
}

// On a busy machine, a huge message takes longer to read than an ordinary turn lasts.
func TestSlowReadsOfHugeMessagesDoNotPileUp(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		var reading atomic.Int64
		var readers sync.WaitGroup
		began := time.Now()
		for range 100 {
			readers.Go(func() {
				hold := begin(t, pool, nil)
				most := int64(6) // until the first page shows its size
				if time.Since(began) > 3*time.Second {
					most = 1
				}
				assert.LessOrEqual(t, reading.Add(1), most)
				<-time.After(1500 * time.Millisecond)
				reading.Add(-1)
				hold.Add(20 * mib)
				hold.Release()
			})
		}
		readers.Wait()
	})
}

// A response that gives up its first turn, to take one for each chunk, says nothing about the size of pages.
func TestUnusedTurnsAllowNoMoreReads(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		var reading atomic.Int64
		var readers sync.WaitGroup
		for range 100 {
			readers.Go(func() {
				unused := begin(t, pool, nil)
				<-time.After(time.Millisecond)
				unused.Release()
				hold := begin(t, pool, nil)
				assert.LessOrEqual(t, reading.Add(1), int64(3))
				<-time.After(100 * time.Millisecond)
				reading.Add(-1)
				hold.Add(20 * mib)
				hold.Release()
			})
		}
		readers.Wait()
	})
}

func TestOptionalMemoryTakesOnlyTheFirstHalf(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T, pool *readbudget.Pool) {
		first, second := pool.Hold(nil), pool.Hold(nil)
		require.True(t, first.TryAdd(24*mib))
		require.True(t, second.TryAdd(readbudget.Allowance))
		require.False(t, second.TryAdd(mib))
		first.Add(-2 * mib)
		require.True(t, second.TryAdd(mib))
		first.Release()
		second.Release()
		second.Add(mib)
		require.Zero(t, pool.Used())
	})
}
