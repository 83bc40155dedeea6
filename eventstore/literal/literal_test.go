package literal_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/literal"
	"leat/migrations/fuzztest"
)

// check runs parse on each input in cases, which maps it to the expected printed result, or to "!" followed by part of
// the expected error.
func check[T any](t *testing.T, parse func(string) (T, error), cases map[string]string) {
	t.Helper()
	for text, want := range cases {
		got, err := parse(text)
		if cause, refused := strings.CutPrefix(want, "!"); refused {
			require.ErrorContains(t, err, cause, text)
			continue
		}
		require.NoError(t, err, text)
		require.Equal(t, want, fmt.Sprint(got), text)
	}
}

func TestQuantities(t *testing.T) {
	t.Parallel()
	check(t, literal.Duration, map[string]string{
		"0": "0s", "7d": "168h0m0s", "1.5D": "36h0m0s", "1w 1d12h": "204h0m0s", " 1 hour 30 min ": "1h30m0s", "010d": "240h0m0s",
		"-1d": "-24h0m0s", "P1DT5M": "24h5m0s", "30": "!unit is missing", "1h30": "!unit is missing", "1M": "!minutes or months",
		"1y": "!vary", "P1M": "!duration", "P": "!duration", "": "!duration", "1,5h": "!comma", "999999d": "!range",
	})
	check(t, literal.Size, map[string]string{
		"010": "10", "10MB": "10000000", "1.1 gb": "1100000000", "2Mi": "2097152", "08KiB": "8192", "5 bytes": "5",
		"1.000": "!fractions", "0.0001kB": "!fractions", "1,5GB": "!comma", "1XB": "!units", "9999999TB": "!range", "1MB2": "!size",
	})
	check(t, literal.Int, map[string]string{"010": "10", "\t09\t": "9", "-010": "-10", "01_000": "1000", "0x10": "16", "1,000": "!comma", "1.0": "!whole"})
	check(t, literal.Float, map[string]string{".5": "0.5", "010": "10", "0,5": "!comma", "NaN": "!number", "inf": "!number"})
}

func TestWords(t *testing.T) {
	t.Parallel()
	check(t, literal.Bool, map[string]string{"Yes": "true", "ON": "true", "False\t": "false", "0": "false", "maybe": "!true or false"})
	require.Equal(t, []string{"a", "b c"}, literal.List(" a, b c,"))
	require.Equal(t, "dropOldest", literal.Keyword("DROP_OLDEST", "reject", "dropOldest"))
	require.Equal(t, "LIFO", literal.Keyword("LIFO", "fifo"))
}

func TestTimes(t *testing.T) {
	t.Parallel()
	check(t, literal.Zone, map[string]string{
		"utc": "UTC", "": "UTC", "america/new york": "America/New_York", "EUROPE/ISLE_OF_MAN": "Europe/Isle_of_Man", "local": "!zone", "UTC+2": "!zone",
	})
	berlin, err := literal.Zone("Europe/Berlin")
	require.NoError(t, err)
	check(t, func(text string) (string, error) {
		at, err := literal.Time(text, berlin)
		return at.UTC().Format("01-02 15:04:05.9"), err
	}, map[string]string{
		"2030-12-02": "12-01 23:00:00", "2030/7/1 9:05": "07-01 07:05:00", "2030-07-01t10:00:01.5z": "07-01 10:00:01.5",
		"2030-07-01 10:00 UTC": "07-01 10:00:00", "2030-07-01 10:00:00+03": "07-01 07:00:00", "2030-07-01 10:00 -0330": "07-01 13:30:00",
		"2030-03-31 03:00": "03-31 01:00:00", "2030-03-31 01:59": "03-31 00:59:00", "2030-03-31 02:30": "!skip", "2030-10-27 02:30": "!+02:00 or +01:00",
		"01/02/2030": "!day and month", "2030-02-30": "!no such date", "2030-07-01 10:00 CST": "!abbreviations",
		"2030-07-01T10:00:00 02:00": "!RFC 3339", "2030-07-01-10:00": "!RFC 3339", "2030-07-01 10:00+99": "!offset",
	})
}

func TestText(t *testing.T) {
	t.Parallel()
	for file, want := range map[string]string{
		"\ufeffé": "é", "\xff\xfe\xe9\x00": "é", "\xfe\xff\x00\xe9": "é", "a": "a",
		"\xfe\xff\xd8\x3d\xdd\x11": "🔑", "\xff\xfe": "", "": "", "caf\xe9": "caf\xe9", "\ufeffcaf\xe9": "caf\xe9",
		"\xff\xd8\xff": "\xff\xd8\xff", "\ufeff\ufffd\xe9": "\ufffd\xe9", "\xff\xfe\xfd\xff": "\ufffd",
		"\xfe\xff" + strings.Repeat("\xff\xfd\xd8\x3d\xdd\x11", 2000): strings.Repeat("\ufffd🔑", 2000),
	} {
		text, err := literal.Text([]byte(file))
		require.NoError(t, err)
		require.Equal(t, want, string(text))
		streamed, err := io.ReadAll(literal.TextReader(strings.NewReader(file)))
		require.NoError(t, err)
		require.Equal(t, want, string(streamed))
	}
}

func TestDamagedTextIsNotRepaired(t *testing.T) {
	t.Parallel()
	for name, file := range map[string]string{
		"half a code unit":             "\xff\xfea\x00b",
		"a high surrogate at the end":  "\xff\xfea\x00\x3d\xd8",
		"a high surrogate in the text": "\xfe\xff\x00a\xd8\x3d\x00b",
		"a low surrogate and U+FFFD":   "\xff\xfea\x00\x11\xdd\xfd\xff",
	} {
		path := filepath.Join(t.TempDir(), "damaged")
		require.NoError(t, os.WriteFile(path, []byte(file), 0o600))
		_, err := literal.ReadFile(path)
		require.EqualError(t, err, "read "+path+": the UTF-16 text has half a character", name)
		before, err := io.ReadAll(literal.TextReader(strings.NewReader(file)))
		require.EqualError(t, err, "the UTF-16 text has half a character", name)
		require.Equal(t, "a", string(before), name)
	}
}

// Any accepted value survives a round trip through printing and parsing.
func FuzzLiterals(f *testing.F) {
	for _, seed := range []string{"1w 2.5d", "PT1H30M", "1.5 GiB", "0_10", "2030-07-01 10:00:01,5 +02:00"} {
		f.Add(seed)
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, text string) {
		if d, err := literal.Duration(text); err == nil {
			check(t, literal.Duration, map[string]string{d.String(): d.String()})
		}
		if n, err := literal.Size(text); err == nil && n >= 0 {
			check(t, literal.Size, map[string]string{fmt.Sprint(n, "B"): fmt.Sprintf("%d", n)})
		}
		if at, err := literal.Time(text, time.UTC); err == nil && at.Year() > 0 && at.Year() < 9999 {
			again, err := literal.Time(at.UTC().Format("2006-01-02 15:04:05.999999999"), time.UTC)
			require.NoError(t, err)
			require.True(t, at.Equal(again))
		}
	}))
}

func TestJSONFault(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		` {"a":[1]} `:               "0 ",
		`{"a":1,"a":"\ud800"}`:      "0 ",
		"\"caf\xe9\"":               "0 ",
		"[1, ]":                     "1 remove the comma before the ] in column 5",
		" \n":                       "1 it is empty",
		"\n{\"a\":\n\n":             "2 it ends too early",
		"{\"a\":1,\n}":              "2 remove the comma before the } in column 1",
		`{"ü":x}`:                   `1 invalid character 'x' at start of value, in column 6`,
		`{'a':1}`:                   `1 invalid character '\'' at start of string (expecting '"'), in column 2`,
		`{"a"=1}`:                   `1 invalid character '=' after object name (expecting ':'), in column 5`,
		`{"a":1 "b":2}`:             `1 invalid character '"' after object value (expecting ',' or '}'), in column 8`,
		`[1}`:                       `1 invalid character '}' after array element (expecting ',' or ']'), in column 3`,
		"{}\n{}":                    `2 invalid character '{' after top-level value, in column 1`,
		`"C:\data"`:                 "1 invalid escape sequence `\\d` in string, in column 4",
		"\"a\nb\"":                  `1 invalid character '\n' in string (expecting non-control character), in column 3`,
		"[1,\u00a02]":               "1 column 4 has a no-break space; use an ordinary space",
		"[1,\u20032]":               "1 column 4 has the Unicode space U+2003; use an ordinary space",
		"\t\"a\tb\"":                `1 column 4 has a tab inside a string; write it as \t`,
		"[\"\\\\\", \"\\\"\t\"]":    `1 column 11 has a tab inside a string; write it as \t`,
		"[\"\\\"\", tr\tue]":        `1 invalid character '\t' in literal true (expecting 'u'), in column 10`,
		"{}\n```":                   "2 column 1 has a Markdown fence; remove the lines with ```",
		`{“a”:1}`:                   `1 column 2 has a typographic quote; use "`,
		`"\\u\n\users"`:             "1 invalid escape sequence `\\users` in string, in column 7",
		`"\u00f"`:                   "1 invalid escape sequence `\\u00f\"` in string, in column 2",
		`"\ü"`:                      `1 invalid escape sequence "\\\xc3" in string, in column 2`,
		`"\u0`:                      "1 it ends too early",
		`[1.]`:                      `1 invalid character ']' in number (expecting digit), in column 4`,
		`text`:                      `1 invalid character 'e' in literal true (expecting 'r'), in column 2`,
		strings.Repeat("[", 10_001): "1 exceeded max depth, in column 10001",
	} {
		line, fault := literal.JSONFault([]byte(text))
		assert.Equal(t, want, fmt.Sprint(line, " ", fault), "%.40s", text)
	}
}
