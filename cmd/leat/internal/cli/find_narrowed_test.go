package cli

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/queries"
)

// disguises are messages whose lines in the archive do not show their values plainly.
var disguises = []string{
	`{"payload":{"name":"J\u00fcrgen","id":"\u0034711"},"routingKey":"a\"b/c","dedupId":"d\\1","headers":{"n":1.50,"on":true}}`,
	`{"payload":{"name":"JÜRGEN","unit":"Kelvin","url":"http:\/\/x\/y","id": 4711},"headers":{"n":"1.50","c":{"ids":[7,"eight"]}}}`,
	`{"payload":{"name":` + "\n" + `"Pretty","id":4711.0},"routingKey":"İst","dedupId":"plain","headers":{"q":"say \"hi\"","e":""}}`,
	`{"payloadBase64":"QmluYXJ5IDQ3MTEgTmVlZGxl/w==","contentType":"application/octet-stream","routingKey":"plain","headers":{"a.b":"dot","big":1e3}}`,
}

var narrowedSearches = [][]string{
	{"--key", `a"b/c`},
	{"--key", "plain"},
	{"--key", "İst"},
	{"--key", ""},
	{"--dedup-id", `d\1`},
	{"--dedup-id", "plain"},
	{"-H", "n=1.50"},
	{"-H", "on=true"},
	{"-H", "c.ids.1=eight"},
	{"-H", "c.ids.-2=7"},
	{"-H", `c.ids=[7, "eight"]`},
	{"-H", `c={"ids": [7, "eight"]}`},
	{"-H", `q=say "hi"`},
	{"-H", "e="},
	{"-H", "a.b=dot"},
	{"-H", "big=1000"},
	{"-H", "n=1.50", "--key", `a"b/c`},
	{"-p", "name=Jürgen"},
	{"-p", "id=4711"},
	{"-p", "id=4711.0"},
	{"-p", "name=Pretty"},
	{"-p", "url=http://x/y"},
	{"-t", "jürgen"},
	{"-t", "4711"},
	{"-t", "needle"},
	{"-t", "x/y"},
	{"-t", `"id":4711`},
	{"-t", "pretty orders"},
	{"orders", "-t", "jürgen"},
	{"orders", "-H", "on=true"},
	{"orders", "--all"},
	{"failed", "-H", "on=true"},
	{"failed", "-t", "needle failed"},
	{"failed", "-p", "name=Pretty"},
	{"failed", "--ended", "purged"},
}

var narrowedLogs = [][]string{
	{"--key", `a"b/c`},
	{"--dedup-id", `d\1`},
	{"--channel", "failed"},
	{"--actor", "tester"},
	{"--actor", "*/h\"1"},
	{"--actor", "test*"},
	{"--channel", "shop", "--key", "plain"},
	{"--kind", "message.copied"},
}

// PostgreSQL has neither the archive's filters nor its shortcuts for lines, so its answers are those of a full scan.
func TestNarrowedSearchesMissNothing_Long(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	a.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"fanout","policy":{"dedupWindow":"1ms"}}`)
	a.run("channel declare failed", "channel declare orders --dead-letter-to failed --dead-letter-keep=false")
	a.Sendf("PUT /v1/links", `{"source":"shop","target":"orders"}`)
	for _, message := range disguises {
		a.Publishf("shop", "%s", message)
		a.SQL(`select leat.publish_batch('shop', array['1'], actor => 'h"1')`)
		a.endFile()
	}
	for range 2 * len(disguises) { // these copies lie in later files than their origins
		a.run("nack orders " + a.Take("orders").Receipt + " --action deadLetter")
	}
	a.endFile()
	a.run("purge failed --yes")
	to := a.head()
	a.endFile()
	tables := filepath.Join(a.dir, "tables")
	a.Leat("archive", "--to", tables, "--format", "parquet")

	answers := func(source ...string) map[string]string {
		all := map[string]string{}
		ask := func(command, question []string) {
			got := a.Exits(exitOK, "", slices.Concat(command, question, []string{"--to", to}, source)...)
			require.NotEmpty(t, got.Out, question)
			all[fmt.Sprint(command[0], question)] = got.Out
		}
		for _, question := range narrowedSearches {
			ask([]string{"find", "-n", "100", "--field", "messageId"}, question)
		}
		for _, question := range narrowedLogs {
			ask([]string{"log", "--field", "position"}, question)
		}
		return all
	}
	want := answers()
	byValue := func() int {
		count, _ := searchUntilComplete(t, a.Process, `"indexedValue":"plain"`)
		return count
	}
	assert.Equal(t, 6, byValue(), "a key and a dedup ID, each with two copies")
	a.expireAll()
	for _, source := range [][]string{nil, {"--archive", filepath.Join(a.dir, "continuous")}, {"--archive", tables}} {
		requireResponses(t, want, answers(source...))
	}
	assert.Equal(t, 6, byValue())
	for value, count := range map[string]int{"eight": 3, "7": 3, "ids": 0, "eigh": 0} {
		found, _ := searchUntilComplete(t, a.Process, fmt.Sprintf(`"indexedValue":%q`, value))
		assert.Equal(t, count, found, value)
	}
	assert.Contains(t, string(a.Sendf("POST /v1/find", `{"indexedValue":"eight"}`)), "JÜRGEN")
}

func TestALongScanIsAnnouncedOnce_Long(t *testing.T) {
	t.Parallel()
	p := newAging(t, false)
	p.Leat("channel", "declare", "orders")
	p.Leat("publish", "orders", `"needle"`)
	require.Empty(t, p.Exits(exitOK, "", "find", "--text", "needle").Errs)
	p.SQL(`select setval('leat.position_seq', 1200000), leat.make_partitions()`)
	p.Leat("publish", "orders", `"needle"`, "--key", "k")
	p.SQL(`select leat.publish_batch('orders', array_fill('1'::text, array[1000])) from generate_series(1, 85)`) // more than the first steps read
	said := p.Exits(exitOK, "", "find", "--text", "needle").Errs
	require.Regexp(t, `^leat: this search reads about 1\d{6} events; --since`, said)
	require.Equal(t, 1, strings.Count(said, "\n"))
	require.Empty(t, p.Exits(exitOK, "", "find", "--text", "needle", "--key", "k").Errs)
}

func TestSearchesTellNothingOfOtherChannels_Long(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	a.run("channel declare mine", "channel declare theirs")
	for range 40 { // more files than a step reads
		a.Publishf("mine", `{"payload":1}`)
		a.Publishf("theirs", `{"payload":1,"routingKey":"secret","headers":{"customer":"secret"}}`)
		a.endFile()
	}
	a.run("purge mine --yes", "purge theirs --yes")
	a.expireAll()
	to, err := domain.ParsePosition(a.SQL(`select first_position - 1 from leat.log_begin`))
	require.NoError(t, err)
	connect := func(flags ...string) *client.Client {
		token := strings.TrimSpace(a.Leat(slices.Concat([]string{"user", "create", "--token"}, flags, a.login)...))
		c, err := client.New(a.URL, client.Options{Token: token})
		require.NoError(t, err)
		if a.login == nil {
			a.login = []string{"--token-file", a.file(t, "root", token)}
		}
		return c
	}
	root := connect("root", "--role", "admin")
	limited := connect("carol", "--allow", "read:mine")
	steps := func(c *client.Client, value string) (all []api.Found) {
		_, err := c.Find(t.Context(), api.FindRequest{Channels: "mine", To: to, Limit: 1000, Headers: map[string]string{"customer": value}}, func(f api.Found) {
			all = append(all, f)
		})
		require.NoError(t, err)
		return all
	}
	page := func(key string) api.EventPage {
		found, err := limited.Events(t.Context(), client.EventsFilter{Channel: "mine", RoutingKey: &key, To: to})
		require.NoError(t, err)
		return found
	}
	require.NotEqual(t, steps(root, "absent"), steps(root, "secret"), "the steps depend on the value")
	require.Equal(t, steps(limited, "absent"), steps(limited, "secret"))
	require.Equal(t, page("absent"), page("secret"))
	require.Equal(t, a.progressOfPage("mine", "absent", to), a.progressOfPage("mine", "secret", to))
}

// progressOfPage returns the steps that the heartbeats of a request for a key's events may show.
func (a *audited) progressOfPage(channel, key string, to domain.Position) (steps []progress.Step) {
	a.T.Helper()
	reader, err := archive.NewReader(a.T.Context(), filepath.Join(a.dir, "continuous"))
	require.NoError(a.T, err)
	q := queries.New(a.pool)
	q.ContinueInto(reader)
	ctx := progress.With(a.T.Context(), func(s progress.Step) { steps = append(steps, s) })
	_, _, err = q.Events(ctx, queries.EventsFilter{Channel: channel, RoutingKey: &key, To: to, WithArchive: true})
	require.NoError(a.T, err)
	require.NotEmpty(a.T, steps)
	return steps
}

// endFile waits until the archive has all events of messages.
func (a *audited) endFile() {
	a.T.Helper()
	archived := `select count(*) from leat.archiver where archived_to >= (select max(position) from leat.events where kind::text like 'message.%')`
	require.Eventually(a.T, func() bool { return a.SQL(archived) == "1" }, timeout, 20*time.Millisecond)
}
