package clitest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// ServeArgs returns the arguments that start a broker on a free port.
func ServeArgs(flags ...string) []string {
	return append([]string{"serve", "--listen", "127.0.0.1:0"}, flags...)
}

// Serve runs leat serve in the test's own process, and waits until it is ready.
func Serve(t *testing.T, flags ...string) *Process {
	t.Helper()
	return Go(t, ServeArgs(flags...)...).awaitReady()
}

// ServeProgram runs leat serve from the built binary as a child process, and waits until it is ready.
func ServeProgram(t *testing.T, flags ...string) *Process {
	t.Helper()
	return Start(t, Program(t), Environ(), ServeArgs(flags...)...).awaitReady()
}

func (p *Process) awaitReady() *Process {
	p.T.Helper()
	p.URL, _ = p.AwaitLine("leat is serving")["url"].(string)
	broker, err := client.New(p.URL, client.Options{})
	require.NoError(p.T, err)
	defer broker.Close()
	require.Eventually(p.T, func() bool {
		ready, err := broker.Ready(p.T.Context())
		return err == nil && ready.Status == "ok"
	}, Timeout, 20*time.Millisecond, "the broker does not become ready")
	return p
}

// DataFolder returns a path for --data that PostgreSQL's user may reach.
func DataFolder(t *testing.T) string {
	t.Helper()
	dir := dbtest.Folder(t)
	require.NoError(t, os.Chmod(dir, 0o755))
	return filepath.Join(dir, "data")
}

// Args returns the arguments that make a command use this broker.
func (p *Process) Args(args ...string) []string {
	return slices.Concat(args, []string{"--url", p.URL, "--client", "tester"})
}

// Exits runs a command on the broker, and requires its exit code.
func (p *Process) Exits(code int, stdin string, args ...string) Result {
	p.T.Helper()
	got := Command(p.T.Context(), stdin, p.Args(args...)...)
	require.Equal(p.T, code, got.Code, "leat %s: %s%s", strings.Join(args, " "), got.Out, got.Errs)
	return got
}

// Leat runs a command on the broker that must succeed without a warning, and returns its output.
func (p *Process) Leat(args ...string) string {
	p.T.Helper()
	got := p.Exits(0, "", args...)
	require.Empty(p.T, harmlessStderrPattern.ReplaceAllString(got.Errs, ""))
	return got.Out
}

// harmlessStderrPattern matches the stderr lines that tests do not treat as warnings: the notices that a list is empty or incomplete, and the
// progress reports of slow commands.
var harmlessStderrPattern = regexp.MustCompile(`(?m)^(leat: found no [a-z ]+|leat: incomplete: .*|(erasing|counting): \d+ messages, at position \d+ of \d+)\n`)

// Go starts a command on the broker that keeps running, such as tail.
func (p *Process) Go(args ...string) *Process {
	p.T.Helper()
	return Go(p.T, p.Args(args...)...)
}

// Take polls a queue for one message.
func (p *Process) Take(queue string) api.Delivery {
	p.T.Helper()
	polled := Value[api.PollResult](p, "poll", queue, "--wait", "30s")
	require.Len(p.T, polled.Deliveries, 1)
	return polled.Deliveries[0]
}

// Value runs a command on the broker with -o json, and decodes its output.
func Value[T any](p *Process, args ...string) T {
	p.T.Helper()
	return Decode[T](p.T, []byte(p.Leat(append(args, "-o", "json")...)))
}
