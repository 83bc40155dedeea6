package batch_test

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands/internal/batch"
)

const (
	busyChannel = iota
	quietChannel
)

type request struct{ channel, items, bytes, arrival int }

func (r request) Size() (items, weight int) { return r.items, r.bytes }

// line is a coalescer whose batches end only when the test asks for the next one.
type line struct {
	t         *testing.T
	coalescer batch.Coalescer[request]
	batches   chan []request
	callers   sync.WaitGroup
	arrivals  int
}

// newLine returns a line in which a first batch is running.
func newLine(t *testing.T) *line {
	t.Helper()
	l := &line{t: t, batches: make(chan []request)}
	l.coalescer = batch.Coalescer[request]{
		Parallel: 1, MaxItems: batch.MaxItems, MaxWeight: batch.MaxBytes,
		Start:   func(f func()) { go f() },
		Channel: func(r request) int { return r.channel },
		Run: func(requests []request) error {
			l.batches <- requests
			return nil
		},
	}
	l.submit(1, request{channel: busyChannel, items: 1})
	return l
}

func (l *line) submit(count int, r request) {
	for range count {
		l.arrivals++
		next := r
		next.arrival = l.arrivals
		l.callers.Go(func() { assert.NoError(l.t, l.coalescer.Submit(l.t.Context(), next)) })
		synctest.Wait()
	}
}

// finish ends the running batch and returns it, or nil if there is none.
func (l *line) finish() []request {
	defer synctest.Wait()
	select {
	case requests := <-l.batches:
		return requests
	default:
		return nil
	}
}

func (l *line) drain() (batches [][]request) {
	for requests := l.finish(); requests != nil; requests = l.finish() {
		batches = append(batches, requests)
	}
	l.callers.Wait()
	return batches
}

func TestLightChannelsAlternateWithTheOldestRequests(t *testing.T) {
	t.Parallel()
	for name, heavy := range map[string]request{"messages": {items: 1000}, "bytes": {items: 1, bytes: 1 << 20}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				l := newLine(t)
				l.submit(40, heavy)
				var batches [][]request
				for n := range 6 {
					l.submit(2, request{channel: quietChannel, items: 1})
					batches = append(batches, l.finish())
					for _, r := range batches[n] {
						require.Equal(t, []int{busyChannel, quietChannel}[n%2], r.channel, "batch %d", n)
					}
				}
				stored := slices.Concat(append(batches, l.drain()...)...)
				require.Len(t, stored, l.arrivals)
				latest := map[int]int{}
				for _, r := range stored {
					require.Greater(t, r.arrival, latest[r.channel])
					latest[r.channel] = r.arrival
				}
			})
		})
	}
}

func TestBatchesStayFullWithoutALightChannel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLine(t)
		for n := range 20 {
			l.submit(1, request{channel: n % 7, items: 1000})
		}
		require.Len(t, l.drain(), 1+20*1000/batch.MaxItems)
	})
}

func TestBatchesAreHalvedWhileALightChannelIsActive(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLine(t)
		l.submit(40, request{channel: busyChannel, items: 500})
		l.submit(1, request{channel: quietChannel, items: 1})
		l.finish()
		require.Equal(t, quietChannel, l.finish()[0].channel)
		<-time.After(time.Minute) // on synctest's clock; the next batch has begun already
		require.Len(t, l.finish(), 5)
		require.Len(t, l.finish(), 10)
		l.drain()
	})
}
