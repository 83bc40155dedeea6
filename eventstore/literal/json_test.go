package literal_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"leat/eventstore/literal"
)

func TestJSONFault(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		` {"a":[1]} `:               "0 ",
		" \n":                       "1 it is empty",
		"\n{\"a\":\n\n":             "2 it ends too early",
		"{\"a\":1,\n}":              "2 remove the comma before the } in column 1",
		`{"ü":x}`:                   `1 unexpected "x" in column 6; expected a value`,
		`{'a':1}`:                   `1 unexpected "'" in column 2; expected a name in double quotes`,
		`{"a"=1}`:                   `1 unexpected "=" in column 5; expected a colon`,
		`{"a":1 "b":2}`:             `1 unexpected "\"" in column 8; expected a comma or }`,
		`[1}`:                       `1 unexpected "}" in column 3; expected a comma or ]`,
		"{}\n{}":                    `2 unexpected "{" in column 1; expected nothing more`,
		`"C:\data"`:                 `1 unexpected "d" in column 5; expected an escape such as \n, \\ or \u00fc`,
		"\"a\nb\"":                  `1 unexpected "\n" in column 3; expected a closing quote, or an escape such as \n`,
		`[1.]`:                      `1 unexpected "]" in column 4; expected a digit`,
		`text`:                      `1 unexpected "e" in column 2; expected true, false, null, or text in double quotes`,
		strings.Repeat("[", 10_001): "1 it is nested too deeply in column 10001",
	} {
		line, fault := literal.JSONFault([]byte(text))
		assert.Equal(t, want, fmt.Sprint(line, " ", fault), "%.40s", text)
	}
}
