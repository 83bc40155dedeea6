package main

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// startPiped starts the real program, because only a process's own stdout and stderr raise SIGPIPE.
func startPiped(t *testing.T, stdout, stderr *os.File, args []string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), clitest.Program(t), args...)
	cmd.Env = clitest.Environ()
	cmd.Stdout = stdout
	cmd.Stderr = new(strings.Builder)
	if stderr != nil {
		cmd.Stderr = stderr
	}
	require.NoError(t, cmd.Start())
	return cmd
}

func requireSilentExit(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	require.EqualError(t, cmd.Wait(), "exit status 141")
	require.Empty(t, cmd.Stderr.(*strings.Builder).String())
}

// A reader takes one line with a large read, as head does, and the next line waits in the pipe. Only the first message is settled,
// whether the reader then leaves or leat is stopped.
func TestPipeSettlesWhatWasTaken(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders", "--mode", "fifo", "--max-deliveries", "1")
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	for channel, command := range map[string]string{"orders": "consume", "prices": "tail --point p --from earliest"} {
		broker.Exits(exitOK, "1\n2\n3\n4\n", "publish", channel, "--lines", "--key", "k")
		args := append(strings.Fields(command), channel, "--field", "payload")
		for _, want := range []string{"1\n", "2\n"} {
			reader, pipe, err := os.Pipe()
			require.NoError(t, err)
			running := startPiped(t, pipe, nil, broker.Args(args...))
			require.NoError(t, pipe.Close())
			taken := make([]byte, 8192)
			n, err := reader.Read(taken)
			require.NoError(t, err)
			require.Equal(t, want, string(taken[:n]), command)
			_, err = reader.Read(taken[:1])
			require.NoError(t, err)
			if want == "2\n" {
				require.NoError(t, running.Process.Signal(syscall.SIGTERM))
				require.EqualError(t, running.Wait(), "exit status 130")
			}
			require.NoError(t, reader.Close())
			if want == "1\n" {
				requireSilentExit(t, running)
			}
		}
		require.Equal(t, "3\n4\n", broker.Leat(append(args, "-n", "2")...), command)
	}
}

func TestClosedPipe_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	reader, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer pipe.Close()

	// tail commits the message that the reader has taken, but not the one during which the pipe is closed.
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	broker.Leat("publish", "prices", "1")
	tailing := startPiped(t, pipe, nil, broker.Args("tail", "prices", "--point", "p", "--from", "earliest"))
	output := bufio.NewReader(reader)
	_, err = output.ReadString('\n')
	require.NoError(t, err)
	broker.Leat("publish", "prices", strings.Repeat("\t", 600_000)) // escaped, this is more than a pipe holds
	_, err = output.ReadByte()
	require.NoError(t, err)
	require.NoError(t, reader.Close())
	requireSilentExit(t, tailing)
	broker.Leat("publish", "prices", "3")
	require.Equal(t, "1\n", broker.Leat("tail", "prices", "--point", "p", "-n", "1", "--field", "offset"))

	// consume releases its messages, without using up their only attempt.
	for _, mode := range []string{"fifo", "standard"} {
		broker.Leat("channel", "declare", mode, "--mode", mode, "--max-deliveries", "1")
		broker.Exits(exitOK, "1\n2\n3\n", "publish", mode, "--lines", "--key", "k")
		for _, flag := range []string{"--output=table", "--field=payload", "--count=1", "--no-ack"} {
			requireSilentExit(t, startPiped(t, pipe, nil, broker.Args("consume", mode, flag)))
			require.Zero(t, clitest.Value[api.Channel](broker, "channel", "show", mode).Counts.Dead, flag)
		}
		require.Equal(t, "1\n1\n1\n", broker.Leat("consume", mode, "-n", "3", "--field", "attempt"))
	}

	// With --exec, only the command meets the closed pipe. It may die of SIGPIPE, or report an error of its own.
	broker.Exits(exitOK, "1\n2\n3\n", "publish", "standard", "--lines")
	for _, command := range []string{"exec cat", "cat; echo", "trap '' PIPE; cat"} {
		for _, concurrency := range []string{"1", "3"} {
			running := startPiped(t, pipe, nil, broker.Args("consume", "standard", "-n", "3", "--exec", command, "--concurrency", concurrency))
			require.EqualError(t, running.Wait(), "exit status 141", command)
			require.Contains(t, running.Stderr.(*strings.Builder).String(), "stays in the queue")
			require.EqualValues(t, 3, clitest.Value[api.Channel](broker, "channel", "show", "standard").Counts.Ready, command)
		}
	}

	// If stderr is the same pipe, SIGPIPE ends leat, but only after it has released the messages.
	readyAfterSIGPIPE := func(command string) int64 {
		running := startPiped(t, pipe, pipe, broker.Args("consume", "standard", "-n", "3", "--exec", command))
		require.Error(t, running.Wait(), command)
		require.Equal(t, syscall.SIGPIPE, running.ProcessState.Sys().(syscall.WaitStatus).Signal(), command)
		counts := clitest.Value[api.Channel](broker, "channel", "show", "standard").Counts
		require.Zero(t, counts.Dead+counts.InFlight, command)
		return counts.Ready
	}
	require.EqualValues(t, 3, readyAfterSIGPIPE("cat"))
	require.EqualValues(t, 3, readyAfterSIGPIPE("trap '' PIPE; cat"), "it complains on stderr")
	require.EqualValues(t, 2, readyAfterSIGPIPE("echo working >&2"), "it succeeds, so its message is acked")

	// A command that prints nothing needs no reader.
	require.NoError(t, startPiped(t, pipe, nil, broker.Args("consume", "standard", "-n", "2", "--exec", "true")).Wait())
}
