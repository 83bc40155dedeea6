// Package pipe hands text to the reader of a pipe, and waits until the reader has taken it.
//
// A write to a pipe succeeds as soon as the kernel has the bytes, and they are lost if the reader then exits. A command
// that settles what it prints therefore asks the kernel what is unread. It also writes one message at a time, because
// readers such as head take all that is there, and drop what they do not need.
//
// The kernel may mix a long write with those of other processes. So on Linux, the commands that share a pipe take turns.
//
// Local sockets count as pipes, because ksh and Node.js connect programs with them.
package pipe

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
)

// ErrCannotTell says that the system does not report what the reader of a pipe or socket has taken.
var ErrCannotTell = errors.New("this system cannot tell what the reader of the output has taken")

// Writer writes to a pipe in step with its reader. It is not safe for concurrent use.
type Writer struct {
	to      io.Writer
	file    *os.File
	end     writeEnd
	pending chan error // the outcome of the last write; nil once it is known
}

// writeEnd is what each system has to provide.
type writeEnd struct {
	awaitEmpty func() error // fails as a write would, if the reader closes the pipe before it has taken everything
	restore    func()       // optional: undoes what was changed to watch the pipe

	// makeRoom is optional. It lets the pipe take so many bytes at once, until undo is called.
	makeRoom func(bytes int) (undo func())
}

// WriteInTurn writes text through to, whose output ends up in file, without cutting into the text of another process's Writer.
func WriteInTurn(to io.Writer, file *os.File, text []byte) error {
	if info, err := file.Stat(); err == nil && isPipe(info) {
		defer takeTurn(file)()
	}
	_, err := to.Write(text)
	return err
}

func isPipe(info fs.FileInfo) bool { return info.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0 }

// NewWriter returns a Writer that writes through to, whose output ends up in file. It returns nil if file is neither a pipe
// nor a socket.
func NewWriter(to io.Writer, file *os.File) (*Writer, error) {
	info, err := file.Stat()
	if err != nil || !isPipe(info) {
		return nil, err
	}
	end, err := watch(file, info)
	if err != nil {
		return nil, err
	}
	return &Writer{to: to, file: file, end: end}, nil
}

// Write returns nil once the reader has taken all of text. If ctx ends first, Write returns its error at once. The reader
// may then still take the text, and the next Write waits for that.
func (w *Writer) Write(ctx context.Context, text []byte) error {
	if err := w.awaitPending(ctx); err != nil {
		return err
	}
	outcome := make(chan error, 1)
	w.pending = outcome
	go func() { outcome <- w.handOver(text) }() // no context can interrupt its system calls
	return w.awaitPending(ctx)
}

func (w *Writer) handOver(text []byte) error {
	defer takeTurn(w.file)()
	if w.end.makeRoom != nil {
		defer w.end.makeRoom(len(text))()
	}
	if _, err := w.to.Write(text); err != nil {
		return err
	}
	return w.end.awaitEmpty()
}

func (w *Writer) awaitPending(ctx context.Context) error {
	if w.pending == nil {
		return nil
	}
	select {
	case err := <-w.pending:
		w.pending = nil
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close leaves the pipe open, and as NewWriter has found it.
func (w *Writer) Close() {
	if w.end.restore != nil {
		w.end.restore()
	}
}
