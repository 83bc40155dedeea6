package system

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"leat/api"
	"leat/cmd/leat/internal/cli"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) {
	dbtest.SkipSlowTiers("^Test") // all tests of this package are system tests
	os.Exit(clitest.Main(m, cli.Run))
}

const timeout = clitest.Timeout

// The exit codes that leat --help promises.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitDifferent   = 3
	exitNothing     = 4
	exitRefused     = 5
	exitInterrupted = 130
)

// chainResult is the output of leat verify --chain -o json.
type chainResult struct {
	Digest string
	Faults []api.ChainFault
}

type process = clitest.Process

var (
	command      = clitest.Command
	serveProcess = clitest.ServeProgram
)

// startProcess starts the built program, without waiting for anything.
func startProcess(t *testing.T, args ...string) *process {
	t.Helper()
	return clitest.Start(t, clitest.Program(t), clitest.Environ(), args...)
}

// runWith runs the built program with more environment variables, and returns its output and exit code.
func runWith(t *testing.T, variables []string, args ...string) (output string, code int) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), clitest.Program(t), args...)
	cmd.Env = clitest.Environ(variables...)
	text, _ := cmd.CombinedOutput() // the exit code is read from ProcessState
	return string(text), cmd.ProcessState.ExitCode()
}

func pauseFor(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// sight lazily describes the current state, for the message of a failed wait.
type sight func() string

func (s sight) String() string { return s() }
