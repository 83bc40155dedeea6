package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// question asks for history, over HTTP and with a command. In both, {since} is a time before the log, {cut} and {until} are a
// position and a time that retention will drop, and {to} is the end of the log. Retention drops the message {id}, and
// keeps {effect} without its cause and its copies. It drops nothing after the time {recent}.
type question struct {
	route, command string
	items          string // the field with the answer
	limited        bool   // it takes a limit, and has several items
	archived       bool   // an archive gives the whole answer
}

var questions = []question{
	{"GET /v1/events?to={to}", "log --to {to}", "events", true, false},
	{"GET /v1/events?to={to}&order=desc", "log --to {to} -r", "events", true, false},
	{"GET /v1/events?to={to}&kept=true", "log --to {to} --kept", "events", true, false},
	{"GET /v1/events?from=1&to={to}", "log --from 1 --to {to}", "events", true, true},
	{"GET /v1/events?since={since}&to={to}&order=desc", "log --since {since} --to {to} -r", "events", true, true},
	{"GET /v1/events?to={cut}&payload=false", "log --to {cut} -r", "events", true, true},
	{"GET /v1/events?until={until}&order=desc", "log --until {until}", "events", true, true},
	{"GET /v1/events?from=1&to={to}&follow=true", "log --from 1 --to {to} --follow", "events", false, true},
	{"GET /v1/events?since={since}&actor=tester&to={to}", "log --since {until} --actor tester --to {to}", "events", true, true},
	{"GET /v1/events?since={since}&channel=orders", "log --since {since} --channel orders -r", "events", true, true},
	{"GET /v1/events?from=1&channel=orders&kind=message.acked", "log --from 1 --kind channel.altered", "events", true, true},
	{"GET /v1/events?from=1&routingKey=ada&order=desc", "log --from 1 --key ada", "events", true, true},
	{"GET /v1/events?channel=orders", "log --channel orders -r", "events", true, true},
	{"GET /v1/events?messageId={id}&since={since}", "log --message {id} -r", "events", true, true},
	{"GET /v1/config/history", "config history", "revisions", true, true},
	{"GET /v1/config/history?since={since}", "config history --since {since}", "revisions", true, true},
	{"GET /v1/config/history?since={recent}", "config history --since {recent}", "revisions", true, true},
	{"GET /v1/config/history?since={until}", "config history --until {until}", "revisions", true, true},
	{"GET /v1/config/history?since={since}&channel=orders", "config history --since {since} --kind point,link --actor tester", "revisions", true, true},
	{`POST /v1/find {"routingKey":"ada"}`, "find --key ada", "messages", true, true},
	{`POST /v1/find {"text":"order"}`, "find --text order", "messages", true, true},
	{`POST /v1/find {"text":"order","since":"{since}"}`, "find --key ada --since {since}", "messages", true, true},
	{`POST /v1/find {"ended":"purged","since":"{since}"}`, "find --ended redriven --dead-letters --full --since {since}", "messages", true, true},
	{`POST /v1/find {"text":"order","full":true,"since":"{since}"}`, "find --text order --ended purged --since {until}", "messages", true, true},
	{`POST /v1/find {"all":true,"channels":"orders","since":"{since}"}`, "find orders --all --since {since}", "messages", true, true},
	{`POST /v1/reconcile {"source":"orders","target":"sales","since":"{since}"}`, "reconcile orders sales --since {since}", "from", false, false},
	{"GET /v1/stats?from={since}&to={later}", "stats --since {since} --until {later} --total", "statistics", false, false},
	{"GET /v1/failures", "failures", "failures", true, false},
	{"GET /v1/consumers", "consumers", "consumers", true, false},
	{"GET /v1/flows", "", "flows", false, false},
	{"GET /v1/republishes", "republish list", "republishes", true, false},
	{"GET /v1/messages/{id}", "message {id}", "payload", false, true},
	{"GET /v1/messages/{id}/history", "", "events", true, true},
	{"GET /v1/messages/{id}/lineage", "trace {id}", "messages", true, true},
	{"GET /v1/messages/{id}/flow", "trace {id} --flow", "messages", true, true},
	{"GET /v1/messages/{effect}/flow", "trace {effect} --flow", "messages", true, true},
	{"GET /v1/messages/{effect}/lineage", "trace {effect}", "messages", true, true},
	{"GET /v1/channels?asOf={cut}", "channel list --as-of {cut}", "channels", false, false},
	{"GET /v1/channels/{name}?asOf={cut}", "channel show orders --as-of {cut}", "counts", false, false},
	{"GET /v1/queues/{name}/messages?asOf={cut}", "peek orders --as-of {cut}", "messages", true, false},
	{"GET /v1/queues/{name}/dead-letters?asOf={cut}", "dead-letters list orders --as-of {cut}", "deadLetters", true, false},
	{"GET /v1/circuits?asOf={cut}", "circuit list --as-of {cut}", "circuits", false, false},
	{"GET /v1/config?asOf={cut}", "config export --as-of {cut}", "channels", false, true},
	{"GET /v1/streams/sales/messages?from=earliest", "peek sales --from earliest", "messages", true, true},
	{"GET /v1/streams/sales/keys", "key list sales", "keys", true, true},
	{"GET /v1/streams/sales/keys/ada", "key show sales ada", "messages", true, true},
	{"GET /v1/streams/sales/keys/ada?asOf={to}", "key show sales ada --as-of {recent}", "messages", true, true},
	{"GET /v1/users?asOf={cut}", "user list --as-of {cut}", "users", false, true},
	{"", "verify --chain", "digest", false, false},
}

// These change something, describe the present, or return one object or an error.
var (
	routesWithoutHistory = strings.Fields(`
		livez getMetrics openapi readyz publish applyConfiguration planConfiguration groupDeadLetters getDoctor erase listLinks getLink
		getLog takeOverArchive noteArchive getCheckpoint getLogIdentity sealLog listLogSegments listLogTransactions verifyLog getProof
		listMirrors getMirror skipMirror getOverview listProjections rebuildProjection retryProjection skipProjection startProjection
		stopProjection ack cancel closeCircuit closeCircuits openCircuit closeCircuitOf openCircuitOf consume disconnectConsumer releaseConsumer
		purgeDeadLetters recoverDeadLetters correctDeadLetter extend nack poll purge release retryNow listRelays getRelay skipRelay republish
		getRepublish resumeRepublish listSchedules getSchedule runSchedule getSession beginSession singleSignOn getStatus listPoints getPoint
		alignPoint commitPoint failPoint resetPoint planPointReset skipPoint subscribe makeTicket listTokens getTopology transact createUser
		readPointKeys returnDeadLetters restoreMessages getUser createToken planChannelDeletion rebuildProjections verifyProjections advanceNightlyErasures
		getOutbox`)
	listsWithoutHistory = []string{
		"publish", "poll", "link list", "point list", "relay list", "mirror list", "schedule list", "config plan", "config apply",
		"dead-letters count", "token list", "context list", "projection list", "log partitions",
	}
)

func TestEveryReadOfHistoryIsAQuestion(t *testing.T) {
	t.Parallel()
	type operation struct {
		OperationID string
	}
	for path, methods := range clitest.Decode[struct {
		Paths map[string]map[string]operation
	}](t, httpapi.Document("")).Paths {
		for method, op := range methods {
			route := regexp.MustCompile(`(?i)^` + method + " " + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, `[^/?]+`) + `($|[? ])`)
			asked := slices.ContainsFunc(questions, func(q question) bool { return route.MatchString(q.route) })
			if method == "get" || method == "post" {
				assert.NotEqual(t, asked, slices.Contains(routesWithoutHistory, op.OperationID),
					"%s belongs either in questions or in routesWithoutHistory", op.OperationID)
			}
		}
	}
	for name, results := range resultTypesByCommand {
		if len(results) > 0 && results[0].itemsField != "" {
			asked := slices.ContainsFunc(questions, func(q question) bool { return strings.HasPrefix(q.command+" ", name+" ") })
			assert.NotEqual(t, asked, slices.Contains(listsWithoutHistory, name), "%s belongs either in questions or in listsWithoutHistory", name)
		}
	}
}

// shop is a broker with a history, most of which is in a closed partition.
type shop struct {
	*audited
	values *strings.Replacer
}

func newShop(t *testing.T, archiving bool) *shop {
	t.Helper()
	s := &shop{audited: &audited{dir: t.TempDir()}}
	var url string
	s.pool, url = dbtest.NewURL(t)
	flags := []string{"--database-url", url}
	if archiving {
		flags = append(flags, "--archive", s.dir, "--archive-interval", "200ms")
	}
	s.Process = clitest.Serve(t, flags...)
	at := func(offset string) string {
		return s.SQL(`select to_char((clock_timestamp() + '` + offset + `') at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')`)
	}
	run := func(commands ...string) {
		for _, line := range commands {
			s.Exits(0, "", strings.Fields(line)...)
		}
	}
	run("channel declare orders", "channel declare again", "channel declare shop --kind exchange --type fanout", "link declare shop orders")
	s.Sendf("PUT /v1/schedules/yearly", `{"channel":"again","cron":"0 0 29 2 *","payload":1,"ttl":"36h"}`)
	for _, key := range []string{"ada", "bob", "ada", "eve"} {
		s.Publishf("orders", `{"payload":{"order":"of %s"},"routingKey":%[1]q}`, key)
	}
	first, second := s.Take("orders"), s.LeaseOne("orders")
	s.Sendf("POST /v1/queues/orders/nack", `{"receipts":[%q,%q],"action":"deadLetter","reason":"no stock"}`, first.Receipt, second.Receipt)
	cut, until := s.SQL(`select max(position) from leat.events`), at("0")
	s.Sendf("PUT /v1/channels/sales", `{"kind":"stream","policy":{"versioned":true}}`)
	sales := s.Publishf("sales", `{"payload":1,"routingKey":"ada","causedBy":[%d]},{"payload":2,"routingKey":"ada"},{"payload":3,"routingKey":"bob"}`, first.MessageID)
	run("republish start sales again", "republish start sales again")
	run("republish start orders again", "republish start orders again", "purge again --yes", "channel alter orders --lease 2m", "link disable 1",
		"point create sales ledger", "point alter sales ledger --pattern paid.eu", "point alter sales ledger --max-attempts 7")
	s.Sendf(fmt.Sprintf("POST /v1/queues/orders/dead-letters/%d/correct", second.MessageID), `{"payload":"right"}`)
	s.Sendf("POST /v1/queues/orders/dead-letters/recover", `{"all":true,"to":"again"}`)
	run("ack orders "+s.Take("orders").Receipt, "purge orders --yes", "purge again --yes")
	s.closePartition()
	recent := at("0")
	s.Sendf("PUT /v1/schedules/yearly", `{"channel":"again","cron":"0 0 29 2 *","payload":2}`)
	run("channel alter orders --lease 3m", "link enable 1", "point alter sales ledger --max-attempts 9", "publish orders 1 --key ada")
	run("ack orders "+s.Take("orders").Receipt, "log seal")
	to := s.SQL(`select max(position) from leat.events`)
	for _, path := range []string{"stats", "failures", "consumers"} {
		s.Get("/v1/" + path + "?wait=1m&minPosition=" + to)
	}
	s.values = strings.NewReplacer("{since}", at("-1h"), "{later}", at("1h"), "{until}", until, "{recent}", recent, "{cut}", cut, "{to}", to,
		"{id}", first.MessageID.String(), "{name}", "orders",
		"{effect}", clitest.Decode[api.PublishResult](t, sales).Messages[0].MessageID.String())
	return s
}

// answer is what a user gets, and whether it admits that it lacks something.
type answer struct {
	items  string
	admits bool
}

func (s *shop) overHTTP(q question, limited bool) answer {
	route, body, _ := strings.Cut(s.values.Replace(q.route), " {")
	limit := map[bool]int{true: 1, false: 1000}[limited]
	switch {
	case body != "" && q.limited:
		body = fmt.Sprintf(`{"limit":%d,%s`, limit, body)
	case body != "":
		body = "{" + body
	case q.limited:
		route += fmt.Sprintf("%slimit=%d", map[bool]string{true: "&", false: "?"}[strings.Contains(route, "?")], limit)
	}
	status, text := s.Try(route, body)
	require.Contains(s.T, []int{200, 410}, status, "%s: %s", route, text)
	got := clitest.Decode[map[string]json.RawMessage](s.T, text)
	admits := status == 410 || got["omitted"] != nil || got["missing"] != nil && !strings.Contains(route, "reconcile") || got["nextCursor"] != nil || string(got["next"]) != string(got["end"]) ||
		string(got["complete"]) == "false" || string(got["truncated"]) == "true" || string(got["dropped"]) == "true"
	return answer{string(got[q.items]), admits}
}

func (s *shop) byCommand(q question, limited bool) answer {
	args := append(strings.Fields(s.values.Replace(q.command)), "-o", "json")
	if limited {
		args = append(args, "--limit", "1")
	}
	got := command(s.T.Context(), "", s.Args(args...)...)
	admits := regexp.MustCompile(`leat: incomplete: |events_gone|retention has dropped|missing from the log|"missing":\[\[`).MatchString(got.Errs + got.Out)
	answered := got.Code == 0 || got.Code == exitDifferent
	require.True(s.T, admits || answered, "%s: %s", q.command, got.Errs)
	if admits && !limited && strings.Contains(q.command, "--since") {
		assert.NotZero(s.T, got.Code, "a script has to notice it too: %s: %s", q.command, got.Errs)
	}
	if args[0] != "log" && answered {
		got.Out = string(clitest.Decode[map[string]json.RawMessage](s.T, []byte(got.Out))[q.items])
	}
	return answer{got.Out, admits}
}

// Every question gets the same answer after retention and past its limit, or an answer that says what it lacks.
func TestNoAnswerPassesForWhole_Long(t *testing.T) {
	t.Parallel()
	for name, archiving := range map[string]bool{"without an archive": false, "with an archive": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, whole := newShop(t, archiving), map[string]string{}
			askAll := func(check func(q question, asked string, got answer)) {
				for _, q := range questions {
					for asked, ask := range map[string]func(question, bool) answer{q.route: s.overHTTP, q.command: s.byCommand} {
						if asked != "" {
							check(q, asked, ask(q, false))
							assert.True(t, !q.limited || ask(q, true).admits, "past the limit: %s", asked)
						}
					}
				}
			}
			askAll(func(_ question, asked string, got answer) {
				whole[asked] = got.items
				assert.NotEmpty(t, got.items, asked)
				assert.False(t, got.admits, "a whole answer has no note: %s", asked)
			})
			s.dropClosed()
			askAll(func(q question, asked string, got answer) {
				if !got.admits || archiving && q.archived {
					assert.Equal(t, answer{items: whole[asked]}, got, asked)
				}
			})
			now := s.SQL(`select to_json(clock_timestamp()) #>> '{}'`)
			for _, recent := range []string{"log", "config history", "stats", "find --text order"} {
				assert.NotContains(t, command(t.Context(), "", s.Args(append(strings.Fields(recent), "--since", now)...)...).Errs, "incomplete", recent)
			}
		})
	}
}

// A question that admits a gap in the database still does so when retention has left the gap to the archive.
func TestNoAnswerForgetsAGap_Long(t *testing.T) {
	t.Parallel()
	old := newShop(t, false)
	for range 3 {
		old.Leat("publish", "orders", "1")
		old.Leat("purge", "orders", "--yes")
		old.Leat("archive", "--to", old.dir)
	}
	manifest, err := archivetest.Manifest(old.dir)
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(old.dir, manifest.Files[len(manifest.Files)-2].Name)))

	s := &shop{audited: &audited{dir: t.TempDir()}}
	var url string
	s.pool, url = dbtest.NewURL(t)
	restored := command(t.Context(), "", "restore", "--archive", old.dir, "--database-url", url, "--skip-damaged")
	require.Contains(t, []int{0, exitDifferent}, restored.Code, restored.Errs)
	s.Process = clitest.Serve(t, "--database-url", url, "--archive", s.dir, "--archive-interval", "200ms")
	s.values = old.values
	end := s.SQL(`select max(position) from leat.events`)
	admitting := func() (asked []string) {
		for _, q := range questions {
			q.route = strings.ReplaceAll(q.route, "{to}", end)
			q.command = strings.ReplaceAll(q.command, "{to}", end)
			if q.route != "" && s.overHTTP(q, false).admits {
				asked = append(asked, q.route)
			}
			if q.command != "" && s.byCommand(q, false).admits {
				asked = append(asked, q.command)
			}
		}
		return asked
	}
	before := admitting()
	require.Subset(t, before, []string{"find --key ada --since {since}", "reconcile orders sales --since {since}", "trace {id} --flow"})
	s.closePartition()
	for s.SQL(`select count(*) from leat.log_gaps`) != "0" {
		s.dropClosed()
	}
	after := admitting()
	assert.Empty(t, slices.DeleteFunc(before, func(asked string) bool { return slices.Contains(after, asked) }))
}

// pages follows the cursors of a list, and returns all its items.
func (s *shop) pages(path, items string) (all []json.RawMessage) {
	for cursor := ""; ; {
		page := clitest.Decode[map[string]json.RawMessage](s.T, s.Get(s.values.Replace(path)+cursor))
		all = append(all, clitest.Decode[[]json.RawMessage](s.T, page[items])...)
		if page["nextCursor"] == nil {
			return all
		}
		cursor = "&cursor=" + clitest.Decode[string](s.T, page["nextCursor"])
	}
}

func TestLogContinuesIntoTheArchive(t *testing.T) {
	t.Parallel()
	s := newShop(t, true)
	lists := func() [][]json.RawMessage {
		return [][]json.RawMessage{
			s.pages("/v1/events?from=1&to={to}&limit=7", "events"),
			s.pages("/v1/events?since={since}&to={to}&order=desc&limit=1", "events"),
			s.pages("/v1/config/history?since={since}&limit=2", "revisions"),
			s.pages("/v1/config/history?since={recent}", "revisions"),
		}
	}
	want, oldest := lists(), clitest.Value[api.Log](s.Process, "log", "partitions").Partitions[0]
	s.dropClosed()
	require.Equal(t, want, lists())

	dropped := clitest.Decode[struct {
		FirstAt, LastAt time.Time
		Retention       string
		Archived        bool
	}](t, clitest.Value[api.Event](s.Process, "log", "--kind", "log.dropped", "-n", "1").Data)
	assert.Equal(t, []any{*oldest.FirstAt, *oldest.LastAt, "1ns", true}, []any{dropped.FirstAt, dropped.LastAt, dropped.Retention, dropped.Archived})
	assert.Contains(t, s.Exits(exitDifferent, "", "verify", "--chain", "--expect", strings.Repeat("ab", 32)).Errs, "retention may have dropped")

	require.Contains(t, s.Leat("log", "--from", "1"), "of eve")
	s.Exits(0, "", "erase", "--key", "eve", "--yes")
	require.Eventually(t, func() bool {
		got := command(t.Context(), "", s.Args("log", "--from", "1")...)
		assert.NotContains(t, got.Out, `eve"`)
		return got.Code == 0
	}, timeout, 10*time.Millisecond)

	// Another broker has none of the files in its cache.
	manifest, err := archivetest.Manifest(s.dir)
	require.NoError(t, err)
	require.NoError(t, os.Truncate(filepath.Join(s.dir, manifest.Files[0].Name), 10))
	other := clitest.Serve(t, "--database-url", clitest.Value[api.Status](s.Process, "status").DatabaseURL, "--archive", s.dir)
	for _, path := range []string{"/v1/events?from=1", "/v1/config/history?since={since}"} {
		_, text := other.Try("GET "+s.values.Replace(path), "")
		assert.Equal(t, domain.ArchiveDamaged, clitest.Decode[api.Problem](t, text).Code, path)
	}
	other.Leat("log", "--from", (manifest.Files[0].To + 1).String())
}

func TestRepublishSaysWhatALateArchiveLacks_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, false)
	s.dropClosed()
	s.Leat("channel", "declare", "recent")
	s.Leat("publish", "recent", "1")
	s.Leat("archive", "--to", s.dir)
	republish := func(source string, flags ...string) (api.Republish, string) {
		got := s.Exits(0, "", append([]string{"republish", "start", source, "again", "--archive", s.dir, "-o", "json"}, flags...)...)
		return clitest.Decode[api.Republish](t, []byte(got.Out)), got.Errs
	}

	part, note := republish("orders")
	require.NotNil(t, part.GoneUntil)
	assert.EqualValues(t, 1, part.Messages)
	since := part.GoneUntil.Format(time.RFC3339Nano)
	assert.Contains(t, note, "it is complete from --since "+since)

	for asked, messages := range map[string]int64{"orders --since " + since: 1, "recent": 1, "sales": 3} {
		args := strings.Fields(asked)
		whole, note := republish(args[0], args[1:]...)
		assert.Equal(t, messages, whole.Messages, asked)
		assert.Nil(t, whole.GoneUntil, asked)
		assert.Empty(t, note, asked)
	}
}

// The event of a pause has no failure policy, which must not look like a change of that policy, wherever the events are.
func TestHistoryOfAPausedPoint_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, true)
	s.closePartition()
	for s.SQL(`select count(*) from leat.events where kind = 'point.altered'`) != "0" {
		s.dropClosed()
	}
	for _, attempts := range []string{"10", "11"} {
		s.Sendf("PATCH /v1/streams/sales/points/ledger", `{"paused":"audit"}`)
		s.Sendf("PATCH /v1/streams/sales/points/ledger", `{"paused":""}`)
		s.Leat("point", "alter", "sales", "ledger", "--max-attempts", attempts)
	}
	changes := func() (list []string) {
		for _, r := range clitest.Value[api.RevisionPage](s.Process, "config", "history", "--kind", "point", "--since", "1h").Revisions {
			for _, c := range r.Settings {
				if c.Setting == "maxAttempts" {
					list = append(list, fmt.Sprintf("%s>%s", c.From, c.To))
				}
			}
		}
		return list
	}
	want := []string{"10>11", "9>10", "7>9", "5>7"}
	assert.Equal(t, want, changes())
	s.closePartition()
	s.dropClosed()
	assert.Equal(t, want, changes())
}

func TestHistoryHasEveryKindOfObject_Long(t *testing.T) {
	t.Parallel()
	s := newShop(t, false)
	s.Sendf("PATCH /v1/streams/sales/points/ledger", `{"partitions":4}`)
	var changes []string
	for _, r := range clitest.Value[api.RevisionPage](s.Process, "config", "history", "--kind", "point").Revisions {
		for _, c := range r.Settings {
			changes = append(changes, fmt.Sprintf("%s %s %s", c.Setting, cmp.Or(string(c.From), "-"), c.To))
		}
	}
	assert.Equal(t, []string{"partitions 1 4", "maxAttempts 7 9", "maxAttempts 5 7", `match.pattern - "paid.eu"`, `match.type "all" "topic"`}, changes)
	assert.Contains(t, s.Exits(0, "", "channel", "list", "--as-of", s.values.Replace("{to}")).Errs, "Streams are left out")

	// The counts add up with a correction, a redrive, and a queue that was deleted with a message and declared again.
	s.Leat("publish", "orders", "1")
	s.Sendf("DELETE /v1/channels/orders?force=true", "")
	s.Leat("channel", "declare", "orders")
	last := clitest.Value[api.PublishResult](s.Process, "publish", "orders", "1").Messages[0].MessageID
	for _, more := range []string{"", "&total=true"} {
		rows := clitest.Decode[api.StatisticsList](t, s.Get("/v1/stats?channel=orders&wait=1m&minPosition="+last.String()+more)).Statistics
		require.Len(t, rows, 1)
		n := rows[0]
		assert.Equal(t, []int64{8, 1, 1, 1, 1}, []int64{n.Published, n.Corrected, n.Recovered, n.Redriven, n.Waiting})
		assert.Equal(t, n.Published+n.Copied, n.Acked+n.Purged+n.Corrected+n.Redriven+n.Waiting+n.Dead)
	}
	assert.Len(t, clitest.Value[api.StatisticsList](s.Process, "stats", "--total", "--step", "24h", "--since", "2026-01-01T00:00Z", "--until", "2026-04-01T00:00Z").Statistics, 90)

	admin := s.file(t, "admin", s.Exits(0, "", "user", "create", "ann", "--role", "admin", "--token").Out)
	clerk := s.file(t, "clerk", s.Exits(0, "", "user", "create", "cem", "--allow", "read:orders", "--token", "--token-file", admin).Out)
	for _, asked := range []string{"find --key ada", "trace {id}", "trace {id} --flow", "config history orders", "channel list --as-of {cut}"} {
		args := strings.Fields(s.values.Replace(asked) + " --token-file")
		assert.Contains(t, s.Exits(0, "", append(args, clerk)...).Errs, "your rights", asked)
		assert.Empty(t, s.Exits(0, "", append(args, admin)...).Errs, asked)
	}
}
