package dbtest

import (
	"os"
	"testing"
)

// Missing ends a test that needs something which this machine lacks. The test is skipped, or fails if CI=true.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("NOT CHECKED: "+format, args...)
	}
	t.Skipf("NOT CHECKED: "+format, args...)
}

// MissingModule is Missing for an optional PostgreSQL module. A run on a further version, as by make test POSTGRES=18, only skips
// the test, because not every version has a build with wal2json and JIT.
func MissingModule(t testing.TB, format string, args ...any) {
	t.Helper()
	if os.Getenv("POSTGRES") != "" {
		t.Skipf(format, args...)
	}
	Missing(t, format, args...)
}
