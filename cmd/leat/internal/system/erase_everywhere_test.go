package system

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// dump returns all of a database as text, with PostgreSQL's samples of its columns.
func (u tools) dump(database string) string {
	u.t.Helper()
	file := filepath.Join(u.t.TempDir(), "dump")
	u.run("pg_dump", "--no-owner", "--file", file, database)
	text, err := os.ReadFile(file)
	require.NoError(u.t, err)
	return string(text) + clitest.InDatabase(u.t, database, `select string_agg(s::text, E'\n') from pg_stats s where schemaname = 'leat'`)
}

func plantedBroker(t *testing.T, database string) *gardener {
	t.Helper()
	key := filepath.Join(t.TempDir(), "signing.key")
	offline(t, exitOK, "signing-key", "create", key)
	g := &gardener{Process: serveProcess(t, "--database-url", database, "--amqp", "127.0.0.1:0", "--signing-key", key, "--seal", "0")}
	for _, plant := range []func(){g.queues, g.streams, g.bySQL, g.byWebSocket, g.byAMQP, g.byDurableStreams, g.bySchedules, g.byRelay, g.settle} {
		plant()
	}
	return g
}

// requireProofs verifies the archive, and the proofs of all messages, against a checkpoint from before the erasure.
func (g *gardener) requireProofs(dir, checkpoint string) {
	g.T.Helper()
	key := strings.TrimSpace(g.Leat("log", "key"))
	offline(g.T, exitOK, "verify", "--archive", dir, "--key", key, "--checkpoint", checkpoint)
	for id := range strings.FieldsSeq(g.SQL(`select string_agg(position::text, ' ') from leat.events where kind = 'message.published'`)) {
		proof := g.Exits(exitOK, "", "trace", id, "--proof", "--checkpoint", checkpoint).Out
		requireClean(g.T, "a proof", proof+offline(g.T, exitOK, "verify", "--proof", fileWith(g.T, proof), "--key", key, "--checkpoint", checkpoint, "-o", "json"))
	}
}

// A marker is planted in every field of a message, through every transport. After the erasure it is not in the
// database, any response, the archive, or a restore from it. The log still verifies.
func TestEraseEverywhere(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	use, dir, backup := toolsOf(t, pool), t.TempDir(), filepath.Join(t.TempDir(), "backup")
	g := plantedBroker(t, database)
	g.Leat("archive", "--to", dir)
	before, checkpoint := g.SQL(lastPositionSQL), fileWith(t, g.Leat("log", "checkpoint"))
	use.run("pg_dump", "--no-owner", "--file", backup, database)
	_, cached := g.raw("GET /ds/draft", "")
	g.publish("jobs", wholeMessage) // this message is not yet covered by the log's hash chain
	require.Contains(t, g.responses(), marker)

	require.Contains(t, g.erase(), "The log has an archive")
	requireClean(t, "the database", use.dump(database))
	requireClean(t, "the responses", g.responses())
	fresh, _ := g.raw("GET /ds/draft", "", "If-None-Match", cached.Get("ETag"))
	require.Equal(t, 200, fresh)
	require.Equal(t, "3 other", g.SQL(`select count(*) || ' ' || (select string_agg(name, ',') from leat.schedules) from leat.events where payload like '%innocent%'`))
	g.Leat("verify")
	g.Leat("rebuild")
	g.Leat("verify")
	g.Leat("archive", "--to", dir)
	g.Leat("verify", "--chain")
	archived := g.Leat("log", "--archive", dir)
	requireClean(t, "the archive", archived)
	g.requireProofs(dir, checkpoint)
	require.Equal(t, archived, g.Leat("log")[:len(archived)])

	for _, flags := range [][]string{nil, {"--until", before}} {
		restored, _ := restoreArchive(t, dir, flags...)
		verifyRestored(t, restored)
		requireClean(t, "the restored database", use.dump(restored))
	}

	// Retries are still recognized, and do not bring the data back.
	require.Contains(t, string(g.send("POST /v1/channels/all/messages", `{"messages":[`+wholeMessage+`]}`)), `"duplicate":true`)
	retried, _ := g.raw("POST /ds/chat", "@chat", "Content-Type", "text/plain", "Producer-Id", "@producer", "Producer-Epoch", "0", "Producer-Seq", "0")
	require.Equal(t, 204, retried)
	requireClean(t, "the database after retries", use.dump(database))

	// Restoring the backup brings the erased data back, until the erasures recorded in the archive are reapplied.
	g.Stop(syscall.SIGTERM)
	revived := dbtest.URL(dbtest.NewEmpty(t))
	use.run("psql", "--quiet", "--set", "ON_ERROR_STOP=1", "--file", backup, revived)
	g.Process = serveProcess(t, "--database-url", revived)
	require.Contains(t, g.Exits(exitFailed, "", "archive", "--to", dir).Errs, "leat erase --archive "+dir)
	require.Contains(t, g.Leat("log"), marker, "only an operator may repeat the erasures")
	require.Contains(t, g.Leat("erase", "--archive", dir, "--yes"), `schedule "yearly"`)
	g.Leat("erase", "--header", "leat-schedule=yearly", "--yes")
	requireClean(t, "the backup", use.dump(revived))
	g.Leat("verify")

	other := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t)))
	other.Leat("channel", "declare", "jobs")
	for range 20 {
		other.Leat("publish", "jobs", "1")
	}
	require.Contains(t, other.Leat("erase", "--archive", dir, "--yes"), "0 messages erased", "the archive of another log")
}

// Erasure leaves no trace of the data even after retention has dropped some events, kept others, and replaced the rest
// with snapshots of their state.
func TestEraseEverywhereAfterRetention(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1000)
	use, dir := toolsOf(t, pool), t.TempDir()
	g := plantedBroker(t, database)
	g.send("PATCH /v1/channels/ledger", `{"policy":{"retention":{"messages":1}}}`)
	g.publish("ledger", `{"payload":"innocent","routingKey":"bystander"}`)
	g.SQL(`select leat_core.trim_streams(100); delete from leat.dedup`)
	for _, queue := range []string{"relayed", "reminders", "second"} {
		g.Leat("purge", queue, "--yes")
	}
	g.SQL(`select setval('leat.position_seq', last_value + 1000) from leat.position_seq; select leat_core.make_partitions(1000)`)
	g.publish("jobs", `{"payload":"innocent"}`)
	g.settle()
	g.Leat("archive", "--to", dir, "--format", "parquet")
	dropExpired(t, pool)
	require.Contains(t, g.Leat("log", "--kind", "log.dropped"), marker)
	g.Leat("archive", "--to", dir)
	checkpoint := fileWith(t, g.Leat("log", "checkpoint"))

	require.Contains(t, g.erase("--archive", dir), "only in the archive")
	requireClean(t, "the database", use.dump(database))
	requireClean(t, "the archive", g.Leat("log", "--archive", dir))
	g.Leat("verify", "--chain")
	restored, _ := restoreArchive(t, dir)
	verifyRestored(t, restored)
	requireClean(t, "the restored database", use.dump(restored))
	g.requireProofs(dir, checkpoint)
}

// Like TestEraseEverywhere, but in closed (old, no longer appended to) log partitions, where an erasure reads only the
// events that the routing key index and partition summaries point to.
func TestEraseEverywhereInClosedPartitions(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	g := plantedBroker(t, database)
	planted := g.SQL(lastPositionSQL)
	g.SQL(`select leat_core.skip_positions(3 * leat_core.partition_size())`)
	g.publish("jobs", `{"payload":"innocent"}`)
	g.await(`select leat.make_partitions(), leat_core.index_keys(1);
		select 1 where ` + planted + ` < all (array[
			coalesce((select max(high) from leat.closed_partitions), 0), coalesce((select max(high) from leat.key_spans), 0)])`)

	g.erase()
	requireClean(t, "the database", toolsOf(t, pool).dump(database))
	g.Leat("verify") // also fails if an erased routing key's hash is left in the key index
}

// Each selector removes all of its messages, also once they are settled and only the archive has them. The log then still
// has what they left behind: circuits, versions, producers and paused points.
func TestEraseEverywhereByEachSelector(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"id", "header", "id after retention", "header after retention", "key after retention"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			selector, retention := strings.CutSuffix(name, " after retention")
			pool, database := dbtest.NewURL(t)
			dbtest.Partitions(t, pool, 1000)
			g, dir := plantedBroker(t, database), t.TempDir()
			selectors := g.selectors(selector)
			if retention {
				g.settleAll()
				g.SQL(`select setval('leat.position_seq', last_value + 1000) from leat.position_seq; select leat_core.make_partitions(1000)`)
				g.publish("jobs", `{"payload":"innocent"}`)
				g.settle()
			}
			if g.Leat("archive", "--to", dir); retention {
				dropExpired(t, pool)
				require.Equal(t, "0", g.SQL(`select count(*) from leat.events where payload like '%`+marker+`%'`))
			}
			for _, flags := range selectors {
				g.Leat(append([]string{"erase", "--yes", "--archive", dir}, flags...)...)
			}
			archived := g.Leat("log", "--archive", dir)
			requireClean(t, "the database and the archive", toolsOf(t, pool).dump(database)+archived)
			require.Contains(t, archived, "bystander")
			g.Leat("verify")
			g.Leat("verify", "--chain")
			g.Leat("verify", "--archive", dir)
		})
	}
}
