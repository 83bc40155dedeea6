package pipe_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/cmd/leat/internal/pipe"
)

// forEachKind runs a test on an anonymous pipe, on one that is too large to signal that it is empty, and on a pair of sockets.
func forEachKind(t *testing.T, test func(t *testing.T, w *pipe.Writer, reader *os.File)) {
	for _, kind := range []string{"pipe", "enlarged", "socket"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			var fds [2]int
			var err error
			if kind == "socket" {
				fds, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
			} else {
				err = unix.Pipe(fds[:])
			}
			require.NoError(t, err)
			reader, file := os.NewFile(uintptr(fds[0]), "reader"), os.NewFile(uintptr(fds[1]), "writer")
			defer file.Close()
			defer reader.Close()
			w, err := pipe.NewWriter(file, file)
			require.NoError(t, err)
			defer w.Close()
			if kind == "enlarged" {
				w.Close()
			}
			test(t, w, reader)
		})
	}
}

func startWrite(ctx context.Context, w *pipe.Writer, text []byte) <-chan error {
	outcome := make(chan error, 1)
	go func() { outcome <- w.Write(ctx, text) }()
	return outcome
}

func take(t *testing.T, reader io.Reader, n int) {
	t.Helper()
	_, err := io.ReadFull(reader, make([]byte, n))
	require.NoError(t, err)
}

func TestWriteSucceedsOnlyIfAllWasTaken(t *testing.T) {
	t.Parallel()
	for _, size := range []int{2, 1 << 20} {
		forEachKind(t, func(t *testing.T, w *pipe.Writer, reader *os.File) {
			outcome := startWrite(t.Context(), w, make([]byte, size))
			take(t, reader, size)
			require.NoError(t, reader.Close())
			require.NoError(t, <-outcome)
		})
		forEachKind(t, func(t *testing.T, w *pipe.Writer, reader *os.File) {
			outcome := startWrite(t.Context(), w, make([]byte, size))
			take(t, reader, size-1)
			require.NoError(t, reader.Close())
			require.ErrorIs(t, <-outcome, syscall.EPIPE)
		})
	}
}

func TestReaderGetsOneTextAtATime(t *testing.T) {
	t.Parallel()
	forEachKind(t, func(t *testing.T, w *pipe.Writer, reader *os.File) {
		for _, text := range []string{"first", "never written"} {
			brief, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			require.ErrorIs(t, w.Write(brief, []byte(text)), context.DeadlineExceeded)
			cancel()
		}
		outcome := startWrite(t.Context(), w, []byte("second"))
		for _, want := range []string{"first", "second"} {
			buffer := make([]byte, 100)
			n, err := reader.Read(buffer)
			require.NoError(t, err)
			require.Equal(t, want, string(buffer[:n]))
		}
		require.NoError(t, <-outcome)
	})
}

// The writers are processes, because a turn belongs to a process. Their lines are longer than a pipe can be made.
func TestWritersTakeTurns(t *testing.T) {
	const lines, length, variable = 4, 3 << 20, "PIPE_TEST_LETTER"
	if letter := os.Getenv(variable); letter != "" {
		file, line := os.NewFile(3, "pipe"), []byte(strings.Repeat(letter, length)+"\n")
		write := func() error { return pipe.WriteInTurn(file, file, line) }
		if letter != "c" {
			w, err := pipe.NewWriter(file, file)
			require.NoError(t, err)
			write = func() error { return w.Write(t.Context(), line) }
		}
		for range lines {
			require.NoError(t, write())
		}
		return
	}
	reader, file, err := os.Pipe()
	require.NoError(t, err)
	defer reader.Close()
	var writers []*exec.Cmd
	for _, letter := range []string{"a", "b", "c"} {
		writer := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		writer.Env = append(os.Environ(), variable+"="+letter)
		writer.ExtraFiles = []*os.File{file}
		require.NoError(t, writer.Start())
		writers = append(writers, writer)
	}
	require.NoError(t, file.Close())
	text, err := io.ReadAll(reader)
	require.NoError(t, err)
	whole := 0
	for line := range bytes.Lines(text) {
		if bytes.Count(line, line[:1]) == length && len(line) == length+1 {
			whole++
		}
	}
	require.Equal(t, len(writers)*lines, whole)
	for _, writer := range writers {
		require.NoError(t, writer.Wait())
	}
}

func TestOtherOutputs(t *testing.T) {
	t.Parallel()
	file, err := os.Create(filepath.Join(t.TempDir(), "output"))
	require.NoError(t, err)
	defer file.Close()
	w, err := pipe.NewWriter(file, file)
	require.NoError(t, err)
	require.Nil(t, w)

	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer listener.Close()
	conn, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	require.NoError(t, err)
	defer conn.Close()
	socket, err := conn.File()
	require.NoError(t, err)
	defer socket.Close()
	_, err = pipe.NewWriter(socket, socket)
	require.ErrorIs(t, err, pipe.ErrCannotTell)
}
