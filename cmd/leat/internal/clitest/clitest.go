// Package clitest runs the commands of leat for tests: in the test's own process (Command, Serve), or as the built
// program (Program, Start).
package clitest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/server"
	"leat/migrations/dbtest"
)

// Timeout is the timeout for waits in tests, long enough for a loaded machine.
const Timeout = time.Minute

// RunFunc is the type of cli.Run. This package cannot import it, because the tests of package cli import this one.
type RunFunc func(ctx context.Context, args []string, in io.Reader, out, errs io.Writer) int

var runCLI RunFunc

// Main runs the tests of a binary, as dbtest.Main does, and returns its exit code. Call it from TestMain with cli.Run.
func Main(m *testing.M, cli RunFunc) int {
	runCLI = cli
	_ = os.Unsetenv(binaryPathEnvVar) // it fails only for an invalid name
	code := dbtest.Main(m, server.Functions()...)
	if err := removeBinary(); err != nil {
		fmt.Fprintln(os.Stderr, "clitest:", err)
		return 1
	}
	return code
}

func isTestEnvVar(variable string) bool {
	return strings.HasPrefix(variable, "LEAT_TEST_") || strings.HasPrefix(variable, "LEAT_RELEASES")
}

// Environ returns the environment for a leat child process: the test's own, minus the test-only variables, plus the
// given NAME=value entries.
func Environ(more ...string) []string {
	return append(slices.DeleteFunc(os.Environ(), isTestEnvVar), more...)
}

// Result is the exit code and the output of a command.
type Result struct {
	Code      int
	Out, Errs string
}

// Command runs a command in this process.
func Command(ctx context.Context, stdin string, args ...string) Result {
	var out, errs bytes.Buffer
	code := runCLI(ctx, args, strings.NewReader(stdin), &out, &errs)
	return Result{code, out.String(), errs.String()}
}

// ReadFile returns the text of a file.
func ReadFile(t testing.TB, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

// ReadFiles returns the texts of files, by name.
func ReadFiles(t testing.TB, names []string) map[string]string {
	t.Helper()
	texts := map[string]string{}
	for _, name := range names {
		texts[name] = ReadFile(t, name)
	}
	return texts
}

// WriteFile creates or replaces a file.
func WriteFile(t testing.TB, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
}

// RunIn runs a program in a folder, and returns what it prints. It must succeed.
func RunIn(t testing.TB, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %q: %s", program, args, out)
	return string(out)
}
