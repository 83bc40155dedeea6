package compare

import (
	"cmp"
	"os"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/cmd/leat/internal/bench"
	"leat/eventstore/supervise"
)

// startUnarchived runs PostgreSQL with a sealed log that a program has written, and without a broker.
func (a *arena) startUnarchived(program string, config bench.Config) *contestant {
	ctx, database := a.b.Context(), a.startPostgreSQL(nil)
	database.program, config.PayloadSize = program, 256
	a.withBroker(database, nil, func(on *contestant) {
		l := bench.NewRun(config, on.http)
		require.NoError(a.b, cmp.Or(l.Measure(ctx), l.FailedRequestsError()))
		_, err := on.http.SealLog(ctx)
		require.NoError(a.b, err)
	})
	_, err := database.pool.Exec(ctx, `vacuum analyze`)
	require.NoError(a.b, err)
	return database
}

// withBroker runs a broker on a database for as long as use takes.
func (a *arena) withBroker(database *contestant, flags []string, use func(*contestant)) {
	inner := &arena{b: &contained{TB: a.b.TB, ctx: a.b.Context()}}
	defer inner.b.cleanUp()
	use(inner.startLeat(database.program, append(flags, "--database-url", database.pool.Config().ConnString())...))
}

// measureArchiving returns the CPU time for each event that a broker and PostgreSQL take to write the log to a new archive,
// and to check its files as retention asks them to before a drop.
func (a *arena) measureArchiving(w workload, name string) (got figures) {
	ctx, database := a.b.Context(), a.serverOf(w.name, name)
	var events, sealed int64
	require.NoError(a.b, database.pool.QueryRow(ctx, `with off as (delete from leat.archiver)
		select max(size), max(last_position) from leat.tree_segments`).Scan(&events, &sealed))
	archive, err := os.Open(a.folder())
	require.NoError(a.b, err)
	defer archive.Close()
	require.NoError(a.b, unix.Flock(int(archive.Fd()), unix.LOCK_EX)) // as another writer would, so that the broker's start is not measured
	a.withBroker(database, []string{"--archive", archive.Name()}, func(on *contestant) {
		_, err := database.pool.Exec(ctx, `update leat.archiver set wanted_to = $1`, sealed)
		require.NoError(a.b, err)
		supervise.Sleep(ctx, 4*time.Second) // the broker tries again after 5 s
		before := cpuTime(a.b, database.pid, on.pid)
		require.NoError(a.b, unix.Flock(int(archive.Fd()), unix.LOCK_UN))
		require.Eventually(a.b, func() (checked bool) {
			return database.pool.QueryRow(ctx, `select checked_to >= $1 from leat.archiver`, sealed).Scan(&checked) == nil && checked
		}, turnTimeout, 100*time.Millisecond, "the log is not archived and checked")
		got[cpu] = float64((cpuTime(a.b, database.pid, on.pid) - before).Microseconds()) / float64(events)
	})
	return got
}
