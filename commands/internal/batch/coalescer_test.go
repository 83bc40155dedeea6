package batch_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands/internal/batch"
)

// batches records the batches of a coalescer. Each batch takes a second of fake time.
type batches struct {
	mu       sync.Mutex
	ran      [][]number
	flying   int
	most     int
	minItems int // queued items needed to start a second, concurrent batch
	fail     func([]number) error
}

var errBad = errors.New("bad")

func (b *batches) run(batch []number) error {
	b.mu.Lock()
	b.ran = append(b.ran, batch)
	b.flying++
	b.most = max(b.most, b.flying)
	b.mu.Unlock()
	time.Sleep(time.Second) //nolint:forbidigo // fake time: a commit takes a second
	b.mu.Lock()
	b.flying--
	b.mu.Unlock()
	if b.fail != nil {
		if err := b.fail(batch); err != nil {
			return err
		}
	}
	return nil
}

func (b *batches) coalescer(parallel, maxItems int) *batch.Coalescer[number] {
	return newCoalescer(parallel, b.minItems, maxItems, b.run, func(err error) bool { return errors.Is(err, errBad) })
}

// submitAll submits 0 to n-1 in order, and waits for all results.
func submitAll(t *testing.T, c *batch.Coalescer[number], n int) (errs map[int]error) {
	t.Helper()
	var (
		wg sync.WaitGroup
		mu sync.Mutex
	)
	errs = map[int]error{}
	for i := range n {
		wg.Go(func() {
			if err := c.Submit(t.Context(), number(i)); err != nil {
				mu.Lock()
				errs[i] = err
				mu.Unlock()
			}
		})
		synctest.Wait()
	}
	wg.Wait()
	return errs
}

func TestCoalescerGathersWhileInFlight(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var b batches
		start := time.Now()
		require.Empty(t, submitAll(t, b.coalescer(1, 100), 10))
		require.Equal(t, [][]number{{0}, {1, 2, 3, 4, 5, 6, 7, 8, 9}}, b.ran)
		require.Equal(t, 2*time.Second, time.Since(start), "a lone request leaves at once")
	})
}

func TestCoalescerBounds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var b batches
		require.Empty(t, submitAll(t, b.coalescer(2, 3), 10))
		require.Equal(t, [][]number{{0}, {1}}, b.ran[:2])
		require.Equal(t, 2, b.most, "no more batches at once than allowed")
		for _, batch := range b.ran {
			require.LessOrEqual(t, len(batch), 3)
		}
		require.Len(t, slices.Concat(b.ran...), 10)
	})
}

func TestCoalescerBadItemFailsAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := batches{fail: func(batch []number) error {
			if slices.Contains(batch, 3) {
				return errBad
			}
			return nil
		}}
		errs := submitAll(t, b.coalescer(1, 100), 6)
		require.Equal(t, map[int]error{3: errBad}, errs)
		require.Equal(t, [][]number{{0}, {1, 2, 3, 4, 5}, {1}, {2}, {3}, {4}, {5}}, b.ran)
	})
}

func TestCoalescerInseparableErrorFailsAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lost := errors.New("connection lost")
		b := batches{fail: func(batch []number) error {
			if len(batch) > 1 {
				return lost
			}
			return nil
		}}
		errs := submitAll(t, b.coalescer(1, 100), 3)
		require.Equal(t, map[int]error{1: lost, 2: lost}, errs)
		require.Equal(t, [][]number{{0}, {1, 2}}, b.ran, "nothing runs twice")
	})
}

// A lone caller without a deadline runs the batch on its own goroutine, so it gets the result even if its context is
// cancelled meanwhile.
func TestCoalescerLoneCaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var b batches
		c := b.coalescer(1, 100)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Millisecond, cancel)
		start := time.Now()
		require.NoError(t, c.Submit(ctx, 1))
		require.Equal(t, time.Second, time.Since(start))
		require.ErrorIs(t, c.Submit(ctx, 2), context.Canceled)
		require.Equal(t, [][]number{{1}}, b.ran)
	})
}

func TestCoalescerCancelledCaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var b batches
		c := b.coalescer(1, 100)
		flying, stopFlying := context.WithTimeout(t.Context(), time.Hour)
		waiting, stopWaiting := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		submit := func(ctx context.Context, n number, want error) {
			wg.Go(func() {
				assert.ErrorIs(t, c.Submit(ctx, n), want)
			})
			synctest.Wait()
		}
		submit(flying, 1, context.Canceled)
		submit(waiting, 2, context.Canceled)
		submit(t.Context(), 3, nil)
		stopFlying()
		stopWaiting()
		wg.Wait()
		require.Equal(t, [][]number{{1}, {3}}, b.ran, "who is on its way goes on, who waits is withdrawn")
		require.ErrorIs(t, c.Submit(flying, 4), context.Canceled)
	})
}

// A second batch runs beside the first if it has enough items, or if the first takes long.
func TestCoalescerSecondBatch(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		requests int
		after    time.Duration // time since the first batch began
		want     [][]number
		most     int
	}{
		"small":    {2, time.Millisecond, [][]number{{0}, {1, 2}}, 1},
		"minItems": {3, time.Millisecond, [][]number{{0}, {1, 2, 3}}, 2},
		"overdue":  {1, 100 * time.Millisecond, [][]number{{0}, {1}}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := batches{minItems: 3}
				c2 := b.coalescer(2, 100)
				var wg sync.WaitGroup
				submit := func(n number) {
					wg.Go(func() {
						assert.NoError(t, c2.Submit(t.Context(), n))
					})
					synctest.Wait()
				}
				submit(0)
				time.Sleep(c.after) //nolint:forbidigo // fake time
				for n := range c.requests {
					submit(number(n + 1))
				}
				wg.Wait()
				require.Equal(t, c.want, b.ran)
				require.Equal(t, c.most, b.most)
			})
		})
	}
}

// Callers that got their results together, and then resubmit one by one, share a batch again. The coalescer does not
// wait long for a caller that stays away.
func TestCoalescerGathers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := batches{minItems: 100}
		c := b.coalescer(1, 100)
		var wg sync.WaitGroup
		submit := func(n number) {
			wg.Go(func() {
				assert.NoError(t, c.Submit(t.Context(), n))
			})
			synctest.Wait()
		}
		pause := func() { time.Sleep(time.Millisecond / 2) } //nolint:forbidigo // fake time
		submit(0)
		submit(1)
		submit(2) // requests 1 and 2 queue up behind request 0, and share a batch
		wg.Wait()
		submit(3)
		pause()
		submit(4)
		wg.Wait()
		submit(5)
		wg.Wait()
		submit(6)
		pause()
		submit(7) // request 6 did not wait for this one, since the batch before it had a single caller
		wg.Wait()
		require.Equal(t, [][]number{{0}, {1, 2}, {3, 4}, {5}, {6}, {7}}, b.ran)
	})
}

// Callers that resubmit immediately end up in one batch, even if they began in two. The coalescer rarely waits for
// slower callers.
func TestCoalescerMerges(t *testing.T) {
	t.Parallel()
	for away, want := range map[time.Duration]struct {
		batches int
		idle    time.Duration
	}{
		time.Millisecond:      {batches: 11, idle: 12 * time.Millisecond},
		10 * time.Millisecond: {batches: 20, idle: 2 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := batches{minItems: 100}
			c, began := b.coalescer(1, 100), time.Now()
			var wg sync.WaitGroup
			for n := range number(2) {
				wg.Go(func() {
					for i := range 10 {
						if i > 0 {
							time.Sleep(away) //nolint:forbidigo // fake time
						}
						assert.NoError(t, c.Submit(t.Context(), n))
					}
				})
				synctest.Wait()
			}
			wg.Wait()
			require.Len(t, b.ran, want.batches)
			require.LessOrEqual(t, time.Since(began)%time.Second, want.idle)
		})
	}
}

// number is a job of one item.
type number int

func (number) Size() (items, weight int) { return 1, 1 }

func newCoalescer(parallel, minItems, maxItems int, run func([]number) error, separable func(error) bool) *batch.Coalescer[number] {
	return &batch.Coalescer[number]{
		Parallel: parallel, MinItems: minItems, MaxItems: maxItems, MaxWeight: 1 << 20, Run: run, Separable: separable,
		Start: func(f func()) { go f() },
	}
}
