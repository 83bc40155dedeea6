package cli

import (
	"encoding/csv"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

func parseCSV(t testing.TB, text string) (rows []map[string]string) {
	t.Helper()
	records, err := csv.NewReader(strings.NewReader(strings.TrimPrefix(text, "\ufeff"))).ReadAll()
	require.NoError(t, err)
	require.NotEmpty(t, records, "a header")
	for _, record := range records[1:] {
		row := map[string]string{}
		for i, name := range records[0] {
			row[name] = record[i]
		}
		rows = append(rows, row)
	}
	return rows
}

func (s *shop) export(line string) string {
	return s.Exits(0, "", strings.Fields(s.values.Replace(line)+" -o csv")...).Out
}

func (s *shop) download(method, path, body string) string {
	return s.downloadAs("text/csv", method, path, body)
}

func (s *shop) downloadAs(accept, method, path, body string) string {
	request, err := http.NewRequestWithContext(s.T.Context(), method, s.URL+s.values.Replace(path), strings.NewReader(body))
	require.NoError(s.T, err)
	request.Header.Set("Accept", accept)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(s.T, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(s.T, err)
	return string(text)
}

func TestEveryListHasCSV_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, false)
	s.Sendf("POST /v1/config/apply", `{"channels":{"planned":{}}}`)
	arguments := map[string]string{
		"peek": "sales", "find": "--key ada", "trace": "{id}", "key list": "sales", "key show": "sales ada", "point list": "sales",
		"dead-letters list": "orders --as-of {cut}", "reconcile": "orders sales --since {since}",
	}
	for name := range resultTypesByCommand {
		if listsThings(name) {
			got := command(t.Context(), "", s.Args(strings.Fields(s.values.Replace(name+" -o csv "+arguments[name]))...)...)
			require.Contains(t, []int{exitOK, exitDifferent}, got.Code, "%s: %s", name, got.Errs)
			assert.True(t, strings.HasPrefix(got.Out, "\ufeff"), name)
			assert.NotContains(t, got.Out, "INCOMPLETE", name)
			header, _, _ := strings.Cut(got.Out, "\r\n")
			assert.NotRegexp(t, `\b[A-Z]`, header, "%s: only the names of Go's fields begin with a capital", name)
			assert.True(t, len(parseCSV(t, got.Out)) > 0 || arguments[name] == "", name)
		}
	}
	assert.NotEmpty(t, parseCSV(t, s.export("trace {id} --flow")))
	assert.Empty(t, parseCSV(t, s.export("log --kind user.*,token.*")))
	s.Exits(exitUsage, "", "purge", "orders", "--yes", "-o", "csv")

	s.Leat("publish", "sales", "a;=2+3;b", "--key", "eve")
	semicolons := s.Exits(0, "", "find", "--key", "eve", "-o", "csv-semicolon").Out
	assert.Contains(t, semicolons, `;"a;=2+3;b";`)
	for _, accept := range []string{"text/csv;separator=semicolon", `text/csv; Separator=";", */*`} {
		assert.Equal(t, semicolons, s.downloadAs(accept, "POST", "/v1/find", `{"routingKey":"eve"}`))
	}

	// The file itself says what it lacks.
	assert.Contains(t, s.export("log -n 1"), "INCOMPLETE: stopped at the --limit")
	s.dropClosed()
	for _, file := range []string{
		s.export("log"), s.export("config history"), s.export("find --key ada"), s.download("GET", "/v1/events", ""),
		s.download("POST", "/v1/find", `{"routingKey":"ada"}`),
	} {
		assert.Equal(t, 1, strings.Count(file, "INCOMPLETE: Retention"), file)
	}
}

func TestExportsHaveAllPages_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, true)
	s.Leat("channel", "declare", "billing")
	const count = 1100
	for range 2 {
		messages := strings.Repeat(`,{"payload":"Müller","routingKey":"=2+3"}`, count/2)[1:]
		s.Publishf("billing", "%s", messages)
		s.Publishf("sales", "%s", messages)
		receipts := strings.Fields(s.Leat("poll", "billing", "--max", "1000", "--field", "receipt"))
		s.Sendf("POST /v1/queues/billing/nack", `{"receipts":["%s"],"action":"deadLetter","reason":"no card"}`, strings.Join(receipts, `","`))
	}
	all := func(line, column string) string {
		file, seen := s.export(line), map[string]bool{}
		rows := parseCSV(t, file)
		for _, row := range rows {
			require.Equal(t, []string{"'=2+3", `"Müller"`}, []string{row["routingKey"], row["payload"]}, line)
			seen[row[column]] = true
		}
		require.Equal(t, []int{count, count}, []int{len(rows), len(seen)}, line)
		return file
	}
	all("peek sales --key =2+3", "offset")
	all("key show sales =2+3", "version")
	assert.Equal(t, all("dead-letters list billing", "messageId"), s.download("GET", "/v1/queues/billing/dead-letters", ""))
	assert.Equal(t, all("log --channel billing --kind published", "position"), s.download("GET", "/v1/events?channel=billing&kind=message.published", ""))

	// The period is that of the purge, and a message that was only waiting is no dead letter.
	since := s.SQL(`select to_json(clock_timestamp()) #>> '{}'`)
	s.Leat("dead-letters", "purge", "billing", "--all", "--yes")
	s.Leat("publish", "billing", `"Müller"`)
	s.Leat("purge", "billing", "--yes")
	search := "find --ended purged --dead-letters --since " + since
	purged := all(search, "messageId")
	row := parseCSV(t, purged)[0]
	assert.Equal(t, []string{"tester", "no card"}, []string{row["endedBy"], row["detail"]})
	assert.Len(t, clitest.Decode[[]api.Event](t, []byte(row["history"])), 4)
	assert.Equal(t, purged, s.download("POST", "/v1/find", fmt.Sprintf(`{"text":"müller","channels":"billing","ended":"purged","deadLetters":true,"since":%q}`, since)))
	s.Exits(exitNoResult, "", "find", "billing", "--ended", "purged", "--until", since)
	s.Leat("log", "seal")
	s.closePartition()
	s.dropClosed()
	assert.Equal(t, purged, s.export(search))
	assert.Equal(t, purged, s.export(search+" --archive "+s.dir))
}

func TestBrokenExportSaysSo(t *testing.T) {
	t.Parallel()
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("cursor") {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, `{"deadLetters":[{"messageId":7}],"nextCursor":"more"}`)
	}))
	defer broker.Close()
	got := command(t.Context(), "", "dead-letters", "list", "orders", "-o", "csv", "--url", broker.URL)
	assert.NotZero(t, got.Code)
	rows := parseCSV(t, got.Out)
	require.Len(t, rows, 2)
	assert.Contains(t, rows[1]["messageId"], "INCOMPLETE: the export broke off")
}

func TestEventSummaryNamesItsSubject(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "- user=carol role=admin", eventSummary(api.Event{Data: []byte(`{"user":"carol","role":"admin","disabled":false}`)}))
	assert.Equal(t, "- broker=web-1 version=1.10.0 retention=0s",
		eventSummary(api.Event{Kind: "broker.started", Data: []byte(`{"retention":"0s","version":"1.10.0","broker":"web-1"}`)}))
	assert.Equal(t, "- user=carol", eventSummary(api.Event{Kind: "user.deleted", Data: []byte(`{"user":"carol","version":2}`)}))
}
