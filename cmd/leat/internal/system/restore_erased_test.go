package system

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// An erasure rewrites old events in its own transaction. A restore must not treat the range between them and the
// erasure as one atomic command.
func TestErasureLeavesTheEndOfARestore(t *testing.T) {
	t.Parallel()
	broker, dir := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir()
	broker.Leat("channel", "declare", "orders")
	broker.SQL(`select leat.publish('orders', '0', 'ann')`)
	broker.SQL(`select count(*) from leat.nack('orders', array(select receipt from leat.poll('orders', 1)), 'discard', reason => 'no mailbox')`)
	edited := broker.SQL(lastPositionSQL)
	broker.Leat("publish", "orders", "1")
	until := broker.SQL(lastPositionSQL)
	broker.Leat("purge", "orders", "--yes")
	broker.Leat("erase", "--key", "ann", "--yes")
	erasure := broker.SQL(`select max(position) from leat.events where kind = 'message.erased'`)
	broker.Leat("archive", "--to", dir)
	requireEnd := func() {
		t.Helper()
		restored, _ := restoreArchive(t, dir, "--until", until)
		require.Equal(t, until, clitest.InDatabase(t, restored, `select max(message_id) from leat.queue_messages`))
	}
	requireEnd()

	m, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	require.NotContains(t, m.Files[0].Transactions, erasure+")")
	m.Files[0].Transactions = fmt.Sprintf("{[%s,%s)}", edited, erasure) // like release 1.2.0, record everything up to the erasure as one transaction
	manifest, err := json.Marshal(m)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "manifest.json"), manifest, 0o600))
	requireEnd()
}

func TestRestoreGivesNoVersionAgain(t *testing.T) {
	t.Parallel()
	broker, dir := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t))), t.TempDir()
	broker.Leat("channel", "declare", "s", "--kind", "stream", "--versioned")
	appendTo := func(keys string) string {
		for key := range strings.FieldsSeq(keys) {
			broker.SQL(`select leat.append_message('s', '` + key + `', '1')`)
		}
		return broker.SQL(lastPositionSQL)
	}
	until := appendTo("still undone erased erased partly partly")
	appendTo("undone undone partly new")
	broker.Leat("channel", "declare", "later", "--kind", "stream", "--versioned")
	broker.Leat("publish", "later", "1", "--key", "new")
	broker.Leat("erase", "--id", until, "--yes")
	broker.Leat("erase", "--key", "erased", "--yes")
	broker.Leat("archive", "--to", dir)
	key := fileWith(t, "\ufeff "+broker.SQL(`select key::text from leat.pseudonym_key`)+"\r\n")

	_, output := restoreArchive(t, dir)
	require.Contains(t, output, "Without --pseudonym-key")
	restoreExits(t, exitUsage, dir, "--data", t.TempDir(), "--pseudonym-key", fileWith(t, "abcd"))
	restored, output := restoreArchive(t, dir, "--until", until, "--pseudonym-key", key)
	require.NotContains(t, output, "--pseudonym-key")
	broker = serveProcess(t, "--database-url", restored)
	require.Equal(t, "2", broker.SQL(`select count(*) from leat.events where data ? 'spentVersions' or position = `+until))
	for key, want := range map[string]string{"still": "1 2", "undone": "1 4", "partly": "2 4", "new": "0 2", "erased": "3 4"} {
		version := strings.TrimSpace(broker.Leat("key", "show", "s", key, "--field", "version"))
		require.Equal(t, want, version+" "+broker.SQL(fmt.Sprintf(`select leat.append_message('s', '%s', '2', %s)`, key, version)), key)
	}
	require.Contains(t, broker.Leat("key", "show", "s", "undone"), "versions 2 to 3 are missing: restore")
	broker.Exits(exitFailed, "", "publish", "s", "3", "--key", "undone", "--expected-version", "3")
	broker.Leat("verify")
	broker.Leat("log", "seal")
	verifyRestored(t, restored)
}
