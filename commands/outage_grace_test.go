package commands

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOutageGrace(t *testing.T) {
	t.Parallel()
	local := func(second int64) time.Time { return time.Unix(1e9+second, 0) }
	database := func(second int64) time.Time { return local(second).Add(time.Hour) }
	grace := outageGrace{length: 10 * time.Second}
	sweep := func(from, to int64) time.Time {
		limit := grace.beginSweep(local(from))
		grace.recordSuccess(local(to), database(to))
		return limit
	}
	require.Zero(t, sweep(0, 0))
	require.Equal(t, database(103), sweep(100, 100), "a pause between sweeps is no outage")

	grace.beginSweep(local(101)) // fails
	require.Equal(t, database(104), sweep(140, 140), "the first sweep after an outage")
	require.Equal(t, database(101), sweep(141, 145), "a slow sweep in the grace period")
	require.Equal(t, database(101), sweep(149, 149))
	require.Equal(t, database(153), sweep(150, 150), "the grace period has ended")

	require.Equal(t, database(203), sweep(200, 240), "a sweep that waits through an outage")
	require.Equal(t, database(200), sweep(240, 260))
	require.Equal(t, database(240), sweep(260, 280), "the limit advances although every sweep is slow")

	grace.length = 0
	require.Zero(t, sweep(281, 281))
}
