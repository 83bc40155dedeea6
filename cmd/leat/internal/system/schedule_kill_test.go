//go:build unix

package system

import (
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// G2: one of two brokers is repeatedly killed when a schedule is due. Each occurrence produces exactly one message, or
// is logged as skipped.
func TestG2ScheduleKilled(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	serve := func() *process { return serveProcess(t, "--database-url", database, "--projections=false") }
	brokers := []*process{serve(), serve()}
	brokers[0].Leat("channel", "declare", "ticks")
	brokers[0].Leat("schedule", "declare", "second", "tick", "--cron", "* * * * * *", "--to", "ticks")
	times := func(sql string) []time.Time {
		rows, err := pool.Query(t.Context(), sql)
		require.NoError(t, err)
		found, err := pgx.CollectRows(rows, pgx.RowTo[time.Time])
		require.NoError(t, err)
		return found
	}
	published := func() []time.Time {
		return times(`select (headers ->> 'leat-due-at')::timestamptz from leat.events where kind = 'message.published' and channel_id = (leat_core.live_channel('ticks')).id order by position`)
	}
	for kill := range 4 {
		before := len(published())
		require.Eventually(t, func() bool { return len(published()) > before }, timeout, time.Millisecond)
		pauseFor(t.Context(), time.Until(time.Now().Truncate(time.Second).Add(time.Second+rand.N(20*time.Millisecond))))
		brokers[kill%2].Stop(syscall.SIGKILL)
		brokers[kill%2] = serve()
	}
	all := published() // the schedule still runs, so each of these three queries may see more than the one before
	from := times(`select (data ->> 'from')::timestamptz from leat.events where kind = 'schedule.skipped' order by position`)
	next := times(`select (data ->> 'before')::timestamptz from leat.events where kind = 'schedule.skipped' order by position`)
	skipped := map[int64]time.Time{}
	for i := range from {
		skipped[from[i].Unix()] = next[i]
	}
	for i, due := range all[1:] {
		want := all[i].Add(time.Second)
		if next, ok := skipped[want.Unix()]; ok {
			want = next
		}
		require.Equal(t, want, due)
	}
	brokers[0].Leat("verify")
}
