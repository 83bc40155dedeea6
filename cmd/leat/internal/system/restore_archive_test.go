package system

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/server"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// restoreExits runs leat restore, and returns all that it prints.
func restoreExits(t testing.TB, code int, dir string, args ...string) string {
	t.Helper()
	got := command(t.Context(), "", append([]string{"restore", "--archive", dir}, args...)...)
	require.Equal(t, code, got.Code, got.Out+got.Errs)
	return got.Out + got.Errs
}

// restoreArchive restores into a new database.
func restoreArchive(t *testing.T, dir string, args ...string) (url, output string) {
	t.Helper()
	url = dbtest.URL(dbtest.New(t))
	output = restoreExits(t, exitOK, dir, append(args, "--database-url", url)...)
	got := command(t.Context(), "", "verify", "--database-url", url)
	require.Equal(t, exitOK, got.Code, got.Out+got.Errs)
	return url, output
}

func verifyRestored(t *testing.T, url string, args ...string) {
	t.Helper()
	got := command(t.Context(), "", append([]string{"verify", "--chain", "--database-url", url}, args...)...)
	require.Equal(t, exitOK, got.Code, got.Out+got.Errs)
}

const (
	lastPositionSQL = `select max(position) from leat.events`
	brokerStateSQL  = `select concat_ws(' | ',
		(select string_agg(name, ',' order by id) from leat.channels where deleted_at is null), (select count(*) from leat.links),
		(select string_agg(channel || ' ' || state, ',' order by message_id) from leat.queue_messages))`
)

func TestRestoreIntoDataFolder(t *testing.T) {
	t.Parallel()
	broker, dir, folder := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir(), clitest.DataFolder(t)
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	broker.Leat("publish", "prices", "4711")
	before := clitest.Value[api.Point](broker, "point", "create", "prices", "board", "--from", "earliest")
	oldToken := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(oldToken, []byte(broker.Leat("user", "create", "ann", "--role", "admin", "--token")), 0o600))
	broker.Leat("archive", "--to", dir, "--token-file", oldToken)

	output := restoreExits(t, exitOK, dir, "--data", folder)
	require.Regexp(t, `tokens no longer work; create new ones: \S+ of ann\.`, output)
	require.Contains(t, output, "loading: 100%")
	require.Contains(t, restoreExits(t, exitFailed, dir, "--data", folder), "not empty")

	restored, token := serveProcess(t, "--data", folder), "--token-file="+filepath.Join(folder, "admin.token")
	restored.Exits(exitFailed, "", "channel", "list", "--token-file", oldToken)
	require.Greater(t, clitest.Value[api.Point](restored, "point", "create", "prices", "board", "--from", "earliest", token).Epoch, before.Epoch)
	require.Contains(t, restored.Leat("tail", "prices", "--point", "board", "--count", "1", token), "4711")
	restored.Leat("archive", "--takeover", token)
	restored.Leat("archive", "--to", dir, token)
	again, _ := restoreArchive(t, dir, "--new-token-file", oldToken)
	verifyRestored(t, again)
}

func TestRestoreUntilKeepsCommandsWhole(t *testing.T) {
	t.Parallel()
	broker, dir := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir()
	broker.Leat("channel", "declare", "failed")
	broker.Leat("channel", "declare", "jobs", "--dead-letter-to", "failed")
	broker.Leat("channel", "declare", "shop", "--kind", "exchange", "--type", "fanout")
	broker.Leat("link", "declare", "shop", "jobs")
	broker.Leat("publish", "jobs", "0")
	receipt := broker.LeaseOne("jobs").Receipt

	states := map[string]string{} // expected state for each value of --until
	for _, do := range []func(){
		func() { broker.Publishf("shop", `{"payload":1},{"payload":2}`) },
		func() { broker.Leat("nack", "jobs", receipt, "--action", "deadLetter") },
		func() { broker.SQL(`select leat.publish('jobs', '3'); select leat.publish('failed', '4')`) },
		func() { broker.Exits(exitOK, "channels:\n  a: {}\n  b: {}\n", "config", "apply", "-") },
		func() { broker.Leat("channel", "delete", "shop", "--force") },
	} {
		before := broker.SQL(brokerStateSQL)
		do()
		states[broker.SQL(`select max(position) - 1 from leat.events`)] = before
	}
	states[broker.SQL(`select to_json(clock_timestamp()) #>> '{}'`)] = broker.SQL(brokerStateSQL)
	broker.Leat("publish", "jobs", `"personal"`, "--key", "ada")
	published := broker.SQL(lastPositionSQL)
	broker.Leat("erase", "--key", "ada", "--yes")
	states[published] = broker.SQL(brokerStateSQL) // a restore to before the erasure must still leave the message erased
	broker.Leat("archive", "--to", dir)

	for until, want := range states {
		url, _ := restoreArchive(t, dir, "--until", until)
		require.Equal(t, want, clitest.InDatabase(t, url, brokerStateSQL), "until %s", until)
	}
	require.Contains(t, restoreExits(t, exitFailed, dir, "--database-url", dbtest.URL(dbtest.New(t)), "--until", "24h"), "no complete command")
}

func TestRestoreResumes(t *testing.T) {
	t.Parallel()
	broker, dir := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir()
	broker.Leat("channel", "declare", "jobs")
	broker.SQL(`select leat.publish('jobs', repeat('1', 500000)) from generate_series(1, 12)`)
	until, want := broker.SQL(lastPositionSQL), broker.SQL(brokerStateSQL)
	broker.Leat("purge", "jobs", "--yes")
	broker.Leat("archive", "--to", dir)

	pool, url := dbtest.NewURL(t)
	clitest.InDatabase(t, url, `create function public.stall() returns trigger language plpgsql as 'begin perform pg_sleep(3600); return new; end';
		create trigger stall before insert on leat.events for each row when (new.kind = 'message.purged') execute function stall()`)
	killed := startProcess(t, "restore", "--archive", dir, "--database-url", url, "--until", until)
	const stalled = `from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'`
	require.Eventually(t, func() bool { return clitest.InDatabase(t, url, `select 1 `+stalled) != "" }, timeout, 100*time.Millisecond)
	killed.Stop(syscall.SIGKILL)
	clitest.InDatabase(t, url, `select pg_terminate_backend(pid) `+stalled+`; drop function stall cascade`)
	require.NotEmpty(t, clitest.InDatabase(t, url, lastPositionSQL), "the first chunk is there")
	early := startProcess(t, "serve", "--listen", "127.0.0.1:0", "--database-url", url)
	require.Equal(t, exitFailed, early.Wait())
	require.Contains(t, early.Log(), "unfinished restore")

	position, err := domain.ParsePosition(until)
	require.NoError(t, err)
	restore, err := archive.NewRestore(t.Context(), archive.RestoreConfig{Dir: dir, Until: position})
	require.NoError(t, err)
	_, err = restore.Run(t.Context(), pool, func(context.Context) error { return errors.ErrUnsupported })
	require.ErrorIs(t, err, errors.ErrUnsupported, "it ends after the cut")
	require.Contains(t, restoreExits(t, exitFailed, dir, "--database-url", url), "goes until "+until)
	restoreExits(t, exitOK, dir, "--database-url", url, "--until", until)
	require.Equal(t, want, clitest.InDatabase(t, url, brokerStateSQL))
}

func TestRestoreVerifiesTheArchive(t *testing.T) {
	t.Parallel()
	broker, dir := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir()
	broker.Leat("channel", "declare", "payments")
	broker.Leat("publish", "payments", `"ten"`)
	m := clitest.Value[archive.Manifest](broker, "archive", "--to", dir)
	encoder, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	changed := encoder.EncodeAll(bytes.Replace([]byte(broker.Leat("log", "--archive", dir)), []byte(`"ten"`), []byte(`"six"`), 1), nil)
	require.NoError(t, os.WriteFile(filepath.Join(dir, m.Files[0].Name), changed, 0o600))
	url := dbtest.URL(dbtest.New(t))
	require.Contains(t, restoreExits(t, exitFailed, dir, "--database-url", url), m.Files[0].Name)

	m.Files[0].Size, m.Files[0].SHA256 = int64(len(changed)), sha256.Sum256(changed)
	saveManifest(t, dir, m)
	require.Contains(t, restoreExits(t, exitFailed, dir, "--database-url", url), "do not match their seal")
	require.Contains(t, restoreExits(t, exitOK, dir, "--database-url", url, "--reseal"), "seals from there on were dropped")
}

func saveManifest(t *testing.T, dir string, m archive.Manifest) {
	t.Helper()
	text, err := json.Marshal(m)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "manifest.json"), text, 0o600))
}

// Open transactions can keep a seal (a hash over a range of the log) from covering the event that records the previous
// seal. The archive of a busy broker then lacks several seal events, and must still restore.
func TestRestoreWithLaggingSeals(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.NewURL(t)
	broker, dir := serveProcess(t, "--database-url", url), t.TempDir()
	broker.Leat("channel", "declare", "jobs")
	var open []pgx.Tx
	for range 2 {
		tx, err := pool.Begin(t.Context())
		require.NoError(t, err)
		defer func() { _ = tx.Rollback(t.Context()) }()
		_, err = tx.Exec(t.Context(), `set local idle_in_transaction_session_timeout = 0; select leat.publish('jobs', '1')`)
		require.NoError(t, err)
		open = append(open, tx)
	}
	broker.Leat("log", "seal")
	require.NoError(t, open[0].Commit(t.Context()))
	broker.Leat("log", "seal")
	require.NoError(t, open[1].Rollback(t.Context()))
	m := clitest.Value[archive.Manifest](broker, "archive", "--to", dir)
	require.Len(t, m.Files[0].SealEnds, 1)
	restoreArchive(t, dir)

	m.Files[0].SealEnds = nil // simulate a manifest of an earlier release, which lacks this field
	saveManifest(t, dir, m)
	restored, _ := restoreArchive(t, dir)
	verifyRestored(t, restored, "--expect", m.Files[0].Digest.String())
}

// dropBeginning fills a database, and lets retention drop all declarations. serve starts a broker on it.
func dropBeginning(t *testing.T, serve func(args ...string) *process) *process {
	t.Helper()
	p := serve("--projections=false")
	p.Sendf("PUT /v1/channels/jobs", `{"policy":{"maxDeliveries":7}}`)
	p.Sendf("PUT /v1/channels/prices", `{"kind":"stream"}`)
	p.Sendf("PUT /v1/streams/prices/points/board", `{"from":"earliest"}`)
	p.SQL(`update leat.home set database = 1`) // fake a restored database, so that the next start begins a new stream epoch
	p.Stop(syscall.SIGTERM)
	p = serve("--projections=false")
	p.SQL(`select setval('leat.position_seq', last_value + 8388608) from leat.position_seq`)
	p.Publishf("jobs", `{"payload":1}`)
	p.Publishf("prices", `{"payload":2}`)
	p.Sendf("POST /v1/log/seal", `{}`)
	p.Stop(syscall.SIGTERM)
	p = serve("--projections=false", "--log-retention", "1ms")
	require.Eventually(t, func() bool { return p.SQL(`select 1 from leat.log_begin`) != "" }, 2*timeout, 100*time.Millisecond)
	return p
}

func TestUpgradeAndRestoreAfterRetention(t *testing.T) {
	t.Parallel()
	const stateSQL = brokerStateSQL + ` || (select string_agg(name, ',') from leat.points) || (select sum(next_offset) from leat.stream_heads)`
	forEachFormat(t, func(t *testing.T, program string) {
		url, dir := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir()
		old := dropBeginning(t, func(args ...string) *process {
			return serveRelease(t, program, append(args, "--database-url", url)...).Process
		})
		releasedBroker{old, program}.cli("archive", "--to", dir)
		want, point := old.SQL(stateSQL), clitest.Decode[api.Point](t, old.Get("/v1/streams/prices/points/board"))
		old.Stop(syscall.SIGTERM)
		restored, notes := restoreArchive(t, dir)
		require.Equal(t, want, clitest.InDatabase(t, restored, stateSQL))
		const logSQL = `select leat.log_id()`
		first, inferred := clitest.InDatabase(t, restored, logSQL), clitest.InDatabase(t, url, `select 1 from leat.events where kind::text = 'catalog.snapshot'`) == ""
		if inferred {
			require.Contains(t, notes, "default policies: jobs (queue), prices (stream).")
		}

		broker := serveProcess(t, "--database-url", url)
		if !inferred { // otherwise the archive has nothing of the first channel
			require.Equal(t, broker.SQL(logSQL), first, "an old archive and the upgraded original agree on the log ID")
			reader, err := archive.NewReader(t.Context(), dir)
			require.NoError(t, err)
			archived, err := reader.LogID(t.Context())
			require.NoError(t, err)
			require.EqualValues(t, first, archived)
		}
		broker.Leat("verify")
		broker.Leat("rebuild")
		require.Equal(t, point.Epoch, clitest.Decode[api.Point](t, broker.Get("/v1/streams/prices/points/board")).Epoch)
		broker.Leat("archive", "--to", dir)
		restored, _ = restoreArchive(t, dir)
		verifyRestored(t, restored)
		require.Equal(t, want, clitest.InDatabase(t, restored, stateSQL))
		require.Equal(t, broker.SQL(logSQL), clitest.InDatabase(t, restored, logSQL))
		require.Equal(t, "7", clitest.InDatabase(t, restored, `select max_deliveries from leat.channels where name = 'jobs'`))
	})
}

// BenchmarkRestore restores 500,000 waiting messages of 100 bytes, verification and rebuild included.
func BenchmarkRestore(b *testing.B) {
	const batches, batch = 500, 1000
	pool, url := dbtest.NewURL(b)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	stopped := make(chan error, 1)
	go func() {
		stopped <- server.Run(ctx, server.Config{Listener: listener, DatabaseURL: url, Idle: true, Logger: slog.New(slog.DiscardHandler)})
	}()
	leat := func(args ...string) {
		got := command(ctx, "", append(args, "--url", "http://"+listener.Addr().String())...)
		require.Equal(b, exitOK, got.Code, got.Errs)
	}
	leat("channel", "declare", "jobs")
	began := time.Now()
	for range batches {
		_, err := pool.Exec(ctx, `select leat.publish_batch('jobs', array_agg(format('"%s"', lpad(md5(random()::text), 98)))) from generate_series(1, $1)`, batch)
		require.NoError(b, err)
	}
	publishing := time.Since(began)
	dirs := map[string]string{"ndjson": b.TempDir(), "parquet": b.TempDir()}
	for format, dir := range dirs {
		leat("archive", "--to", dir, "--format", format)
	}
	stop()
	require.NoError(b, <-stopped)

	for format, dir := range dirs {
		b.Run(format, func(b *testing.B) {
			for b.Loop() {
				restoreExits(b, exitOK, dir, "--database-url", dbtest.URL(dbtest.New(b)))
			}
			each := b.Elapsed().Seconds() / float64(b.N)
			b.ReportMetric(batches*batch/each, "events/s")
			b.ReportMetric(each/publishing.Seconds(), "x-publish-time")
		})
	}
}
