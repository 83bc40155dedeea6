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

// MissingModule skips a test that needs an optional PostgreSQL module which the server lacks. In CI it fails the test
// instead, but only with the default server, because not every version has a build with wal2json and JIT.
func MissingModule(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv(pgserver.BinEnv) != "" {
		t.Skipf(format, args...)
	}
	Missing(t, format, args...)
}
