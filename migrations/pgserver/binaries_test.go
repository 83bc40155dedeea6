package pgserver_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// writeProgram writes an executable file. No parallel test may fork meanwhile: its child would inherit the open file,
// and running the program would fail with "text file busy".
func writeProgram(t *testing.T, file string, text []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	require.NoError(t, os.WriteFile(file, text, 0o755))
}

// fakeServer makes a folder with programs that only print their version.
func fakeServer(t *testing.T, version string) string {
	t.Helper()
	dir := tempDir(t)
	script := fmt.Sprintf("#!/bin/sh\necho 'postgres (PostgreSQL) %s (Debian)'\n", version)
	for _, name := range []string{"initdb", "postgres"} {
		writeProgram(t, filepath.Join(dir, name), []byte(script))
	}
	return dir
}

func TestNoServerInstalled(t *testing.T) {
	t.Parallel()
	cfg := config(filepath.Join(tempDir(t), "data"))
	cfg.BinDir = t.TempDir()
	_, err := pgserver.Start(t.Context(), cfg)
	var missing *pgserver.NotFoundError
	require.ErrorAs(t, err, &missing)
	require.Regexp(t, "apt-get install postgresql.*dnf install postgresql.*brew install postgresql", err.Error())
	require.NoDirExists(t, cfg.DataDir, "a failed start leaves no traces")
}

func TestOldServerInstalled(t *testing.T) {
	t.Parallel()
	cfg := config(filepath.Join(tempDir(t), "data"))
	cfg.BinDir = fakeServer(t, "14.11")
	_, err := pgserver.Start(t.Context(), cfg)
	var missing *pgserver.NotFoundError
	require.ErrorAs(t, err, &missing)
	require.Equal(t, []string{"14.11 in " + cfg.BinDir}, missing.Older)
}

func TestServerDoesNotRun(t *testing.T) {
	t.Parallel()
	for program, reason := range map[string]string{
		"#!/bin/sh\necho 'libicu.so.72: cannot open shared object file' >&2; exit 127": "exit status 127 (libicu.so.72: cannot open shared object file)",

		"#!/bin/sh\nulimit -c 0; kill -SYS $$": "SystemCallErrorNumber=EPERM",
		"#!/no/such/loader":                    "loader or interpreter is missing",
		"#!/bin/sh\necho hello":                "unexpected version",
		"for another processor":                "exec format error",
	} {
		cfg := config(filepath.Join(tempDir(t), "data"))
		cfg.BinDir = fakeServer(t, "18.1")
		postgres := filepath.Join(cfg.BinDir, "postgres")
		writeProgram(t, postgres, []byte(program+"\n"))
		_, err := pgserver.Start(t.Context(), cfg)
		require.ErrorContains(t, err, reason)
		require.ErrorContains(t, err, postgres)
		require.NotContains(t, err.Error(), "install one")
		require.ErrorAs(t, err, new(*pgserver.NotFoundError))

		require.NoError(t, os.Chmod(postgres, 0o644))
		_, err = pgserver.Start(t.Context(), cfg)
		require.ErrorContains(t, err, "permission denied")
	}
}

func TestOtherMajor_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	pgdata := filepath.Join(dir, "pgdata")
	require.NoError(t, os.Mkdir(pgdata, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(pgdata, "PG_VERSION"), []byte("16\n"), 0o600))
	cfg := config(dir)
	cfg.BinDir = fakeServer(t, "17.2")
	_, err := pgserver.Start(t.Context(), cfg)
	var other *pgserver.VersionError
	require.ErrorAs(t, err, &other)
	require.Equal(t, 16, other.Major)
	require.Equal(t, []int{17}, other.Found)
	require.ErrorContains(t, err, "install postgresql-16")
	entries, err := os.ReadDir(pgdata)
	require.NoError(t, err)
	require.Len(t, entries, 1, "the folder was not touched")
}
