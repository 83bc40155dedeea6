package cli

import (
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"

	"leat/eventstore/literal"
)

// terminalEscaper keeps control characters other than tab and newline from the terminal. It writes them as JSON escapes, so
// JSON output keeps its meaning.
type terminalEscaper struct {
	to io.Writer

	mu          sync.Mutex
	partialRune []byte // a character that the last write left incomplete
}

func (e *terminalEscaper) Write(p []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	text := p
	if len(e.partialRune) > 0 {
		text = slices.Concat(e.partialRune, p)
		e.partialRune = nil
	}
	if slices.ContainsFunc(text, func(c byte) bool { return c > '~' || c < ' ' && c != '\n' }) {
		text = e.escape(text)
	}
	terminalStatus.makeWayFor(text)
	if _, err := e.to.Write(text); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (e *terminalEscaper) escape(text []byte) []byte {
	safe := make([]byte, 0, len(text))
	for utf8.FullRune(text) {
		r, size := utf8.DecodeRune(text)
		text = text[size:]
		switch {
		case r == '\r': // use a space: in JSON, a raw CR occurs only between tokens, where escapes are invalid
			safe = append(safe, ' ')
		case unicode.IsControl(r) && r != '\n' && r != '\t':
			safe = fmt.Appendf(safe, `\u%04x`, r)
		default:
			safe = utf8.AppendRune(safe, r)
		}
	}
	e.partialRune = slices.Clone(text)
	return safe
}

// unwrapEscaper returns w without the wrapper that escapes control characters, so that output from the user's own programs
// passes through unchanged.
func unwrapEscaper(w io.Writer) io.Writer {
	if e, ok := w.(*terminalEscaper); ok {
		return e.to
	}
	return w
}

// rawUnlessTerminal returns a writer that keeps every byte, unless w is a terminal.
func rawUnlessTerminal(w io.Writer) io.Writer {
	if isTerminal(w) {
		return w
	}
	return unwrapEscaper(w)
}

func isTerminal(w io.Writer) bool {
	file, ok := unwrapEscaper(w).(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// shellCommand returns a command line that can be pasted into a shell.
func shellCommand(command, argument string, flags ...string) string {
	return literal.ShellCommand(command, []string{argument}, flags...)
}
