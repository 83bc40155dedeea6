package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/schollz/progressbar/v3"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/wire"
)

// A batch of --lines or --ndjson ends after this number of lines or bytes.
const (
	maxBatchLines = 1000
	maxBatchBytes = 4 << 20
)

// lineBatch is several lines that are published together.
type lineBatch struct {
	text         []byte
	lineNumbers  []int          // line number of each message in the input, from 1
	firstLine    []byte         // as it was read
	errorByIndex map[int]string // by index in the batch: why the broker will refuse a payload of --lines, or ""
}

// lineEncoder converts an input line to a message's JSON. For a line that is not a valid payload, it returns text that
// the broker will reject, and the reason.
type lineEncoder func(line []byte) (message []byte, fault string)

// publishTotals adds up the results of all batches.
type publishTotals struct {
	published, duplicates, refused int
	maybeUnroutable                int // messages neither copied nor stored in a stream, and so possibly unroutable
	position                       domain.Position
}

// publishLines publishes the lines of in, batch by batch.
func publishLines(c *call, in io.Reader, partial bool, format lineEncoder) error {
	input := interruptibleReader(c.ctx(), in)
	defer input.Close()
	reader := bufio.NewReaderSize(literal.TextReader(input), 1<<16)
	began := time.Now()
	add, done := showCounter("publishing", progressbar.OptionShowCount(), progressbar.OptionShowIts())
	defer done()
	var sum publishTotals
	isOneArray := false // an array on one line is a valid payload, but seldom meant as one
	for line := 0; ; {
		next := line + 1
		b, err := readBatch(reader, &line, format)
		// Ctrl-C also ends the program that writes the input, which must not pass for the end of the input.
		if err := cmp.Or(context.Cause(c.ctx()), err); err != nil {
			return withInterruptionNote(fmt.Errorf("read lines: %w", err), sum.progressText(), "no batch was in flight", goOnAtLine(next))
		}
		if len(b.lineNumbers) == 0 {
			break
		}
		if err := publishBatch(c, b, partial, &sum); err != nil {
			first := b.lineNumbers[0]
			last := b.lineNumbers[len(b.lineNumbers)-1]
			err = fmt.Errorf("publish lines %d to %d, after %d messages were published: %w", first, last, sum.published, err)
			return withInterruptionNote(err, sum.progressText(), fmt.Sprintf("%s: lines %d to %d", batchInFlight, first, last),
				fmt.Sprintf("%s; or from line %d, if the channel has that batch", goOnAtLine(first), last+1))
		}
		add(len(b.lineNumbers))
		isOneArray = sum.published+sum.refused == 1 && literal.JSONLineFault(b.firstLine) != ""
	}
	done()
	if sum == (publishTotals{}) {
		c.printNote("the input has no lines")
	}
	if isOneArray && sum.published == 1 {
		c.printNote("the input is one JSON array, and became one message; jq -c '.[]' makes a line of each item")
	}
	if !c.machineReadable {
		err := c.printResult(nil, "published %s in %s, %d of them duplicates, up to position %d",
			pluralize(sum.published, "message"), time.Since(began).Round(time.Millisecond), sum.duplicates, sum.position)
		if err != nil {
			return err
		}
	}
	c.noteUnroutable(sum.maybeUnroutable)
	if sum.refused > 0 {
		return errSomeMessagesRefused
	}
	return nil
}

func goOnAtLine(n int) string {
	return fmt.Sprintf("go on with the input from line %d, as in tail -n +%[1]d FILE", n)
}

func (t *publishTotals) progressText() string {
	text := pluralize(t.published, "message") + " published"
	if t.refused > 0 {
		text += fmt.Sprintf(", %d refused", t.refused)
	}
	return text
}

// readBatch reads the next lines. An empty batch means the end of the input. Blank lines
// are skipped.
func readBatch(r *bufio.Reader, line *int, format lineEncoder) (lineBatch, error) {
	b := lineBatch{errorByIndex: map[int]string{}}
	for len(b.lineNumbers) < maxBatchLines && len(b.text) < maxBatchBytes {
		text, err := literal.ReadLine(r)
		if len(text) > 0 {
			*line++
		}
		if text = bytes.TrimSpace(text); len(text) > 0 {
			if b.firstLine == nil {
				b.firstLine = text
			}
			message, fault := format(text)
			b.errorByIndex[len(b.lineNumbers)] = fault
			b.text = append(append(b.text, message...), '\n')
			b.lineNumbers = append(b.lineNumbers, *line)
		}
		if errors.Is(err, io.EOF) {
			return b, nil
		}
		if err != nil {
			return b, err
		}
	}
	return b, nil
}

// newLineEncoder returns a function that makes a message of a payload and the flags.
func (f *publishFlags) newLineEncoder() (lineEncoder, error) {
	m, err := f.message([]byte("0"))
	if err != nil {
		return nil, err
	}
	if !api.IsJSON(m.ContentType) {
		return nil, errors.New("--lines takes JSON, so --content-type must be application/json or end with +json")
	}
	m.Payload = nil
	fields, err := api.Marshal(m)
	if err != nil {
		return nil, err
	}
	// Replace line breaks from --headers with spaces, because each message must fit on one NDJSON line. The JSON's
	// meaning stays the same.
	begin := []byte(strings.NewReplacer("\n", " ", "\r", " ").Replace(string(fields[:len(fields)-1])) + `,"payload":`)
	refused := []byte{0xff} // takes the place of an invalid line, so that the broker rejects it with its index in the batch
	return func(payload []byte) ([]byte, string) {
		switch payload = bytes.TrimLeft(payload, "\ufeff"); {
		case !utf8.Valid(payload) || !wire.Valid(payload):
			return refused, whyNotJSON(payload)
		case f.routingKeyField == "":
			return slices.Concat(begin, payload, []byte("}")), ""
		}
		key, fault := keyInField(payload, f.routingKeyField)
		if fault != "" {
			return refused, cmp.Or(literal.JSONLineFault(payload), fault)
		}
		return slices.Concat(begin, payload, []byte(`,"routingKey":`), key, []byte("}")), ""
	}, nil
}

// isJSONLines reports whether a payload has several lines, each of which is a JSON object or array.
func isJSONLines(payload []byte) bool {
	n := 0
	for line := range bytes.Lines(bytes.TrimSpace(payloadText(payload))) {
		n++
		if !wire.Valid(line) || line[0] != '{' && line[0] != '[' {
			return false
		}
	}
	return n > 1
}

// whyNotJSON says what is wrong with a line that is not JSON.
func whyNotJSON(line []byte) string {
	_, fault := literal.JSONFault(line)
	return cmp.Or(literal.JSONLineFault(line), "This is not JSON: "+cmp.Or(fault, "it is not UTF-8")+".")
}

func publishBatch(c *call, b lineBatch, partial bool, sum *publishTotals) error {
	result, err := c.broker.PublishBatch(c.ctx(), c.args[0], client.Batch{Lines: b.text, Partial: partial})
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return b.withLineIndexes(problem)
	}
	if err != nil {
		return err
	}
	for i, m := range result.Messages {
		b.applyLocalDiagnosis(m.Error, i)
	}
	sum.add(result)
	if c.machineReadable {
		if err := c.show(result, nil); err != nil || c.field == nil {
			return err
		}
	}
	for i, m := range result.Messages {
		if m.Error != nil {
			fmt.Fprintf(c.cmd.ErrOrStderr(), "line %d: %s: %s: %s\n", b.lineNumbers[i], textOrDash(m.Error.Field), m.Error.Code, m.Error.Detail)
		}
	}
	return nil
}

// applyLocalDiagnosis replaces the broker's error for an invalid input line with the CLI's own diagnosis, because the broker parsed
// the line as a whole message instead of as a payload.
func (b lineBatch) applyLocalDiagnosis(item *api.ProblemItem, index int) {
	if item != nil && b.errorByIndex[index] != "" {
		item.Field = ""
		item.Code = domain.InvalidRequest
		item.Detail = b.errorByIndex[index]
	}
}

func (t *publishTotals) add(result api.PublishResult) {
	for _, m := range result.Messages {
		if mayBeUnroutable(m) {
			t.maybeUnroutable++
		}
		switch {
		case m.Error != nil:
			t.refused++
		case m.Duplicate:
			t.duplicates++
			t.published++
		default:
			t.published++
		}
	}
	t.position = result.Position
}

// linesError is an error whose items are lines of the input.
type linesError struct{ *api.Problem }

func (e *linesError) Unwrap() error { return e.Problem }

// withLineIndexes rewrites the item indexes in an API error to refer to lines of the whole input instead of this batch. They
// stay zero-based, as in all API errors.
func (b lineBatch) withLineIndexes(p *api.Problem) error {
	moved := *p
	moved.Errors = make([]api.ProblemItem, len(p.Errors))
	for i, item := range p.Errors {
		if item.Index != nil && *item.Index < len(b.lineNumbers) {
			b.applyLocalDiagnosis(&item, *item.Index)
			at := b.lineNumbers[*item.Index] - 1
			item.Index = &at
		}
		moved.Errors[i] = item
	}
	if len(moved.Errors) > 0 && moved.Errors[0].Index != nil {
		first := moved.Errors[0]
		if b.errorByIndex[*p.Errors[0].Index] != "" {
			moved.Code = first.Code
		}
		moved.Detail = fmt.Sprintf("Line %d: %s", *first.Index+1, strings.TrimSpace(first.Field+" "+first.Detail))
	}
	return &linesError{&moved}
}

// keyInField returns the value of a payload's field as a JSON string, or says why it cannot be a routing key. A number is
// taken as it is written, so that a long id keeps its digits.
func keyInField(payload []byte, path string) (key []byte, fault string) {
	switch value := fieldAt(payload, strings.TrimPrefix(path, ".")); {
	case value == nil:
		return nil, "The key field " + path + " is missing."
	case string(value) == "null", string(value) == `""`:
		return nil, "The key field " + path + " is empty."
	case value[0] == '"':
		return value, ""
	case value[0] == '-', value[0] >= '0' && value[0] <= '9':
		return slices.Concat([]byte(`"`), value, []byte(`"`)), ""
	default:
		return nil, "The key field " + path + " must be a string or a number."
	}
}

// fieldAt follows a path such as customer.id through objects, and returns nil if it leads nowhere. A name may have dots itself.
func fieldAt(value []byte, path string) []byte {
	var object map[string]json.RawMessage
	if json.Unmarshal(value, &object) != nil {
		return nil
	}
	if field, ok := object[path]; ok {
		return field
	}
	name, rest, _ := strings.Cut(path, ".")
	return fieldAt(object[name], rest)
}
