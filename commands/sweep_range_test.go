package commands

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands/internal/stmt"
)

func TestSweepsAlternateWithABacklog(t *testing.T) {
	t.Parallel()
	var (
		r      sweepRange
		none   time.Time
		now    = time.Now()
		old    = now.Add(-time.Hour)
		recent = now.Add(-sweepLookback)
	)
	sweep := func(backlog time.Time) time.Time {
		c := sweepCall{since: r.next(now), began: now, ended: now.Add(time.Second), backlog: stmt.Time(backlog), more: true}
		r.record(now, &c)
		return c.since
	}
	require.Zero(t, sweep(old), "a full sweep")
	require.Equal(t, recent, sweep(none))
	require.Equal(t, old, sweep(old.Add(time.Minute)))
	require.Equal(t, recent, sweep(now))
	require.Equal(t, old.Add(time.Minute), sweep(none), "a full page of recent timers does not hide the backlog")
	for _, backlog := range []time.Time{none, none, now, now, none} {
		require.Equal(t, recent, sweep(backlog), "neither circuits nor recent timers bring a full sweep forward")
	}
}

func TestLeasesEndWhileEverySweepWaits(t *testing.T) {
	t.Parallel()
	for _, wait := range []time.Duration{minOutage, 7 * time.Second, 29 * time.Second} {
		var (
			grace   = outageGrace{length: 10 * time.Second}
			now     = time.Now()
			r       = sweepRange{sweptUpTo: now, nextFullSweep: now.Add(time.Hour)}
			endedTo = now
		)
		grace.recordSuccess(now, now)
		for range 50 {
			start := now.Add(sweepInterval)
			now = start.Add(wait)
			c := sweepCall{since: r.next(start), expiredBy: grace.beginSweep(start), began: now, ended: now}
			r.record(start, &c)
			grace.recordSuccess(now, now)
			require.WithinRange(t, c.since, endedTo.Add(-sweepLookback), endedTo, "no lease is skipped, and the scan does not grow")
			require.Less(t, now.Sub(c.expiredBy), grace.length+3*wait)
			endedTo = c.expiredBy
		}
	}
}
