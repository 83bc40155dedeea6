package server

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestReadinessWhileTheProbeWaits(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		busy, othersSucceed, viewsWereLost bool
		refusal                            error
		database, views                    bool
	}{
		"busy pool":                  {busy: true, othersSucceed: true, database: true, views: true},
		"busy pool during a rebuild": {busy: true, othersSucceed: true, viewsWereLost: true, database: true},
		"locked views":               {othersSucceed: true, database: true},
		"silent database":            {busy: true},
		"no further connection":      {refusal: &pgconn.PgError{Code: "53300"}, othersSucceed: true, database: true, views: true},
		"no connection at all":       {refusal: &pgconn.PgError{Code: "53300"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var running atomic.Int32
				success := make(chan struct{})
				check := &databaseCheck{
					viewsIntact: func(context.Context) (bool, error) { return !c.viewsWereLost, nil },
					isPoolBusy:  func() bool { return c.busy || running.Load() > 0 }, // the probe takes the last connection
					nextSuccess: func() <-chan struct{} { return success },
				}
				require.Equal(t, !c.viewsWereLost, check.Ready(t.Context())[1].OK)

				check.viewsIntact = func(ctx context.Context) (bool, error) {
					assert.EqualValues(t, 1, running.Add(1), "checks share a probe")
					defer running.Add(-1)
					if c.refusal != nil {
						return false, c.refusal
					}
					<-ctx.Done()
					return false, ctx.Err()
				}
				if c.othersSucceed {
					time.AfterFunc(probeTimeout-time.Millisecond, func() { close(success) })
				}
				var checks sync.WaitGroup
				for range 5 {
					checks.Go(func() {
						began := time.Now()
						got := check.Ready(t.Context())
						assert.Equal(t, []bool{c.database, c.views}, []bool{got[0].OK, got[1].OK}, got)
						assert.LessOrEqual(t, time.Since(began), probeTimeout)
					})
					<-time.After(probeTimeout / 5)
				}
				checks.Wait()
				<-time.After(probeTimeout) // the last probe ends
			})
		})
	}
}
