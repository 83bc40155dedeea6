package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
)

// batchInFlight is for commands whose broker may commit one more batch than it has reported.
const batchInFlight = "the batch in flight may be stored too"

// notedError is the error of a command that works in batches, with what to tell the user if Ctrl-C was its cause.
type notedError struct {
	error

	lines []string
}

func (e *notedError) Unwrap() error { return e.error }

// withInterruptionNote adds lines to an error that say how far the command has come, and how to go on. They are printed
// only after an interruption. The first note that an error gets is the most exact, so it stays.
func withInterruptionNote(err error, lines ...string) error {
	if _, noted := errors.AsType[*notedError](err); noted || err == nil {
		return err
	}
	return &notedError{err, lines}
}

// printInterruption prints the note of an interrupted command, if it has one.
func printInterruption(w io.Writer, err error) {
	if noted, ok := errors.AsType[*notedError](err); ok {
		fmt.Fprintf(w, "leat: interrupted: %s\n", strings.Join(noted.lines, "\n  "))
	}
}

// interruptibleReader returns a reader whose Read ends with the context, even while it waits for a pipe or a terminal.
func interruptibleReader(ctx context.Context, in io.Reader) io.ReadCloser {
	reader, writer := io.Pipe()
	stop := context.AfterFunc(ctx, func() { writer.CloseWithError(context.Cause(ctx)) })
	go func() {
		defer stop()
		_, err := io.Copy(writer, in)
		writer.CloseWithError(err)
	}()
	return reader
}
