package cli

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// maxRepublishIDs is the number of ids that the broker accepts in one republish.
const maxRepublishIDs = 50_000

// readIDs returns the message ids that the values of --id stand for. Each is a list, the name of a file with or without
// an @ before it, or - for stdin. The result is not nil, because an empty file selects no message.
func readIDs(cmd *cobra.Command, values []string) ([]domain.MessageID, error) {
	all := []domain.MessageID{}
	for _, value := range values {
		if strings.TrimSpace(value) == "" {
			return nil, usageErrorf(cmd, "--id must not be empty")
		}
		ids, err := parseIDList(value, " ") // in an argument, a comma is the documented separator
		path, marked := strings.CutPrefix(value, "@")
		if _, absent := os.Stat(path); err != nil && (marked || path == "-" || absent == nil) {
			ids, err = readIDFile(cmd.InOrStdin(), path)
		} else if err != nil && strings.ContainsFunc(value, unicode.IsLetter) {
			err = fmt.Errorf("%w, and there is no such file", err)
		}
		if err != nil {
			return nil, usageErrorf(cmd, "--id %.100s: %v", value, err)
		}
		all = append(all, ids...)
	}
	return all, nil
}

// readRepublishIDs is readIDs for a republish, which is a single request.
func readRepublishIDs(cmd *cobra.Command, values []string) ([]domain.MessageID, error) {
	ids, err := readIDs(cmd, values)
	if len(ids) > maxRepublishIDs {
		return nil, usageErrorf(cmd, "--id has %d ids, and a republish takes at most %d: split the list", len(ids), maxRepublishIDs)
	}
	return ids, err
}

func readIDFile(in io.Reader, path string) ([]domain.MessageID, error) {
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		in = file
	}
	text, err := literal.ReadAll(literal.TextReader(in))
	if err != nil {
		return nil, err
	}
	return parseIDList(string(text), ", ")
}

// idHeadingPattern matches the heading that a spreadsheet or psql puts above a column of ids.
var idHeadingPattern = regexp.MustCompile(`(?i)^(message|(message[ _-]?)?ids?)$`)

// parseIDList parses a single line of ids, lines with one id each, a table with a heading, or JSON. Several lines with several
// numbers are refused, because those could be columns or the digit groups of one number. For thousandsSeparators, see splitIDLine.
func parseIDList(text, thousandsSeparators string) (ids []domain.MessageID, err error) {
	if start := strings.TrimSpace(text); strings.HasPrefix(start, "[") || strings.HasPrefix(start, "{") {
		return parseJSONIDs(text)
	}
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text), "\n")
	for len(lines) > 1 && strings.TrimSpace(lines[len(lines)-1]) == "" { // keep the tabs that end the last row: they are empty cells
		lines = lines[:len(lines)-1]
	}
	if err := keepIDColumn(lines); err != nil {
		return nil, err
	}
	for n, line := range lines {
		cell := trimCell(line)
		if cell == "" || isComment(cell) || ids == nil && strings.ContainsAny(text, "\r\n") && idHeadingPattern.MatchString(cell) {
			continue
		}
		if len(lines) == 1 {
			return splitIDLine(line, thousandsSeparators)
		}
		id, err := domain.ParseMessageID(cell)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w; %s", n+1, err, oneIDPerLine)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

const oneIDPerLine = "write one id on each line, without thousands separators"

func trimCell(cell string) string {
	return strings.TrimFunc(cell, func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(`,;"'`, r) })
}

// errorCellPattern matches what a spreadsheet has in place of a value after a failed formula, such as #N/A or #REF!.
var errorCellPattern = regexp.MustCompile(`^#\p{Lu}[\p{Lu}/0]*[!?]?$`)

func isComment(line string) bool {
	return strings.HasPrefix(line, "#") && !errorCellPattern.MatchString(line)
}

// cellPattern matches the cells of a line. What is in quotes is one cell, as in CSV.
var cellPattern = regexp.MustCompile(`"[^"]*"|'[^']*'|[^ ,;\t]+`)

// splitIDLine parses ids that are separated by spaces, commas, semicolons or tabs. It refuses those that would also be a
// single number, if one of the characters in thousandsSeparators groups its digits.
func splitIDLine(line, thousandsSeparators string) (ids []domain.MessageID, err error) {
	for separator := range strings.SplitSeq(thousandsSeparators, "") {
		grouped := regexp.MustCompile(`^\d{1,3}(` + separator + `\d{3})+$`)
		for _, numbers := range regexp.MustCompile(`\d+(`+separator+`\d+)+`).FindAllString(line, -1) {
			if grouped.MatchString(numbers) {
				return nil, fmt.Errorf("%.40q could be one id or several; %s", numbers, oneIDPerLine)
			}
		}
	}
	for _, cell := range cellPattern.FindAllString(line, -1) {
		if cell = trimCell(cell); cell == "" {
			continue
		}
		id, err := domain.ParseMessageID(cell)
		if err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

var numberPattern = regexp.MustCompile(`\b\d+\b`)

// keepIDColumn reduces the lines of a table to their ids, if its first line has the heading of exactly one column of ids.
func keepIDColumn(lines []string) error {
	at := strings.IndexAny(lines[0], ",;\t|")
	if at < 0 || len(lines) == 1 && numberPattern.MatchString(lines[0]) { // one line without a number may be a table without rows
		return nil
	}
	var text strings.Builder
	for _, line := range lines {
		if strings.TrimSpace(line) != "" { // the reader skips only lines that are empty
			text.WriteString(line)
		}
		text.WriteString("\n")
	}
	table := csv.NewReader(strings.NewReader(text.String()))
	table.Comma = rune(lines[0][at])
	headings, _ := table.Read() // a faulty first line is reported as no id
	isID := func(heading string) bool { return idHeadingPattern.MatchString(strings.TrimSpace(heading)) }
	column := slices.IndexFunc(headings, isID)
	if column < 0 || slices.ContainsFunc(headings[column+1:], isID) {
		return nil
	}
	rows, err := table.ReadAll()
	clear(lines)
	for i, row := range rows {
		if err := checkDifference(headings, row); err != nil {
			return fmt.Errorf("row %d: %w", i+2, err)
		}
		lines[i+1] = row[column]
	}
	return err
}

// checkDifference refuses a row of leat reconcile whose message has had its effect, because a republish would repeat that.
func checkDifference(headings, row []string) error {
	for i, heading := range headings {
		kind := strings.ToLower(strings.TrimSpace(row[i]))
		if strings.EqualFold(strings.TrimSpace(heading), "difference") && (kind == "repeated" || kind == "late") {
			return fmt.Errorf("the message is %s, so it has had its effect; from leat reconcile, take --field missing.messageId", kind)
		}
	}
	return nil
}

// parseJSONIDs parses a sequence of JSON values: ids, objects with a messageId, and arrays of these.
func parseJSONIDs(text string) (ids []domain.MessageID, err error) {
	var add func(value any) error
	add = func(value any) (err error) {
		switch value := value.(type) {
		case []any:
			for i := 0; err == nil && i < len(value); i++ {
				err = add(value[i])
			}
			return err
		case map[string]any:
			if id, found := value["messageId"]; found {
				return add(id)
			}
			return errors.New("a JSON object has no messageId; from a list, take --field messageId, and from leat reconcile, --field missing.messageId")
		}
		id, err := domain.ParseMessageID(fmt.Sprint(value))
		ids = append(ids, id)
		return err
	}
	decoder := json.NewDecoder(strings.NewReader(text))
	for decoder.UseNumber(); err == nil; {
		var value any
		if err = decoder.Decode(&value); errors.Is(err, io.EOF) {
			return ids, nil
		} else if err == nil {
			err = add(value)
		}
	}
	return nil, err
}
