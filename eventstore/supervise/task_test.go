package supervise_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/supervise"
)

func TestFailingTaskLogsItsCurrentError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		task := supervise.Task{Name: "views", Logger: slog.New(slog.NewTextHandler(&log, nil))}
		after := func(d time.Duration, err error) string {
			supervise.Sleep(t.Context(), d)
			log.Reset()
			task.Report(err)
			return log.String()
		}
		require.Empty(t, after(0, nil))
		require.Contains(t, after(0, errors.New("refused")), "task=views error=refused")
		require.Empty(t, after(time.Second, errors.New("denied")), "rate limit")
		require.Contains(t, after(time.Second, errors.New("denied")), "denied")
		require.Empty(t, after(time.Minute, errors.New("denied")))
		require.Contains(t, after(4*time.Minute, errors.New("denied")), "error=denied failed=5")
		require.Contains(t, after(0, nil), "works again")
	})
}

func TestPartialFailureDelaysNoStep(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		wake := make(chan struct{}, 1)
		wake <- struct{}{}
		task := supervise.Task{Name: "sweep", Logger: slog.New(slog.NewTextHandler(&log, nil)), Wake: wake}
		ctx, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		steps := 0
		task.Repeat(ctx, func(context.Context) (time.Duration, error) {
			steps++
			return time.Minute, supervise.ErrPartial
		})
		require.Equal(t, 2, steps)
		require.Contains(t, log.String(), supervise.ErrPartial.Error())
	})
}

func TestRestartBacksOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		task := supervise.Task{Logger: slog.New(slog.DiscardHandler), Backoff: supervise.Backoff{Min: time.Second, Max: 4 * time.Second}}
		want, ended := []float64{0, 1, 2, 4, 4, 1}, time.Now()
		task.Restart(t.Context(), func(ctx context.Context) error {
			require.InDelta(t, 0.75*want[0], time.Since(ended).Seconds(), 0.25*want[0])
			switch want = want[1:]; len(want) {
			case 0:
				return nil
			case 1:
				supervise.Sleep(ctx, time.Minute) // a long run resets the backoff
			}
			ended = time.Now()
			return errors.New("lost")
		})
		require.Empty(t, want)
	})
}

func TestEachFollowsTheList(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer stop()
		lists, lived := [][]int{{0}, nil, {0, 1}, {1}}, make([]time.Duration, 2)
		supervise.Each(ctx, &supervise.Task{Logger: slog.New(slog.DiscardHandler)}, time.Second, func(context.Context) (list []int, err error) {
			if list, lists = lists[0], lists[1:]; list == nil {
				err = errors.New("unreachable")
			}
			return list, err
		}, func(ctx context.Context, item int) {
			began := time.Now()
			<-ctx.Done()
			lived[item] += time.Since(began)
		})
		require.Equal(t, []time.Duration{3 * time.Second, 1500 * time.Millisecond}, lived)
	})
}
