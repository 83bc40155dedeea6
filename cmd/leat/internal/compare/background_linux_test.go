package compare

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/supervise"
)

// measureIdle counts a broker's transactions since its last turn, as PostgreSQL does. The broker is also idle during
// the turns of others.
func (a *arena) measureIdle(name string, length time.Duration) (got figures) {
	const countSQL = `select xact_commit + xact_rollback from pg_stat_database where datname = 'leat'`
	if len(a.servers) == 0 {
		// Both brokers warm up together. A session may take 10 s to report the transactions of a broker's start.
		a.serverOf("idle", "http")
		a.serverOf("idle", "http-release")
		supervise.Sleep(a.b.Context(), 25*time.Second)
	}
	on := a.serverOf("idle", name)
	conn := a.connect(on, "postgres") // another database, so that this query does not count
	defer conn.Close(a.b.Context())
	supervise.Sleep(a.b.Context(), length-time.Since(on.countedAt))
	before, since := on.transactions, on.countedAt
	require.NoError(a.b, conn.QueryRow(a.b.Context(), countSQL).Scan(&on.transactions))
	on.countedAt = time.Now()
	got[transactions] = (on.transactions - before) / on.countedAt.Sub(since).Seconds()
	return got
}

// historyTasks match the names of the statements that take view snapshots, and that maintain the key index.
var historyTasks = [2]*regexp.Regexp{regexp.MustCompile(`(?i)^projections\..*snapshot`), regexp.MustCompile(`(?i)^projections\..*index`)}

// historyWork is what the historyTasks have done so far.
type historyWork struct {
	positions [2]float64 // how far each has come in the log
	seconds   [2]float64 // of PostgreSQL's CPU
	end       float64    // of the log
}

// startProfiled runs a broker on a PostgreSQL that logs the CPU time of each statement. Unlike elapsed time, that
// leaves out the waits for a core.
func (a *arena) startProfiled(program string) *contestant {
	dir := a.folder()
	require.NoError(a.b, os.Chmod(dir, 0o777)) // PostgreSQL may run as another user
	database := a.startPostgreSQL(map[string]string{
		"log_statement_stats": "on", "logging_collector": "on", "log_directory": dir, "log_filename": "statements.log", "log_rotation_size": "0",
	})
	on := a.startLeat(program, "--database-url", database.pool.Config().ConnString())
	on.pool, on.statementLog = database.pool, filepath.Join(dir, "statements.log")
	return on
}

// measureHistory returns PostgreSQL's CPU time in the historyTasks for each message. They work in large steps, so
// each one's time is divided by the part of the log that it has covered, and the load goes on until both have moved.
func (a *arena) measureHistory(w workload, name string, length time.Duration) (got figures) {
	on := a.serverOf(w.name, name)
	before, messages := on.history, 0.0
	for began := time.Now(); on.history.positions[0] == before.positions[0] || on.history.positions[1] == before.positions[1]; {
		require.Less(a.b, time.Since(began), turnTimeout, "the background tasks do not advance")
		_, n := a.measureLoad(w, name, length)
		on.history, messages = a.readHistoryWork(on), messages+float64(n)
	}
	for i, task := range historyTasks {
		seconds := on.history.seconds[i] - before.seconds[i]
		require.Positive(a.b, seconds, "no statement matches %s", task)
		got[cpu] += 1e6 * seconds / (on.history.positions[i] - before.positions[i]) * (on.history.end - before.end) / messages
	}
	return got
}

// readHistoryWork reads until no step has ended meanwhile, so that the positions and the CPU times belong together.
func (a *arena) readHistoryWork(on *contestant) (work historyWork) {
	const progressSQL = `select (select coalesce(max(position), 0) from leat.snapshots), (select coalesce(max(high), 0) from leat.key_spans),
		(select last_value from leat.position_seq)`
	for log := []byte(nil); ; {
		before := work.positions
		err := on.pool.QueryRow(a.b.Context(), progressSQL).Scan(&work.positions[0], &work.positions[1], &work.end)
		require.NoError(a.b, err)
		if log != nil && work.positions == before {
			work.seconds = historySeconds(string(log))
			return work
		}
		log, err = os.ReadFile(on.statementLog)
		require.NoError(a.b, err)
		supervise.Sleep(a.b.Context(), 50*time.Millisecond) // a statement is logged before it commits
	}
}

var statementUsage = regexp.MustCompile(`([\d.]+) s user, ([\d.]+) s system`)

// historySeconds sums the CPU time of the historyTasks in the output of log_statement_stats.
func historySeconds(log string) (seconds [2]float64) {
	for entry := range strings.SplitSeq(log, "system usage stats:") {
		usage, statement, _ := strings.Cut(entry, "STATEMENT:  -- ")
		name, _, _ := strings.Cut(statement, "\n")
		for i, task := range historyTasks {
			if !task.MatchString(name) {
				continue
			}
			for _, text := range statementUsage.FindStringSubmatch(usage)[1:] {
				used, _ := strconv.ParseFloat(text, 64) // the expression matches only numbers
				seconds[i] += used
			}
		}
	}
	return seconds
}

func TestComparisonAttributesCPU_Long(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	for _, statement := range []string{"-- projections.snapshotLag", "commit", "-- projections.takeSnapshot", "-- commands.ack", "-- projections.indexKeys"} {
		log.WriteString("LOG:  EXECUTE MESSAGE STATISTICS\nDETAIL:  ! system usage stats:\n\t!\t0.500000 s user, 0.250000 s system, 9.000000 s elapsed\n" +
			"\t!\t[7.000000 s user, 3.000000 s system total]\nSTATEMENT:  " + statement + "\n\tselect 1\n")
	}
	require.Equal(t, [2]float64{1.5, 0.75}, historySeconds(log.String()))
}
