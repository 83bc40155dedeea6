package spreadsheet_test

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/spreadsheet"
)

func TestTextStaysText(t *testing.T) {
	t.Parallel()
	for prefix, texts := range map[string][]string{
		"'": {"=2+3", " =1", "+49 30", "-1", "@A1", "\t1", "'a", "01067", "1e5", "1.10", "1,5", "2026-03-01", "1/2", "9:30 pm", "50%", "$5", "(5)", "MARCH1", "TRUE", "4006381333931"},
		"":  {"4711", "order-4711", "Müller", `say "no"`, "two\nlines", "a;b=2+3", "a,=2+3", "30s", "may", "1st"},
	} {
		for _, text := range texts {
			var file strings.Builder
			require.NoError(t, spreadsheet.NewWriter(&file).Write([]struct{ Text string }{{text}}))
			for _, separator := range ",;\t" {
				r := csv.NewReader(strings.NewReader(file.String()))
				r.Comma = separator
				rows, err := r.ReadAll()
				require.NoError(t, err)
				require.Equal(t, [][]string{{"\ufeffText"}, {prefix + text}}, rows)
			}
		}
	}
}

// A spreadsheet that splits at another separator ignores the quotes, and so finds cells inside a text.
func TestNoFormulaInsideAText(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"a;=2+3;b":              "a;'=2+3;b",
		`a;"@A1"; +1`:           `a;"'@A1"; '+1`,
		"a\n-1+2\t＝3":           "a\n'-1+2\t'＝3",
		"a;'=1":                 "a;''=1",
		"a;'b;c=1;":             "a;'b;c=1;",
		`{"n":"a;=2+3"}`:        `{"n":"a;\u003d2+3"}`,
		`{"n":"a;=2+3"`:         `{"n":"a;'=2+3"`,
		`["\";-1","\\",";＠"]`:   `["\";\u002d1","\\",";\uff20"]`,
		"[\n  -1,\n  \"=2\"\n]": "[\n  -1,\n  \"\\u003d2\"\n]",
	} {
		for _, separators := range []string{",;", ";,"} {
			swap := strings.NewReplacer(",", separators[:1], ";", separators[1:]).Replace
			if json.Valid([]byte(text)) {
				swap = strings.NewReplacer(";", separators[1:]).Replace
			}
			var file strings.Builder
			w := map[byte]*spreadsheet.Writer{',': spreadsheet.NewWriter(&file), ';': spreadsheet.NewSemicolonWriter(&file)}[separators[0]]
			require.NoError(t, w.Write([]struct{ ID, Text string }{{"1", swap(text)}}))
			r := csv.NewReader(strings.NewReader(file.String()))
			r.Comma = rune(separators[0])
			rows, err := r.ReadAll()
			require.NoError(t, err)
			require.Equal(t, swap(want), rows[1][1])
		}
	}
}

func TestNoFormulaInsideJSON(t *testing.T) {
	t.Parallel()
	type row struct {
		Headers json.RawMessage
		Keys    []string
	}
	var file strings.Builder
	require.NoError(t, spreadsheet.NewSemicolonWriter(&file).Write([]row{{json.RawMessage(`{"a":1,"=b":[2,-3]}`), []string{"a", "+b"}}}))
	require.Contains(t, file.String(), `"{""a"":1,""\u003db"":[2,-3]}";"[""a"",""\u002bb""]"`)
}

func TestTable(t *testing.T) {
	t.Parallel()
	type counts struct {
		Ready  int `json:"ready"`
		Hidden int `json:"hidden" csv:"-"`
	}
	type row struct {
		ID     int64      `json:"id"`
		At     *time.Time `json:"at"`
		Counts *counts    `json:"counts"`
		api.Content
	}
	var file strings.Builder
	w := spreadsheet.NewWriter(&file)
	at := time.Date(2026, 3, 1, 0, 30, 0, 0, time.FixedZone("", 3600))
	require.NoError(t, w.Write([]row{{-1, &at, &counts{}, api.NewContent([]byte("a\r\nb"), "text/plain", []byte(`{"n":1}`))}}))
	require.NoError(t, w.Write([]row{{ID: 1<<53 + 1, Content: api.NewContent([]byte{0, 1}, "", nil)}}))
	require.True(t, w.Lacks("March"))
	require.False(t, w.Lacks("March"))
	require.EqualError(t, w.End(errors.New("lost")), "lost")
	require.Equal(t, strings.ReplaceAll("\ufeff"+`id,at,counts.ready,payload,payloadBase64,contentType,headers
-1,2026-02-28T23:30:00.000000Z,0,"a
b",,"text/plain","{""n"":1}"
"'9007199254740993",,,,"AAE=",,
"INCOMPLETE: March",,,,,,
"INCOMPLETE: the export broke off: lost",,,,,,
`, "\n", "\r\n"), file.String())
}

func TestStructThatIsTextInJSONIsOneColumn(t *testing.T) {
	t.Parallel()
	var m api.StreamMessage
	m.Lease.Partition, m.Lease.Generation = 3, 90211
	var file strings.Builder
	require.NoError(t, spreadsheet.NewWriter(&file).Write([]api.StreamMessage{m}))
	require.Regexp(t, `^\x{feff}lease,offset,.*\n"'3:90211",0,`, file.String())
}

func TestSemicolons(t *testing.T) {
	t.Parallel()
	type row struct {
		Seconds float64
		Text    string
	}
	var file strings.Builder
	w := spreadsheet.NewSemicolonWriter(&file)
	require.NoError(t, w.Write([]row{{1.5, "a.b;=2+3,=c"}, {2, "=2+3"}}))
	w.Lacks("March")
	require.NoError(t, w.End(nil))
	require.Equal(t, strings.ReplaceAll("\ufeff"+`Seconds;Text
1,5;"a.b;=2+3,'=c"
2;"'=2+3"
"INCOMPLETE: March";
`, "\n", "\r\n"), file.String())
}
