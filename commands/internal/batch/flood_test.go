package batch_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// nextSizes returns the sizes of the next batches. The callers of each batch are replaced, as in a flood.
func (l *line) nextSizes(batches int) (sizes []int) {
	for range batches {
		size := len(l.finish())
		sizes = append(sizes, size)
		l.submit(size, request{channel: busyChannel, items: 1})
	}
	return sizes
}

func TestBatchesOfAFloodShrinkWhileTheBrokerIsSaturated(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var saturated atomic.Bool
		l := newLine(t)
		l.coalescer.Saturated = saturated.Load
		l.submit(1999, request{channel: busyChannel, items: 1})
		require.Equal(t, []int{1, 1999, 1}, l.nextSizes(3))

		saturated.Store(true)
		l.nextSizes(6)
		require.Equal(t, []int{128, 128, 128}, l.nextSizes(3))

		saturated.Store(false)
		require.Equal(t, []int{128, 256, 512, 1024}, l.nextSizes(4))
		l.drain()
	})
}

func TestBatchesStayFullIfAFloodIsSpreadOverManyChannels(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newLine(t)
		l.coalescer.Saturated = func() bool { return true }
		for range 10 {
			for n := range 1000 {
				l.submit(1, request{channel: n % 100, items: 1})
			}
			l.finish()
		}
		require.Len(t, l.finish(), 1000)
		l.drain()
	})
}
