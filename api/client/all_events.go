package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
)

// lineBufferSize is the buffer size of CopyEvents and StreamEvents. Lines may be longer.
const lineBufferSize = 256 << 10

// requestEvents requests all selected events.
func (c *Client) requestEvents(ctx context.Context, f EventsFilter) (*http.Response, error) {
	response, err := c.send(ctx, request{
		method: http.MethodGet, path: []string{"v1", "events"}, query: f.values(), accept: "application/x-ndjson",
	})
	var omitted []api.Omission
	if err == nil && f.OnOmitted != nil && json.Unmarshal([]byte(response.Header.Get("Leat-Omitted")), &omitted) == nil {
		for _, o := range omitted {
			f.OnOmitted(o)
		}
	}
	return response, err
}

// StreamEvents yields the events that match the filter as they arrive from the server. If the request fails, even
// partway through the response, the iterator yields the error and stops.
func (c *Client) StreamEvents(ctx context.Context, f EventsFilter) iter.Seq2[api.Event, error] {
	return func(yield func(api.Event, error) bool) {
		response, err := c.requestEvents(ctx, f)
		if err != nil {
			yield(api.Event{}, err)
			return
		}
		defer func() { _ = response.Body.Close() }()
		lines := bufio.NewReaderSize(response.Body, lineBufferSize)
		for {
			e, err := readEvent(lines)
			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				yield(api.Event{}, fmt.Errorf("read events: %w", err))
				return
			}
			if !yield(e, nil) {
				return
			}
		}
	}
}

// readEvent decodes the next line that is not a heartbeat. It returns io.EOF at the end of a complete response.
func readEvent(lines *bufio.Reader) (api.Event, error) {
	for {
		text, readErr := lines.ReadBytes('\n')
		if len(bytes.TrimSpace(text)) == 0 {
			if readErr != nil {
				return api.Event{}, readErr
			}
			continue
		}
		var line struct {
			api.Event
			Error *api.Problem `json:"error"`
		}
		err := jsonv2.Unmarshal(text, &line, wire.Any) // faster than encoding/json
		if err != nil {                                // callers may test for the error types of encoding/json
			err = json.NewDecoder(bytes.NewReader(text)).Decode(&line)
		}
		switch {
		case err != nil && errors.Is(readErr, io.EOF):
			return api.Event{}, err
		case err != nil:
			return api.Event{}, cmp.Or(readErr, err)
		case line.Error != nil:
			return api.Event{}, line.Error
		}
		return line.Event, nil
	}
}

// CopyConfig configures CopyEvents.
type CopyConfig struct {
	// CopyEvents calls OnLost after a lost connection, with the time until the next attempt, and OnResumed after it has
	// reconnected. Both only happen with Follow.
	OnLost    func(err error, retryIn time.Duration)
	OnResumed func(from domain.Position)
}

// CopyEvents writes all selected events as NDJSON. It writes only complete lines, and returns the position of the last
// one. After a lost connection, it reconnects and continues after this position. With Follow, it keeps trying. Without, it
// gives up if a response breaks off before it has brought an event, or if no broker responds within a few attempts.
func (c *Client) CopyEvents(ctx context.Context, w io.Writer, f EventsFilter, config CopyConfig) (last domain.Position, err error) {
	copied := &eventCopier{to: w}
	if f.OnOmitted != nil {
		f.OnOmitted = withoutRepeats(f.OnOmitted)
	}
	if f.Follow {
		err = c.followEvents(ctx, copied, f, config)
	} else {
		err = c.copyExistingEvents(ctx, copied, f)
	}
	return copied.lastPosition, err
}

// withoutRepeats passes each omission on once. A later response repeats those of the first, but it can also have a new one,
// if retention has run in between.
func withoutRepeats(report func(api.Omission)) func(api.Omission) {
	reported := map[api.Omission]bool{}
	return func(o api.Omission) {
		if !reported[o] {
			reported[o] = true
			report(o)
		}
	}
}

// copyExistingEvents is CopyEvents without Follow.
func (c *Client) copyExistingEvents(ctx context.Context, copied *eventCopier, f EventsFilter) error {
	response, err := c.requestEvents(ctx, f)
	if err != nil {
		return err
	}
	c = c.withLogID(domain.LogID(response.Header.Get(api.LogHeader))) // another database must not take over the position
	for {
		cut := copied.copyBody(response.Body)
		_ = response.Body.Close()
		if ctx.Err() != nil || copied.copiedLines == 0 || !isInterruption(cut) {
			return cut
		}
		if !copied.skipCopied(&f) {
			return nil
		}
		if response, err = c.requestRemainingEvents(ctx, &f, cut); err != nil {
			return err
		}
	}
}

// isInterruption reports whether a response has ended early for a reason that the next request need not meet.
func isInterruption(err error) bool {
	_, broke := errors.AsType[*brokenResponseError](err)
	return broke || hasErrorCode(err, domain.ShuttingDown)
}

// resumeAttempts is how often CopyEvents without Follow asks for the rest. Its backoffs add up to about three seconds.
const resumeAttempts = 6

// requestRemainingEvents requests the events that a response lacks. If it reaches no broker, it returns cut, which is how that
// response has ended.
func (c *Client) requestRemainingEvents(ctx context.Context, f *EventsFilter, cut error) (*http.Response, error) {
	var wait backoff
	for range resumeAttempts {
		if !supervise.Sleep(ctx, wait.next()) {
			return nil, ctx.Err()
		}
		c.limitToExistingEvents(ctx, f)
		response, err := c.requestEvents(ctx, *f)
		if err == nil || ctx.Err() != nil || !canResume(err, true) {
			return response, err
		}
	}
	return nil, cut
}

// limitToExistingEvents gives a filter an end, if it has none. Each request reads up to the end that the log has by then, so
// a reader that is slower than the publishers would never finish.
func (c *Client) limitToExistingEvents(ctx context.Context, f *EventsFilter) {
	if f.To > 0 {
		return
	}
	newest := *f
	newest.Backwards = true
	newest.Limit = 1
	// An empty page means that few new events match. After an error, the next request says what is wrong.
	if page, err := c.Events(ctx, newest); err == nil && len(page.Events) > 0 {
		f.To = page.Events[0].Position
	}
}

// followEvents is CopyEvents with Follow.
func (c *Client) followEvents(ctx context.Context, copied *eventCopier, f EventsFilter, config CopyConfig) error {
	var (
		wait    backoff
		history connectionHistory
	)
	for resumed := false; ; resumed = true {
		response, err := c.requestEvents(ctx, f)
		if err == nil {
			wait.reset()
			history = connectionHistory{accepted: true}
			if resumed && config.OnResumed != nil {
				config.OnResumed(f.From)
			}
			err = copied.copyBody(response.Body)
			_ = response.Body.Close()
		}
		if err == nil || ctx.Err() != nil || copied.writeFailed || !canResume(err, resumed) && !history.mayPass(err) {
			return err
		}
		if !copied.skipCopied(&f) {
			return nil
		}
		d := wait.next()
		if config.OnLost != nil {
			config.OnLost(err, d)
		}
		if !supervise.Sleep(ctx, d) {
			return ctx.Err()
		}
	}
}

// canResume reports whether reading the log can resume after err. It cannot if the server rejected the request or the
// first connection failed.
func canResume(err error, resumed bool) bool {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.Status >= http.StatusInternalServerError
	}
	_, broke := errors.AsType[*brokenResponseError](err)
	return broke || resumed
}

// brokenResponseError reports that a response is not complete.
type brokenResponseError struct{ err error }

func (e *brokenResponseError) Error() string { return "read events: " + e.err.Error() }

func (e *brokenResponseError) Unwrap() error { return e.err }

// eventCopier copies the lines of an NDJSON event response to a writer unchanged, and tracks the last event copied.
type eventCopier struct {
	to           io.Writer
	buffer       []byte
	lastPosition domain.Position // position of the last event copied
	copiedLines  int             // since the last call of skipCopied
	writeFailed  bool            // the writer has failed
}

// skipCopied narrows a filter to the events that are still to be copied. It returns false if there can be none, because only
// the end of the response was lost. The filter could not say so: a Limit or To of 0 asks for all events.
func (l *eventCopier) skipCopied(f *EventsFilter) (more bool) {
	lines := l.copiedLines
	l.copiedLines = 0
	if lines == 0 {
		return true
	}
	f.Cursor = ""
	if f.Limit > 0 {
		if f.Limit -= lines; f.Limit <= 0 {
			return false
		}
	}
	if f.Backwards {
		f.To = l.lastPosition - 1
		return f.To >= max(f.From, 1)
	}
	f.From = l.lastPosition + 1
	return f.To == 0 || f.From <= f.To
}

// copyBody copies a whole response body.
func (l *eventCopier) copyBody(from io.Reader) error {
	rest := 0 // length of an incomplete line
	for {
		if len(l.buffer)-rest < lineBufferSize/2 {
			l.buffer = append(l.buffer, make([]byte, max(lineBufferSize, len(l.buffer)))...)
		}
		n, err := from.Read(l.buffer[rest:])
		filled := l.buffer[:rest+n]
		whole := rest + bytes.LastIndexByte(filled[rest:], '\n') + 1
		if whole > rest {
			if err := l.write(filled[:whole]); err != nil {
				return err
			}
			rest = copy(l.buffer, filled[whole:])
		} else {
			rest += n
		}
		switch {
		case errors.Is(err, io.EOF) && rest == 0:
			return nil
		case errors.Is(err, io.EOF):
			return &brokenResponseError{io.ErrUnexpectedEOF}
		case err != nil:
			return &brokenResponseError{err}
		}
	}
}

// write copies complete lines, except heartbeats. If the last line is an error report from the server, it returns that
// error.
func (l *eventCopier) write(text []byte) error {
	if text[0] == '\n' || bytes.Contains(text, []byte("\n\n")) {
		text = withoutEmptyLines(text)
	}
	begin := bytes.LastIndexByte(text[:max(len(text)-1, 0)], '\n') + 1
	reason := parseErrorLine(text[begin:])
	if reason != nil {
		text = text[:begin]
		begin = bytes.LastIndexByte(text[:max(len(text)-1, 0)], '\n') + 1
	}
	if len(text) > 0 {
		if _, err := l.to.Write(text); err != nil {
			l.writeFailed = true
			return fmt.Errorf("write events: %w", err)
		}
		l.copiedLines += bytes.Count(text, []byte{'\n'})
		l.lastPosition = positionOf(text[begin:], l.lastPosition)
	}
	return reason
}

func withoutEmptyLines(text []byte) (kept []byte) {
	for line := range bytes.Lines(text) {
		if len(line) > 1 {
			kept = append(kept, line...)
		}
	}
	return kept
}

// parseErrorLine returns the error that the server reported in the last line of a response, or nil if the line is an
// event.
func parseErrorLine(line []byte) error {
	if !bytes.HasPrefix(line, []byte(`{"error":`)) {
		return nil
	}
	var end struct {
		Error *api.Problem `json:"error"`
	}
	if err := json.Unmarshal(line, &end); err != nil || end.Error == nil {
		return &brokenResponseError{fmt.Errorf("a line that is not an event: %.200q", line)}
	}
	return end.Error
}

// positionOf parses the log position at the start of an event's JSON line. If there is none, it returns the given
// fallback.
func positionOf(line []byte, otherwise domain.Position) domain.Position {
	digits, ok := bytes.CutPrefix(line, []byte(`{"position":`))
	if n := bytes.IndexByte(digits, ','); ok && n > 0 {
		if p, err := strconv.ParseInt(string(digits[:n]), 10, 64); err == nil {
			return domain.Position(p)
		}
	}
	return otherwise
}
