package system

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// signedShop starts a broker with a signing key. It publishes two messages to the queue orders: "Ada", which is
// dead-lettered and then corrected, and "Bob".
func signedShop(t *testing.T) (broker *process, pool *pgxpool.Pool, key, public string) {
	t.Helper()
	pool, database := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1000)
	key = filepath.Join(t.TempDir(), "signing.key")
	offline(t, exitOK, "signing-key", "create", key)
	broker = serveProcess(t, "--database-url", database, "--projections=false", "--signing-key", key)
	broker.Leat("channel", "declare", "orders")
	dead := broker.SQL(`select leat.publish('orders', '"Ada"', 'key-of-Ada', dedup_id => 'id of Ada')`)
	broker.SQL(`select count(*) from leat.nack('orders', array(select receipt from leat.poll('orders', 1)), 'deadLetter', reason => 'no Ada')`)
	broker.Leat("dead-letters", "correct", "orders", dead, "--key", "corrected")
	broker.Leat("publish", "orders", `"Bob"`)
	return broker, pool, key, strings.TrimSpace(broker.Leat("log", "key"))
}

func requireOnlyBob(t *testing.T, broker *process, dir string) {
	t.Helper()
	events := broker.Leat("log", "--archive", dir)
	require.NotContains(t, events, "Ada")
	require.Contains(t, events, "Bob")
}

func TestEraseChecksTheArchiveFirst(t *testing.T) {
	t.Parallel()
	broker, _, _, _ := signedShop(t)
	other := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t)), "--projections=false")
	other.Leat("channel", "declare", "orders")
	other.Leat("publish", "orders", `"Cem"`, "--key", "key-of-Ada")
	own, foreign := t.TempDir(), t.TempDir()
	broker.Leat("archive", "--to", own)
	other.Leat("archive", "--to", foreign)
	m, err := archivetest.Manifest(own)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(own, m.Files[0].Name), make([]byte, m.Files[0].Size), 0o600))

	for dir, why := range map[string]string{foreign: "another log", t.TempDir(): "there is no archive"} {
		errs := broker.Exits(exitFailed, "", "erase", "--key", "key-of-Ada", "--archive", dir, "--yes").Errs
		require.Contains(t, errs, "nothing was erased")
		require.Contains(t, errs, why)
	}
	require.Empty(t, broker.Leat("log", "--kind", "message.erased"))
	require.Contains(t, broker.Leat("log", "--archive", foreign), "Cem")

	// A damaged file does not hold up the erasure in the log, and is repaired without the messages.
	errs := broker.Exits(exitFailed, "", "erase", "--key", "key-of-Ada", "--archive", own, "--yes").Errs
	require.Contains(t, errs, "repeat it after the repair")
	require.Contains(t, errs, m.Files[0].Name)
	require.NotEmpty(t, broker.Leat("log", "--kind", "message.erased"))
	broker.Leat("archive", "--to", own, "--repair")
	requireOnlyBob(t, broker, own)
}

func TestEraseInAnOvertakenArchive(t *testing.T) {
	t.Parallel()
	broker, pool, _, public := signedShop(t)
	dir := t.TempDir()
	broker.Leat("archive", "--to", dir)
	broker.Leat("purge", "orders", "--yes")
	broker.SQL(`delete from leat.dedup; select setval('leat.position_seq', last_value + 1000) from leat.position_seq; select leat_core.make_partitions(1000)`)
	broker.Leat("publish", "orders", "1")
	broker.Leat("archive", "--to", t.TempDir())
	dropExpired(t, pool)
	broker.Exits(exitFailed, "", "archive", "--to", dir)

	require.Contains(t, broker.Leat("erase", "--key", "key-of-Ada", "--archive", dir, "--dry-run"), "2 more were only in the archive")
	require.Contains(t, broker.Leat("erase", "--key", "key-of-Ada", "--archive", dir, "--yes"), "2 more were only in the archive")
	requireOnlyBob(t, broker, dir)
	offline(t, exitOK, "verify", "--archive", dir, "--key", public)
	restored, output := restoreArchive(t, dir)
	require.Contains(t, output, "Only receipts confirm")
	verifyRestored(t, restored)

	// Only the signed erasure receipt vouches for the rewritten archive file, so tampering with the receipt must be
	// detected.
	manifest := filepath.Join(dir, "manifest.json")
	text, err := os.ReadFile(manifest)
	require.NoError(t, err)
	for _, edit := range [][2]string{{`"receipt"`, `"other"`}, {`\nsha256 `, `\nsha256 0`}, {`\n\n`, `\n\n\n`}} {
		require.NoError(t, os.WriteFile(manifest, []byte(strings.ReplaceAll(string(text), edit[0], edit[1])), 0o600))
		offline(t, exitDifferent, "verify", "--archive", dir, "--key", public)
	}
}

func TestEraseInAnArchiveThatARestoreHasLeftBehind(t *testing.T) {
	t.Parallel()
	broker, _, key, public := signedShop(t)
	dir, until := t.TempDir(), broker.SQL(lastPositionSQL)
	broker.Leat("channel", "declare", "later")
	broker.Leat("publish", "later", `"Ada again"`, "--key", "key-of-Ada")
	forwarded := broker.SQL(`select leat.publish('later', '', headers => '{"leat-erased": 1}')`)
	broker.Leat("archive", "--to", dir)
	restored, _ := restoreArchive(t, dir, "--until", until)

	broker = serveProcess(t, "--database-url", restored, "--projections=false")
	broker.Leat("archive", "--takeover")
	require.Contains(t, broker.Leat("erase", "--key", "key-of-Ada", "--channel", "later", "--archive", dir, "--yes"), "no signing key")
	offline(t, exitOK, "verify", "--archive", dir)
	offline(t, exitDifferent, "verify", "--archive", dir, "--key", public)

	broker = serveProcess(t, "--database-url", restored, "--projections=false", "--signing-key", key)
	require.Contains(t, broker.Leat("erase", "--key", "key-of-Ada", "--archive", dir, "--yes"), "2 messages erased")
	requireOnlyBob(t, broker, dir)
	offline(t, exitOK, "verify", "--archive", dir, "--key", public)

	// A message that merely forwards an erased message's header does not count as erased.
	restored, _ = restoreArchive(t, dir)
	require.Equal(t, forwarded, clitest.InDatabase(t, restored, `select max(message_id) from leat.queue_messages`))
}
