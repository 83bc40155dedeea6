package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"

	"leat/api"
	"leat/api/spreadsheet"
	"leat/eventstore/readbudget"
	"leat/queries"
)

const csvType = "text/csv"

var csvResponse = responseSpec{http.StatusOK, "If Accept asks for CSV first: all pages, whatever the limit. Last rows that begin with INCOMPLETE say what is left out. " +
	"With `text/csv; separator=semicolon`, the file suits spreadsheets that use a decimal comma.", nil, csvType}

func (c *call) wantsCSV() bool {
	return strings.HasPrefix(strings.ToLower(c.r.Header.Get("Accept")), csvType)
}

// newCSVWriter returns a writer with the separator that the first type of the Accept header asks for.
func (c *call) newCSVWriter(to io.Writer) *spreadsheet.Writer {
	first, _, _ := strings.Cut(c.r.Header.Get("Accept"), ",")
	_, parameters, _ := mime.ParseMediaType(first) // malformed parameters are ignored, like unknown ones
	if separator := parameters["separator"]; separator == ";" || strings.EqualFold(separator, "semicolon") {
		return spreadsheet.NewSemicolonWriter(to)
	}
	return spreadsheet.NewWriter(to)
}

// streamCSV sends a table page by page. An error in the first page gets its status. A later one ends the table with a
// note, and breaks the connection, so that neither a person nor a program mistakes the file for a complete one.
func (s *server) streamCSV(c *call, nextPage func(context.Context, *spreadsheet.Writer) (more bool, err error)) error {
	w := chunkWriter{call: c, writeTimeout: s.Stuck}
	control := http.NewResponseController(c.w)
	ctx, release := s.streamingContext(c, func() { _ = control.SetWriteDeadline(time.Now().Add(finalWriteTimeout)) })
	defer release()
	var text bytes.Buffer
	table := c.newCSVWriter(&text)
	readPage := func() (more bool, err error) {
		text = *bytes.NewBuffer(bytes.Clone(text.Bytes())) // let go of the last page's memory
		reading, err := c.beginPage(ctx, readbudget.MinChunk)
		if err != nil {
			return false, err
		}
		more, err = nextPage(reading, table)
		c.page.Add(text.Cap())
		return more, err
	}
	more, err := readPage()
	if err != nil {
		return contextCauseOr(ctx, err)
	}
	c.w.Header().Set("Content-Type", csvType+"; charset=utf-8")
	c.w.WriteHeader(http.StatusOK)
	for more && err == nil && c.r.Method != http.MethodHead {
		if err = w.writeAndFlush(ctx, text.Next(text.Len())); err == nil {
			more, err = readPage()
		}
	}
	if p := c.skippedFilesProblem(); p != nil {
		table.Lacks(p.Detail)
	}
	if err != nil && !w.writeFailed {
		err, _ = s.logAndBuildProblem(c, contextCauseOr(ctx, err))
	}
	err = table.End(err)
	if cmp.Or(w.writeAndFlush(ctx, text.Bytes()), err) != nil {
		panic(http.ErrAbortHandler)
	}
	return nil
}

func (s *server) exportEvents(c *call, filter queries.EventsFilter) error {
	var log *queries.LogReader
	return s.streamCSV(c, func(ctx context.Context, table *spreadsheet.Writer) (more bool, err error) {
		if log == nil {
			filter.Limit = 0
			filter.Follow = false
			filter.OnOmitted = func(o api.Omission) { table.Lacks(o.Detail) }
			if log, err = s.Queries.ReadLog(ctx, filter); err != nil {
				return false, err
			}
		}
		failed := table.Write([]api.Event{})
		err = log.Next(ctx, func(e *queries.Event) { failed = cmp.Or(failed, table.Write([]api.Event{EventOf(e)})) })
		if ahead := log.ReadAheadBytes(); ahead > 0 { // the budget would take 0 for the size of the page
			c.page.Add(ahead)
		}
		return !log.Done(), cmp.Or(err, failed)
	})
}

func (s *server) exportDeadLetters(c *call, filter queries.DeadLettersFilter) error {
	filter.Limit = cmp.Or(filter.Limit, queries.MaxLimit)
	return s.streamCSV(c, func(ctx context.Context, table *spreadsheet.Writer) (bool, error) {
		messages, next, err := s.Queries.DeadLetters(ctx, c.nameParam(), filter)
		filter.Cursor = next
		if err != nil {
			return false, err
		}
		return next != "", table.Write(storedMessages(messages, filter.Payload > 0))
	})
}

func (s *server) exportMessages(c *call, filter queries.MessagesFilter) error {
	filter.Limit = cmp.Or(filter.Limit, queries.MaxLimit)
	return s.streamCSV(c, func(ctx context.Context, table *spreadsheet.Writer) (bool, error) {
		messages, next, err := s.Queries.Messages(ctx, c.nameParam(), filter)
		filter.Cursor = next
		if err != nil {
			return false, err
		}
		return next != "", table.Write(s.queuedMessages(c, messages, filter.Payload > 0))
	})
}
