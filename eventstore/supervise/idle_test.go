package supervise_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/supervise"
)

// An idle task does not poll. It resumes at the moment when a report leaves it out, or the last report expires.
func TestIdleTasksDoNotPoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		require.False(t, supervise.Idle(ctx, "relays"))
		ctx, report := supervise.WithIdle(ctx, 2*time.Second)
		report([]string{"relays"})
		require.False(t, supervise.SleepIfIdle(ctx, "mirrors", nil))
		wake := make(chan struct{})
		close(wake)
		require.False(t, supervise.SleepIfIdle(ctx, "relays", wake))

		for ms, idle := range map[int]string{1500: "relays", 3100: "mirrors", 4500: "relays"} {
			time.AfterFunc(time.Duration(ms)*time.Millisecond, func() { report([]string{idle}) })
		}
		var polled []int64
		began := time.Now()
		supervise.Each(ctx, &supervise.Task{Name: "relays"}, time.Second, func(context.Context) ([]int, error) {
			polled = append(polled, time.Since(began).Milliseconds())
			return nil, nil
		}, nil)
		require.Equal(t, []int64{3100, 4100, 6500, 7500}, polled)
	})
}
