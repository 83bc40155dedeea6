package literal

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// expectedInputByError maps substrings of the JSON parser's errors to a description of the input that was expected. The first
// match wins.
var expectedInputByError = [][2]string{
	{"beginning of value", "a value"},
	{"object key string", "a name in double quotes"},
	{"key:value pair", "a comma or }"},
	{"after object key", "a colon"},
	{"array element", "a comma or ]"},
	{"top-level value", "nothing more"},
	{"escape", `an escape such as \n, \\ or \u00fc`},
	{"in string", `a closing quote, or an escape such as \n`},
	{"numeric literal", "a digit"},
	{"in literal", "true, false, null, or text in double quotes"},
}

// JSONFault returns the line and a description of the first JSON syntax error in data. For valid JSON, fault is "".
func JSONFault(data []byte) (line int, fault string) {
	// The appended space distinguishes an invalid last character from truncated input.
	padded := append(slices.Clip(data), ' ')
	e, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(padded, new(json.RawMessage)))
	if !ok {
		return 0, ""
	}
	before := validPrefix(padded[:e.Offset], e)
	switch {
	case len(bytes.TrimSpace(data)) == 0:
		return 1, "it is empty"
	case len(before) >= len(data):
		return 1 + bytes.Count(bytes.TrimRight(data, " \t\r\n"), []byte("\n")), "it ends too early"
	}
	line, column := 1+bytes.Count(before, []byte("\n")), 1+utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:])
	found, _ := utf8.DecodeRune(data[len(before):])
	if (found == '}' || found == ']') && bytes.HasSuffix(bytes.TrimSpace(before), []byte(",")) {
		return line, fmt.Sprintf("remove the comma before the %c in column %d", found, column)
	}
	if strings.Contains(e.Error(), "max depth") {
		return line, fmt.Sprintf("it is nested too deeply in column %d", column)
	}
	inString := strings.Contains(e.Error(), "in string") && !strings.Contains(e.Error(), "escape")
	if cause := pastedCause(found, data[len(before):], inString); cause != "" {
		return line, fmt.Sprintf("column %d has %s", column, cause)
	}
	fault = fmt.Sprintf("unexpected %q in column %d", string(found), column)
	for _, x := range expectedInputByError {
		if strings.Contains(e.Error(), x[0]) {
			return line, fault + "; expected " + x[1]
		}
	}
	return line, fault
}

// validPrefix returns the text before the first wrong character. read is the input up to the error's offset, which Go 1.26
// puts after that character's first byte. Go 1.27 puts it after the whole character, or the whole escape sequence.
func validPrefix(read []byte, e *json.SyntaxError) []byte {
	if strings.Contains(e.Error(), "escape") {
		return beforeWrongEscape.Find(read)
	}
	_, size := utf8.DecodeLastRune(read)
	return read[:len(read)-size]
}

// beforeWrongEscape matches text with valid escape sequences, followed by the valid beginning of another one.
var beforeWrongEscape = regexp.MustCompile(`^(?:[^\\]|\\["\\/bfnrt]|\\u[[:xdigit:]]{4})*\\(?:u[[:xdigit:]]*)?`)

// pastedCause explains an unexpected character that comes with text from a document or a chat. rest begins with it.
func pastedCause(found rune, rest []byte, inString bool) string {
	switch space := UnusualSpace(string(found)); {
	case found == '\t' && inString:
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
