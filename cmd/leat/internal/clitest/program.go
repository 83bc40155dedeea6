package clitest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// binaryDir holds the program, once it is built.
var binaryDir string

// binaryPathEnvVar names a leat that was just built from this checkout. make check and CI set it, so that they link it once.
const binaryPathEnvVar = "LEAT_TEST_PROGRAM"

// prebuiltBinaryPath is read before Main removes the variable, of which leat would warn.
var prebuiltBinaryPath = os.Getenv(binaryPathEnvVar)

// Program returns the path of leat, built from this checkout once for all tests of the binary. It has the race detector
// if the tests have it.
func Program(t testing.TB) string {
	t.Helper()
	path, err := buildBinary()
	require.NoError(t, err)
	return path
}

var buildBinary = sync.OnceValues(func() (path string, err error) {
	info, _ := debug.ReadBuildInfo()
	race := slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
	if prebuiltBinaryPath != "" && !race {
		return prebuiltBinaryPath, nil
	}
	if binaryDir, err = os.MkdirTemp("", "leat-program-"); err != nil {
		return "", err
	}
	path = filepath.Join(binaryDir, "leat")
	build := exec.CommandContext(context.Background(), "go", "build", "-race="+strconv.FormatBool(race), "-ldflags=-w", "-o", path,
		info.Main.Path+"/cmd/leat")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build leat: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return path, nil
})

func removeBinary() error { return os.RemoveAll(binaryDir) }
