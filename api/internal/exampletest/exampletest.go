// Package exampletest gives the examples of a client package one broker, which they share. So each example needs channel
// and table names of its own.
//
// The broker runs in a leat sandbox process. If the examples imported it instead, its modules would end up in the go.sum
// of every application.
package exampletest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"leat/api/client"
	"leat/api/client/leattest"
	_ "leat/migrations/testenv" // keeps the developer's own settings out of the tests
)

// Main runs the tests and examples of a package, and returns the exit code. It then stops the sandbox, if an example has
// started it, and checks that no goroutine has leaked.
func Main(m *testing.M) int {
	code := m.Run()
	for _, cleanup := range slices.Backward(shared.cleanups) {
		cleanup()
	}
	if code != 0 {
		return code
	}
	if err := goleak.Find(); err != nil {
		fmt.Fprintln(os.Stderr, "exampletest:", err)
		return 1
	}
	return 0
}

// Client returns a client of the shared broker. An application calls client.New instead.
func Client() *client.Client { return Broker().Client }

// Broker returns the shared broker. An application's test calls leattest.New instead.
func Broker() *leattest.Broker { return startBrokerOnce() }

var startBrokerOnce = sync.OnceValue(func() *leattest.Broker {
	if err := startSandbox(); err != nil {
		shared.Fatalf("start leat sandbox: %v", err)
	}
	return leattest.New(shared, "")
})

// startSandbox runs a sandbox until Main ends, and points leattest to it.
func startSandbox() error {
	var log bytes.Buffer
	cmd := leatCommand("sandbox", "--attached")
	cmd.Stderr = &log
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	url, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return fmt.Errorf("%w: %s", errors.Join(err, cmd.Wait()), &log)
	}
	shared.Cleanup(func() {
		if err := errors.Join(stdin.Close(), cmd.Wait()); err != nil {
			shared.Fatalf("stop leat sandbox: %v: %s", err, &log)
		}
	})
	return os.Setenv("LEAT_SANDBOX_URL", strings.TrimSpace(url))
}

// leatCommand runs the leat of this checkout. Unless make has just built it, it uses go run, which caches the executable
// for the examples of other packages.
func leatCommand(args ...string) *exec.Cmd {
	program := os.Getenv("LEAT_TEST_PROGRAM")
	if program == "" {
		info, _ := debug.ReadBuildInfo()
		program = "go"
		args = append([]string{"run", info.Main.Path + "/cmd/leat"}, args...)
	}
	return exec.CommandContext(context.Background(), program, args...) //nolint:gosec // the program is the developer's own setting
}

// exampleTB stands in for the testing.TB that examples do not have.
type exampleTB struct {
	testing.TB
	cleanups []func()
}

var shared = new(exampleTB)

func (*exampleTB) Helper()                           {}
func (*exampleTB) Context() context.Context          { return context.Background() }
func (*exampleTB) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
func (t *exampleTB) Cleanup(cleanup func())          { t.cleanups = append(t.cleanups, cleanup) }
