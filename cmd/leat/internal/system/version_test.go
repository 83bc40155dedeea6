package system

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// A build reports the version in cmd/leat/VERSION. One by make also has a commit, which .ci/install checks.
func TestProgramReportsItsVersion(t *testing.T) {
	t.Parallel()
	version := strings.TrimSpace(clitest.ReadFile(t, "../../VERSION"))
	leat := func(args ...string) string { return outputOf(t, clitest.Program(t), args...) }
	require.Regexp(t, `^leat version `+regexp.QuoteMeta(version)+`\n(commit \S+\n)?$`, leat("version"))
	require.Equal(t, "leat version "+version+"\n", leat("--version"))
	require.Equal(t, version, clitest.Decode[struct{ Version string }](t, []byte(leat("version", "-o", "json"))).Version)
	require.Equal(t, version, clitest.Decode[struct{ Info struct{ Version string } }](t, []byte(leat("openapi"))).Info.Version)
}
