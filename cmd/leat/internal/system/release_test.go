package system

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// smallProgram holds the source files of a tiny stand-in for leat, because compiling the real program without the race
// detector would take too long.
var smallProgram = map[string]string{
	"go.mod":           "module leat\n\ngo 1.27.0\n",
	"cmd/leat/main.go": "package main\n\nvar version string\n\nfunc main() { println(version) }\n",
	"cmd/leat/internal/cli/manual_test.go": `package cli

import (
	"flag"
	"os"
	"testing"
)

var manual = flag.String("manual", "", "")

func TestManual(t *testing.T) {
	if err := os.WriteFile(*manual+"/page", []byte(os.Getenv("SOURCE_DATE_EPOCH")), 0o600); err != nil {
		t.Fatal(err)
	}
}
`,
}

// make release is reproducible: its output does not depend on the directory, the time or the user. The documented
// install command puts the binary where the systemd unit expects it.
func TestRelease(t *testing.T) {
	t.Parallel()
	platform := runtime.GOOS + "-" + runtime.GOARCH
	archive := "bin/release/leat-v1.2-" + platform + ".tar.gz"
	var releases, checksums []string
	for _, mask := range []string{"022", "077"} {
		dir := t.TempDir()
		for _, name := range []string{"Makefile", ".ci/goflags", ".ci/make_zip.py", ".ci/notices", ".ci/release", "LICENSE", "README.md", "docs/systemd/leat.service", "docs/examples/.gitignore"} {
			text, err := os.ReadFile(filepath.Join("../../../..", name))
			require.NoError(t, err)
			writeBelow(t, dir, name, string(text))
		}
		for name, text := range smallProgram {
			writeBelow(t, dir, name, text)
		}
		clitest.RunIn(t, dir, "sh", "-c", "umask "+mask+" && make release VERSION=v1.2 PLATFORMS='windows/amd64 "+runtime.GOOS+"/"+runtime.GOARCH+"' POSTGRES= CLIENTS=no")
		clitest.RunIn(t, filepath.Join(dir, "bin/release"), "sha256sum", "--check", "SHA256SUMS")
		made, err := os.ReadFile(filepath.Join(dir, archive))
		require.NoError(t, err)
		releases = append(releases, string(made))
		checksums = append(checksums, clitest.ReadFile(t, filepath.Join(dir, "bin/release/SHA256SUMS")))
	}
	require.Equal(t, checksums[0], checksums[1])
	require.Contains(t, checksums[0], "leat-v1.2-windows-amd64.zip")

	page, err := os.ReadFile("../../../../docs/operations/install.md")
	require.NoError(t, err)
	options := regexp.MustCompile(`sudo tar -C /usr/local (.+) leat-[\d.]+-linux-amd64.tar.gz\n`).FindSubmatch(page)
	require.NotNil(t, options)
	local := t.TempDir()
	clitest.WriteFile(t, filepath.Join(local, "archive"), releases[0])
	clitest.RunIn(t, local, "tar", append(strings.Fields(string(options[1])), "archive")...)
	require.FileExists(t, filepath.Join(local, "share/doc/leat/LICENSE"))
	require.Contains(t, clitest.ReadFile(t, filepath.Join(local, "share/doc/leat/THIRD_PARTY_NOTICES")), "The Go Authors")
	require.FileExists(t, filepath.Join(local, "share/page"))
	unit, err := os.ReadFile(filepath.Join(local, "lib/systemd/system/leat.service"))
	require.NoError(t, err)
	program := regexp.MustCompile(`(?m)^ExecStart=/usr/local/(\S+)`).FindSubmatch(unit)
	require.NotNil(t, program)
	require.Equal(t, "v1.2\n", clitest.RunIn(t, local, filepath.Join(local, string(program[1]))))
}

func writeBelow(t *testing.T, dir, name, text string) {
	t.Helper()
	file := filepath.Join(dir, name)
	require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
	syscall.ForkLock.RLock() // a child of a parallel test would inherit the open file, and a script could not be run
	defer syscall.ForkLock.RUnlock()
	require.NoError(t, os.WriteFile(file, []byte(text), 0o755))
}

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
