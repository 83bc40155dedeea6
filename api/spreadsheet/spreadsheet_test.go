package spreadsheet_test

import (
	"encoding/csv"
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
		"'": {"=2+3", " =1", "+49 30", "-1", "@A1", "\t=1", "'a", "01067", "1e5", "1.10", "1,5", "2026-03-01", "1/2", "9:30 pm", "50%", "$5", "(5)", "MARCH1", "TRUE", "4006381333931"},
		"":  {"4711", "order-4711", "Müller", `say "no"`, "two\nlines", "a;=2+3", "30s", "may", "1st"},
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

func TestSemicolons(t *testing.T) {
	t.Parallel()
	type row struct {
		Seconds float64
		Text    string
	}
	var file strings.Builder
	w := spreadsheet.NewSemicolonWriter(&file)
	require.NoError(t, w.Write([]row{{1.5, "a.b;=2+3;c"}, {2, "=2+3"}}))
	w.Lacks("March")
	require.NoError(t, w.End(nil))
	require.Equal(t, strings.ReplaceAll("\ufeff"+`Seconds;Text
1,5;"a.b;=2+3;c"
2;"'=2+3"
"INCOMPLETE: March";
`, "\n", "\r\n"), file.String())
}
