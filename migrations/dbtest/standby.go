//go:build unix

package dbtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// Standby starts a standby of a server that Cluster started. The test may promote it. From
// then on, each commit of the primary waits for the standby.
func Standby(t testing.TB, primary *pgserver.Server, settings map[string]string) *pgserver.Server {
	t.Helper()
	dir := Folder(t)
	copyDataToStandby(t, primary, dir)
	server := startServer(t, dir, settings)
	requireSyncStandby(t, primary)
	return server
}

// Follow makes a killed server a standby of another server, as Standby does. It gets a new copy of the data, and keeps
// its URL.
func Follow(t testing.TB, server, primary *pgserver.Server) {
	t.Helper()
	require.NoError(t, os.RemoveAll(filepath.Join(server.DataDir(), "pgdata")))
	copyDataToStandby(t, primary, server.DataDir())
	require.NoError(t, server.Restart(t.Context()))
	requireSyncStandby(t, primary)
}

// copyDataToStandby copies the data of a server to the folder of a standby. It does without pg_basebackup, which
// some builds of PostgreSQL lack.
func copyDataToStandby(t testing.TB, primary *pgserver.Server, dir string) {
	t.Helper()
	conn := connectWithoutTimeouts(t, primary)
	defer conn.Close(context.WithoutCancel(t.Context()))
	_, err := conn.Exec(t.Context(), `select pg_backup_start('standby', true)`)
	require.NoError(t, err)
	// Only the second tar's status counts: the first complains of files that change meanwhile, which recovery repairs.
	const script = `tar -C "$1" --exclude 'postmaster.*' --exclude 'pg_replslot/*' --exclude 'pg_wal/0*' -cf - pgdata | tar -C "$2" -xpf -`
	out, err := exec.CommandContext(t.Context(), "sh", "-c", script, "sh", primary.DataDir(), dir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	var label string
	require.NoError(t, conn.QueryRow(t.Context(), `select labelfile from pg_backup_stop(false)`).Scan(&label))
	settings, err := os.ReadFile(filepath.Join(dir, "pgdata", "postgresql.auto.conf"))
	require.NoError(t, err)
	for name, text := range map[string]string{
		"backup_label": label, "standby.signal": "", "postgresql.auto.conf": fmt.Sprintf("%sprimary_conninfo = '%s'\n", settings, primary.URL()),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "pgdata", name), []byte(text), 0o600))
	}
	password, err := os.ReadFile(filepath.Join(primary.DataDir(), "password"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "password"), password, 0o600))
	copyOwnership(t, primary.DataDir(), dir)
}

// requireSyncStandby makes all later commits of a primary wait for its standby.
func requireSyncStandby(t testing.TB, primary *pgserver.Server) {
	t.Helper()
	conn := connectWithoutTimeouts(t, primary)
	defer conn.Close(context.WithoutCancel(t.Context()))
	for _, sql := range []string{`alter system set synchronous_standby_names = '*'`, `select pg_reload_conf()`} {
		_, err := conn.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool {
		var follows bool
		err := conn.QueryRow(t.Context(), `select exists (select from pg_stat_replication where sync_state = 'sync')`).Scan(&follows)
		return err == nil && follows
	}, defaultTimeout, 10*time.Millisecond)
}

// Promote makes a standby the primary. Its commits wait for no other server.
func Promote(t testing.TB, standby *pgserver.Server) {
	t.Helper()
	conn := connectWithoutTimeouts(t, standby)
	defer conn.Close(context.WithoutCancel(t.Context()))
	for _, sql := range []string{`select pg_promote()`, `alter system reset synchronous_standby_names`, `select pg_reload_conf()`} {
		_, err := conn.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
}

// connectWithoutTimeouts opens a session that overrides the timeouts of HostileSettings, which a promotion can outlast.
func connectWithoutTimeouts(t testing.TB, server *pgserver.Server) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), server.URL()+"&statement_timeout=0&lock_timeout=0&idle_session_timeout=0")
	require.NoError(t, err)
	return conn
}

// copyOwnership makes the owner of one folder the owner of everything in another folder.
func copyOwnership(t testing.TB, like, dir string) {
	t.Helper()
	info, err := os.Stat(like)
	require.NoError(t, err)
	owner := info.Sys().(*syscall.Stat_t)
	change := exec.CommandContext(t.Context(), "chown", "-R", fmt.Sprintf("%d:%d", owner.Uid, owner.Gid), dir)
	out, err := change.CombinedOutput()
	require.NoError(t, err, "%s", out)
}
