package literal

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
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
	{"string literal", `a closing quote, or an escape such as \n`},
	{"numeric literal", "a digit"},
	{"in literal", "true, false, null, or text in double quotes"},
}

// JSONFault returns the line and a description of the first JSON syntax error in data. For valid JSON, fault is "".
func JSONFault(data []byte) (line int, fault string) {
	// The appended space distinguishes an invalid last character from truncated input.
	e, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(append(slices.Clip(data), ' '), new(json.RawMessage)))
	switch {
	case !ok:
		return 0, ""
	case len(bytes.TrimSpace(data)) == 0:
		return 1, "it is empty"
	case e.Offset > int64(len(data)):
		return 1 + bytes.Count(bytes.TrimRight(data, " \t\r\n"), []byte("\n")), "it ends too early"
	}
	before := data[:max(e.Offset-1, 0)]
	line, column := 1+bytes.Count(before, []byte("\n")), 1+utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:])
	found, _ := utf8.DecodeRune(data[len(before):])
	if (found == '}' || found == ']') && bytes.HasSuffix(bytes.TrimSpace(before), []byte(",")) {
		return line, fmt.Sprintf("remove the comma before the %c in column %d", found, column)
	}
	if strings.Contains(e.Error(), "max depth") {
		return line, fmt.Sprintf("it is nested too deeply in column %d", column)
	}
	fault = fmt.Sprintf("unexpected %q in column %d", string(found), column)
	for _, x := range expectedInputByError {
		if strings.Contains(e.Error(), x[0]) {
			return line, fault + "; expected " + x[1]
		}
	}
	return line, fault
}
