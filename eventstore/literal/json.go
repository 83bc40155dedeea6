package literal

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// JSONFault returns the line and a description of the first JSON syntax error in data. For valid JSON, fault is "".
func JSONFault(data []byte) (line int, fault string) {
	err := jsonv2.Unmarshal(data, new(jsontext.Value), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	e, ok := errors.AsType[*jsontext.SyntacticError](err)
	switch {
	case !ok:
		return 0, ""
	case len(bytes.TrimSpace(data)) == 0:
		return 1, "it is empty"
	case errors.Is(e, io.ErrUnexpectedEOF):
		return 1 + bytes.Count(bytes.TrimRight(data, " \t\r\n"), []byte("\n")), "it ends too early"
	}
	before, rest := data[:e.ByteOffset], data[e.ByteOffset:]
	line, column := 1+bytes.Count(before, []byte("\n")), 1+utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:])
	found, _ := utf8.DecodeRune(rest)
	if (found == '}' || found == ']') && bytes.HasSuffix(bytes.TrimSpace(before), []byte(",")) {
		return line, fmt.Sprintf("remove the comma before the %c in column %d", found, column)
	}
	if cause := pastedCause(found, before, rest); cause != "" {
		return line, fmt.Sprintf("column %d has %s", column, cause)
	}
	return line, fmt.Sprintf("%v, in column %d", e.Err, column)
}

// pastedCause explains an unexpected character that comes with text from a document or a chat. rest begins with it.
func pastedCause(found rune, before, rest []byte) string {
	switch space := UnusualSpace(string(found)); {
	case found == '\t' && endsInString(before):
		return `a tab inside a string; write it as \t`
	case space != "":
		return space + "; use an ordinary space"
	case bytes.HasPrefix(rest, []byte("```")):
		return "a Markdown fence; remove the lines with ```"
	case strings.ContainsRune("“”„‘’", found):
		return `a typographic quote; use "`
	default:
		return ""
	}
}

// endsInString reports whether the valid beginning of a JSON text leaves a string open.
func endsInString(text []byte) bool {
	unescaped := strings.NewReplacer(`\\`, "", `\"`, "").Replace(string(text))
	return strings.Count(unescaped, `"`)%2 == 1
}

// UnusualSpace names the first character in text that looks like an ordinary space or like nothing, such as "a no-break
// space". It returns "" if there is none.
func UnusualSpace(text string) string {
	for _, r := range text {
		switch {
		case strings.ContainsRune("\u00a0\u2007\u202f", r):
			return "a no-break space"
		case strings.ContainsRune("\u200b\u2060\ufeff", r):
			return "a zero-width space"
		case r != ' ' && unicode.Is(unicode.Zs, r):
			return fmt.Sprintf("the Unicode space %U", r)
		}
	}
	return ""
}

// JSONLineFault explains a rejected line of JSON Lines whose file does not have one value on each line. It returns ""
// for other faults. The line has no white space at its ends.
func JSONLineFault(line []byte) string {
	switch item, isArray := bytes.CutPrefix(line, []byte("[")); {
	case isArray && (len(item) == 0 || bytes.HasPrefix(bytes.TrimSpace(item), []byte("{"))):
		return "This is one JSON array instead of a line for each message; jq -c '.[]' converts it."
	case string(line) == "{":
		return "This JSON object has several lines, but a message must be on one; jq -c . converts it."
	case bytes.Contains(line, []byte("}\r{")):
		return "The lines end with a carriage return alone; they need a line feed."
	case bytes.HasSuffix(line, []byte(",")) && json.Valid(line[:len(line)-1]):
		return "This is not JSON: remove the comma at the end of the line."
	default:
		return ""
	}
}
