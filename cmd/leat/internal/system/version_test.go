package system

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// A plain go build reports the version in cmd/leat/VERSION.
func TestProgramReportsItsVersion(t *testing.T) {
	t.Parallel()
	version := strings.TrimSpace(clitest.ReadFile(t, "../../VERSION"))
	program := filepath.Join(t.TempDir(), "leat") // not clitest.Program, which make may have built
	outputOf(t, "go", "build", "-ldflags=-w", "-o", program, "../..")
	leat := func(args ...string) string { return outputOf(t, program, args...) }
	require.Equal(t, "leat version "+version+"\n", leat("version"))
	require.Equal(t, leat("version"), leat("--version"))
	require.JSONEq(t, `{"version":"`+version+`"}`, leat("version", "-o", "json"))
	require.Equal(t, version, clitest.Decode[struct{ Info struct{ Version string } }](t, []byte(leat("openapi"))).Info.Version)
}
