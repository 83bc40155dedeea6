package integration_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func TestEachPanicOfASubscriberIsLoggedOnce(t *testing.T) {
	t.Parallel()
	g := newGroupWithOneAttempt(t)
	for _, report := range []bool{false, true} {
		var log strings.Builder
		config := client.SubscribeConfig{Point: "g", ReportFailures: report, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		calls := 0
		err := g.SubscribeBatches(t.Context(), "s", config, func(context.Context, []client.Message) error {
			calls++
			panic("bug")
		})
		require.EqualError(t, err, "handle offset 0: panic: bug")
		assert.Equal(t, calls, strings.Count(log.String(), "failures_test.go:"))
	}
}

func TestStopDuringABackoffIsNoError(t *testing.T) {
	t.Parallel()
	g := newGroupWithOneAttempt(t)
	hour := new(api.Duration(time.Hour))
	_, err := g.AlterPoint(t.Context(), "s", "g", api.PointPatch{MaxAttempts: new(2), Retry: &api.RetryPatch{BaseDelay: hour, MaxDelay: hour}})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() {
		config := client.SubscribeConfig{Point: "g", ReportFailures: true}
		ended <- g.Subscribe(ctx, "s", config, func(context.Context, client.Message) error { return errors.New("down") })
	}()
	require.Eventually(t, func() bool {
		point, err := g.Point(ctx, "s", "g")
		return err == nil && point.Retrying != nil
	}, timeout, 10*time.Millisecond)
	stop()
	require.NoError(t, <-ended)
	point, err := g.Point(t.Context(), "s", "g")
	require.NoError(t, err)
	require.Zero(t, point.Next)
}
