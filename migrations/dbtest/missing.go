package dbtest

import (
	"os"
	"testing"

	"leat/migrations/pgserver"
)

// Missing ends a test that needs something which this machine lacks. The test is skipped, or fails if CI=true.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("NOT CHECKED: "+format, args...)
	}
	t.Skipf("NOT CHECKED: "+format, args...)
}

// MissingModule is Missing for an optional PostgreSQL module. Only the default server must have it, because
// not every version has a build with wal2json and JIT.
func MissingModule(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv(pgserver.BinEnv) != "" {
		t.Skipf(format, args...)
	}
	Missing(t, format, args...)
}
