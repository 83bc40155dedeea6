package refusals_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/internal/refusals"
	"leat/eventstore/domain"
)

// Logging is rate-limited, so a client that repeats a bad request neither fills the disk nor crowds out server errors.
func TestBound(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		log := refusals.New(slog.New(slog.NewTextHandler(&out, nil)))
		wrong := domain.NewError(domain.ChannelNotFound, "There is no channel %q.", "q")
		for range 50 {
			_, _ = log.Problem(wrong, "/path", "the-id")
			_, _ = log.Problem(domain.NewError(domain.DatabaseUnavailable, "Away."), "/path", "the-id")
		}
		_, _ = log.Problem(errors.New("disk on fire"), "/path", "another")
		time.Sleep(time.Minute) //nolint:forbidigo // of the bubble's clock
		synctest.Wait()
		require.Equal(t, 20, strings.Count(out.String(), "code=channel_not_found"))
		require.Equal(t, 20, strings.Count(out.String(), "code=database_unavailable"))
		require.Equal(t, 2, strings.Count(out.String(), "leftOut=30"))
		require.Contains(t, out.String(), "disk on fire")

		_, _ = log.Problem(wrong, "/path", "later")
		time.Sleep(time.Minute) //nolint:forbidigo // of the bubble's clock
		synctest.Wait()
		require.Contains(t, out.String(), "request=later")
		require.Equal(t, 2, strings.Count(out.String(), "leftOut"))
	})
}
