package cli

import (
	"bytes"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"leat/api"
)

// outputFormat is the value of the flag -o.
type outputFormat string

const (
	tableOutput     outputFormat = "table"
	jsonOutput      outputFormat = "json"
	csvOutput       outputFormat = "csv"
	semicolonOutput outputFormat = "csv-semicolon"
)

// String is the name of the format.
func (f *outputFormat) String() string { return string(*f) }

// Set accepts the name of a format, in any case.
func (f *outputFormat) Set(text string) error {
	switch format := outputFormat(strings.ToLower(text)); format {
	case tableOutput, jsonOutput, csvOutput, semicolonOutput:
		*f = format
		return nil
	}
	return fmt.Errorf("must be %s or %s, or %s or %s for a list", tableOutput, jsonOutput, csvOutput, semicolonOutput)
}

// Type is the name of the value in --help.
func (f *outputFormat) Type() string { return "table|json|csv" }

// printer writes the result of a command.
type printer struct {
	out             io.Writer
	errOut          io.Writer
	machineReadable bool // the output is for programs: CSV, JSON, or a field of it
	field           *fieldSelection
	csv             *csvExport
	completeness    *completeness
}

func (c *cli) printer(cmd *cobra.Command) printer {
	if c.field != nil {
		return printer{out: rawUnlessTerminal(cmd.OutOrStdout()), errOut: cmd.ErrOrStderr(), machineReadable: true, field: c.field, completeness: &c.completeness}
	}
	return printer{out: cmd.OutOrStdout(), errOut: cmd.ErrOrStderr(), machineReadable: c.output != tableOutput, csv: c.csv, completeness: &c.completeness}
}

// show writes a value: as JSON in the form of the HTTP API, as one field of that, as CSV, or as a table.
func (p printer) show(value any, people func(t *table)) error {
	p.noteCuts(value)
	err := p.showPage(value, people)
	if err == nil && p.machineReadable {
		p.reportNextPage(value)
	}
	return err
}

// showPage is show without regard to the pages after the value.
func (p printer) showPage(value any, people func(t *table)) error {
	var text bytes.Buffer
	var t table
	switch {
	case p.csv != nil:
		return p.writeRows(value)
	case p.field != nil:
		lines, err := p.field.append(nil, value)
		if err != nil {
			return err
		}
		text.Write(lines)
	case p.machineReadable:
		line, err := api.Marshal(value)
		if err != nil {
			return fmt.Errorf("write output: %w", err)
		}
		text.Write(append(line, '\n'))
	default:
		t.w = tabwriter.NewWriter(&text, 0, 8, 2, ' ', 0)
		people(&t)
		if err := t.w.Flush(); err != nil {
			return fmt.Errorf("write output: %w", err)
		}
	}
	if _, err := p.out.Write(text.Bytes()); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	if t.emptyNoun != "" {
		p.reportEmpty(t.emptyNoun)
	}
	if p.machineReadable {
		p.reportIncomplete(cutsOf(value)...)
	}
	p.reportIncomplete(omissionsOf(value)...)
	return nil
}

// reportEmpty says that a list is empty. It writes to stderr, because programs count the lines on stdout.
func (p printer) reportEmpty(items string) { fmt.Fprintln(p.errOut, "leat: found no", items) }

// printResult prints a result as one formatted sentence, or prints value if JSON or --field output is requested.
func (p printer) printResult(value any, format string, args ...any) error {
	return p.show(value, func(t *table) { t.row(fmt.Sprintf(format, args...)) })
}

// table aligns rows of cells.
type table struct {
	w         *tabwriter.Writer
	emptyNoun string // noun for the "found no …" note on an empty list; cleared by the first row
}

// startList writes the header of a list of items. If no row follows, the user is told that there are none.
func (t *table) startList(items string, header ...any) {
	t.row(header...)
	t.emptyNoun = items
}

func (t *table) row(cells ...any) {
	t.emptyNoun = ""
	texts := make([]string, len(cells))
	for i, cell := range cells {
		texts[i] = cellText(cell)
	}
	fmt.Fprintln(t.w, strings.TrimRight(strings.Join(texts, "\t"), "\t"))
}

// emptyCell stands for an empty cell.
const emptyCell = "-"

// timeLayout has the log's full precision, so that a time that is copied into a flag such as --as-of selects its event.
const timeLayout = "2006-01-02T15:04:05.000000Z07:00"

func cellText(cell any) string {
	switch v := cell.(type) {
	case string:
		return v
	case time.Time:
		return v.Local().Format(timeLayout)
	case *time.Time:
		if v == nil {
			return emptyCell
		}
		return cellText(*v)
	case *int64:
		if v == nil {
			return emptyCell
		}
		return cellText(*v)
	default:
		return fmt.Sprint(v)
	}
}

// terminalSafe makes text from other clients safe for a terminal. It quotes empty text, and text
// with characters that cannot be printed.
func terminalSafe(text string) string {
	if text != "" && utf8.ValidString(text) && strings.IndexFunc(text, notPrintable) < 0 {
		return text
	}
	return strconv.Quote(text)
}

func notPrintable(r rune) bool { return !unicode.IsPrint(r) }

// textOrDash returns text in a form that is safe for a terminal, or "-" if it is empty.
func textOrDash(text string) string {
	if text == "" {
		return emptyCell
	}
	return terminalSafe(text)
}

// previewRunes is how many characters of a payload or a reason a table shows.
const previewRunes = 60

// payloadPreview shows the beginning of a payload.
func payloadPreview(c api.Content) string {
	payload := c.Bytes()
	if payload == nil {
		return emptyCell
	}
	if !utf8.Valid(payload) {
		return fmt.Sprintf("(%d bytes)", len(payload))
	}
	return truncateText(string(payload))
}

// truncateText shows the beginning of a text that may be long.
func truncateText(text string) string {
	runes := 0
	for i := range text {
		if runes == previewRunes {
			return terminalSafe(text[:i]) + "…"
		}
		runes++
	}
	return terminalSafe(text)
}

// pluralize returns a number with its noun, as in "1 message" and "2 messages".
func pluralize[N int | int64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
