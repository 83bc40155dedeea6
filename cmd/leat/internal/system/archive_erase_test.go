package system

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// Erasing messages from the log also erases them from its archive. The two still match afterwards, and the log records
// the digests of the rewritten files. Erasure also finds a message that remains only in the archive.
func TestEraseArchive(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"ndjson", "parquet"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			broker, dir, printed := archived(t, format, format)
			equal := func() archive.Manifest {
				t.Helper()
				m, err := archivetest.Manifest(dir)
				require.NoError(t, err)
				require.Equal(t, broker.Leat("log", "--to", m.Files[len(m.Files)-1].To.String()), broker.Leat("log", "--archive", dir))
				for _, f := range m.Files {
					require.Contains(t, broker.Leat("log", "--kind", "log.archived"), f.SHA256.String())
				}
				entries, err := os.ReadDir(dir)
				require.NoError(t, err)
				require.Len(t, entries, 4*len(m.Files)+1, "the old files are gone")
				return m
			}
			before, err := archivetest.Manifest(dir)
			require.NoError(t, err)
			require.NotEmpty(t, before.Files[0].Filter)
			require.Empty(t, printed.Files[0].Filter, "an erasure cannot destroy a key that a command has printed")
			payload := `"payload":{"order": 4711}`
			require.Contains(t, broker.Leat("log", "--archive", dir), payload)
			broker.Leat("erase", "--id", messageOf(broker, "4711"), "--yes")
			require.Contains(t, broker.Leat("log", "--archive", dir), payload)
			broker.Leat("archive", "--to", dir)
			require.NotContains(t, broker.Leat("log", "--archive", dir), payload)
			after := equal()
			require.NotEqual(t, before.Files[0].Name, after.Files[0].Name)
			require.Equal(t, before.Files[1], after.Files[1], "a file without erased messages stays")

			// Archiving continues afterwards, and an erasure may bring the archive up to date immediately.
			broker.Leat("publish", "orders", `{"name": "Lovelace"}`, "--header", "customer=Ada")
			broker.Leat("archive", "--to", dir)
			require.Contains(t, broker.Leat("log", "--archive", dir), "Lovelace")
			broker.Leat("erase", "--header", "customer=Ada", "--archive", dir, "--yes")
			require.NotContains(t, broker.Leat("log", "--archive", dir), "Lovelace")
			equal()
			require.Contains(t, broker.Leat("verify", "--chain"), "the log matches its seals")
		})
	}
}

// messageOf returns the id of the message whose payload has a text.
func messageOf(p *process, text string) string {
	p.T.Helper()
	for line := range strings.Lines(p.Leat("log", "--kind", "message.published")) {
		if strings.Contains(line, text) {
			id, _, _ := strings.Cut(strings.TrimPrefix(line, `{"position":`), ",")
			return id
		}
	}
	p.T.Fatalf("no message has %s", text)
	return ""
}

// dropExpired runs retention until it drops something. The projections and open transactions of a running broker
// may hold it back for a while.
func dropExpired(t *testing.T, pool *pgxpool.Pool) domain.Position {
	t.Helper()
	retention := eventstore.Retention{Store: eventstore.New(pool), Age: 1}
	for deadline := time.Now().Add(timeout); ; pauseFor(t.Context(), 100*time.Millisecond) {
		dropped, err := retention.Drop(t.Context())
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) {
			require.NoError(t, err)
		}
		if dropped > 0 {
			return dropped
		}
		require.True(t, time.Now().Before(deadline), "retention drops nothing: %v", err)
	}
}

// Retention has dropped a message from the log, and its archive still has it.
func TestEraseOnlyInArchive(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1000)
	broker := serveProcess(t, "--database-url", database, "--projections=false")
	dir := filepath.Join(t.TempDir(), "archive")
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `{"name": "Ada"}`, "--key", "c1")
	broker.Leat("publish", "orders", `{"name": "Bob"}`, "--key", "c2", "--headers", `{"of":{"id":1.50,"tags":["a",{"b":1}]}}`)
	broker.Leat("purge", "orders", "--yes")
	for _, sql := range []string{`select setval('leat.position_seq', last_value + 1000) from leat.position_seq`, `select leat_core.make_partitions(1000)`} {
		_, err := pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	broker.Leat("publish", "orders", `{"name": "Cem"}`)
	broker.Leat("archive", "--to", dir)
	dropExpired(t, pool)
	require.NotContains(t, broker.Leat("log"), "Ada")
	for headers, found := range map[string]bool{`{"of":{"id":1.5,"tags":[{"b":1}]}}`: true, `{"of":{"id":2}}`: false, `{"of":[1.5]}`: false} {
		counted := broker.Leat("erase", "--headers", headers, "--archive", dir, "--dry-run")
		require.Equal(t, found, strings.Contains(counted, "1 more were only in the archive"), headers)
	}
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--archive", dir, "--dry-run"), "1 more were only in the archive")
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--archive", dir, "--reason", "asked", "--yes"), "1 more were only in the archive")
	kept := broker.Leat("log", "--archive", dir)
	require.NotContains(t, kept, "Ada")
	require.Contains(t, kept, "Bob")
	require.Contains(t, broker.Leat("log", "--kind", "message.erased"), "asked")
	m, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	require.Contains(t, broker.Leat("log", "--kind", "log.archived"), m.Files[0].SHA256.String())
	require.NotContains(t, broker.Leat("erase", "--key", "c1", "--archive", dir, "--yes"), "only in the archive")
	restored, _ := restoreArchive(t, dir)
	verifyRestored(t, restored)
}
