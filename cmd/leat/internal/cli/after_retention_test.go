package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// newAging starts a broker whose retention the test runs.
func newAging(t *testing.T, archiving bool, flags ...string) *audited {
	t.Helper()
	a := &audited{dir: t.TempDir()}
	var url string
	a.pool, url = dbtest.NewURL(t)
	flags = append(flags, "--database-url", url)
	if archiving {
		flags = append(flags, "--archive", filepath.Join(a.dir, "continuous"), "--archive-interval", "200ms")
	}
	a.Process = clitest.Serve(t, flags...)
	return a
}

func (a *audited) run(lines ...string) {
	a.T.Helper()
	for _, line := range lines {
		a.Exits(0, "", append(strings.Fields(line), a.login...)...)
	}
}

// SQL is like Process.SQL, but also works once the broker wants credentials.
func (a *audited) SQL(statements string) string {
	a.T.Helper()
	if a.login == nil {
		return a.Process.SQL(statements)
	}
	return clitest.InDatabase(a.T, a.pool.Config().ConnString(), statements)
}

func (a *audited) now() string { return a.SQL(`select to_json(clock_timestamp()) #>> '{}'`) }

func (a *audited) head() string { return a.SQL(`select max(position) from leat.events`) }

// expireAll is like expire, but goes on until retention has passed all that the log has now.
func (a *audited) expireAll() {
	a.T.Helper()
	last := a.head()
	a.closePartition()
	for a.SQL(`select count(*) from leat.log_begin where first_position > `+last) == "0" {
		a.dropClosed()
	}
}

// exitCodeIf returns the exit code of a list that may be incomplete.
func exitCodeIf(incomplete bool) int {
	if incomplete {
		return exitRefused
	}
	return exitOK
}

// foundIDs runs a search, and returns the IDs and the notes.
func (a *audited) foundIDs(search string) (ids []string, notes string) {
	a.T.Helper()
	got := command(a.T.Context(), "", a.Args(strings.Fields("find "+search+" --field messageId")...)...)
	require.Equal(a.T, exitCodeIf(got.Errs != "" && strings.Contains(search, "--since")), got.Code, "%s: %s", search, got.Errs)
	return strings.Fields(got.Out), got.Errs
}

// checkRangeIsAcceptedBack repeats a search within the range that it has named, and then asks for its empty rest.
func (a *audited) checkRangeIsAcceptedBack(search string) {
	a.T.Helper()
	find := func(flags string) api.Found {
		got := clitest.Command(a.T.Context(), "", a.Args(strings.Fields("find -o json "+search+flags)...)...)
		found := clitest.Decode[api.Found](a.T, []byte(got.Out))
		namesStart := strings.Contains(search+flags, "--since") || strings.Contains(search+flags, "--from")
		want := exitCodeIf(len(found.Omitted) > 0 && namesStart)
		if want == exitOK && len(found.Messages) == 0 {
			want = exitNoResult
		}
		require.Equal(a.T, want, got.Code, "%s%s: %s", search, flags, got.Errs)
		return found
	}
	first := find("")
	search = regexp.MustCompile(` --to \d+`).ReplaceAllString(search, "")
	again := find(fmt.Sprintf(" --from %d --to %d", first.From, first.To))
	assert.Equal(a.T, first.Messages, again.Messages, search)
	rest := find(fmt.Sprintf(" --from %d --to %d", first.From, first.Searched-1))
	assert.Empty(a.T, rest.Messages, search)
	assert.True(a.T, rest.Complete, search)
}

// Retention keeps a stream's messages, a waiting job and a dead letter, and every query finds them without an archive.
func TestKeptMessagesAreNotCalledDropped(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	a.run("channel declare jobs", "channel declare again", "channel declare feed --kind exchange --type fanout", "link declare feed jobs")
	a.Sendf("PUT /v1/channels/accounts", `{"kind":"stream","policy":{"versioned":true}}`)
	ann := `{"payload":{"email":"ann@example.org"},"routingKey":"ann"}`
	a.Publishf("accounts", "%s,%[1]s,%[1]s", ann)
	a.Publishf("feed", "%s,%[1]s,%[1]s", ann) // one event has the three copies
	acked := a.Take("jobs")
	a.run("ack jobs "+acked.Receipt, "nack jobs "+a.LeaseOne("jobs").Receipt+" --action deadLetter")
	jobs, _ := a.foundIDs("jobs --key ann")
	accounts, _ := a.foundIDs("accounts --key ann")
	a.expireAll()

	check := func(more string) {
		for search, want := range map[string][]string{
			"jobs --key ann": jobs[:2], "jobs --payload email=ann@example.org --since 2020-01-01": jobs[:2], "jobs --ended dead": jobs[1:2],
			"accounts --text ann": accounts, "accounts --all": accounts, "accounts --key ann --to " + accounts[1]: accounts[1:],
		} {
			got, notes := a.foundIDs(search + more)
			assert.Equal(t, want, got, search)
			assert.Contains(t, notes, "but has kept those of messages that are still in use", search)
		}
		for _, search := range []string{"--key ann", "--key ann --to " + accounts[1], "--key ann --since 2100-01-01", "--key ann --until 2020-01-01"} {
			a.checkRangeIsAcceptedBack(search + more)
		}
	}
	check("")
	assert.Contains(t, a.Exits(exitFailed, "", "find", "--key", "ann", "--from", "1").Errs, "events_gone")

	var paged []string
	for request, more := (api.FindRequest{Channels: "accounts", All: true, Limit: 1}), true; more; {
		page := clitest.Decode[api.Found](t, a.Sendf("POST /v1/find", "%s", jsonOf(t, request)))
		for _, m := range page.Messages {
			paged = append(paged, m.MessageID.String())
		}
		more = request.Advance(page)
	}
	assert.Equal(t, accounts, paged)

	log := a.Exits(0, "", "log", "--channel", "accounts", "--kind", "message.published")
	assert.Empty(t, log.Out)
	assert.Contains(t, log.Errs, "See --kept.")
	assert.NotContains(t, a.Exits(0, "", "log", "--channel", "accounts", "--kept").Errs, "--kept")
	assert.NotContains(t, a.Exits(0, "", "config", "history").Errs, "kept")

	const dryRun = `{"source":"accounts","target":"again","dryRun":true,"from":%d,"to":%v}`
	for to, want := range map[string]int{a.head(): 3, accounts[1]: 2} {
		plan := clitest.Decode[api.Republish](t, a.Sendf("POST /v1/republishes", dryRun, 0, to))
		again := clitest.Decode[api.Republish](t, a.Sendf("POST /v1/republishes", dryRun, plan.From, plan.To))
		assert.EqualValues(t, want, again.Messages, "the range of a dry run selects its messages")
	}
	republished := a.Exits(0, "", "republish", "start", "accounts", "again")
	assert.Contains(t, republished.Out, "3 messages")
	assert.Empty(t, republished.Errs)
	assert.Contains(t, a.Exits(0, "", "republish", "start", "jobs", "again").Errs, "lacks a part of the period")

	// An archive that is begun now gets the kept events.
	a.Leat("archive", "--to", a.dir)
	check(" --archive " + a.dir)
}

// A stream that has been trimmed lacks the messages before its first offset, and only those.
func TestRepublishOfATrimmedStream_Long(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	a.run("channel declare again", "channel declare news --kind stream", "publish news 1", "publish news 2", "publish news 3")
	a.run("channel alter news --retention-messages 2")
	require.Eventually(t, func() bool {
		_, err := a.pool.Exec(t.Context(), `select leat_core.trim_streams(10)`)
		return err == nil && clitest.Value[api.Channel](a.Process, "channel", "show", "news").Stream.First == 1
	}, timeout, 10*time.Millisecond)
	first := clitest.Value[api.StreamPage](a.Process, "peek", "news", "--from", "1").Messages[0]
	a.expireAll()
	part := clitest.Decode[api.Republish](t, []byte(a.Exits(0, "", "republish", "start", "news", "again", "-o", "json").Out))
	assert.EqualValues(t, 2, part.Messages)
	require.NotNil(t, part.GoneUntil)
	assert.True(t, first.PublishedAt.Equal(*part.GoneUntil), "%v is not %v", part.GoneUntil, first.PublishedAt)
}

func TestFindAllNeedsAChannelAndNoCondition(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	a.run("channel declare jobs", "channel declare other", "publish jobs 0")
	since := a.now()
	a.Publishf("jobs", "%s", strings.Repeat(`{"payload":1},`, 24)+`{"payload":1}`)
	a.run("publish other 1")
	until := a.now()
	a.run("publish jobs 2")
	ids, notes := a.foundIDs("jobs --all --since " + since + " --until " + until)
	assert.Len(t, ids, 25)
	assert.Empty(t, notes)

	a.Exits(exitUsage, "", "find", "jobs", "--all", "--text", "")
	for _, body := range []string{
		`{"channels":"jobs"}`, `{"channels":"jobs","text":" "}`, `{"all":true}`, `{"all":true,"channels":"jobs","text":" "}`, `{"all":true,"channels":"jobs","routingKey":""}`,
	} {
		status, text := a.Try("POST /v1/find", body)
		assert.Contains(t, []int{400, 422}, status, "%s: %s", body, text)
	}
}

func TestKeyAsOf(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	undeclared := a.now()
	a.Sendf("PUT /v1/channels/accounts", `{"kind":"stream","policy":{"versioned":true}}`)
	a.run("channel declare bank --kind exchange --type fanout", "link declare bank accounts")
	var moments [][2]string // by version
	for _, channel := range []string{"accounts", "bank", "accounts", "bank", "accounts"} {
		moments = append(moments, [2]string{a.head(), a.now()})
		a.run("publish "+channel+" 1 --key ann", "publish accounts 1 --key bob")
	}
	moments = append(moments, [2]string{a.head(), a.now()})
	versions := func(page api.KeyPage) (list []int64) {
		for _, m := range page.Messages {
			list = append(list, m.Version)
		}
		return list
	}
	show := func(moment string, flags ...string) api.KeyPage {
		return clitest.Value[api.KeyPage](a.Process, append([]string{"key", "show", "accounts", "ann", "--as-of", moment}, flags...)...)
	}
	check := func() {
		for version, both := range moments {
			for _, moment := range both {
				page := show(moment)
				assert.Equal(t, []int{version, version, 0, 0}, []int{int(page.Version), len(page.Messages), int(page.Next), len(page.Gaps)}, moment)
				assert.Empty(t, page.Omitted, moment)
			}
		}
		page := show(moments[3][1], "--backwards", "--limit", "2")
		assert.Equal(t, []int64{3, 2}, versions(page))
		assert.EqualValues(t, 1, page.Next)
		assert.Zero(t, show(moments[2][0], "--limit", "2").Next)
		assert.Empty(t, show(moments[0][0], "--backwards").Messages)
		assert.Contains(t, a.Exits(exitNoResult, "", "key", "show", "accounts", "ann", "--as-of", undeclared).Errs, "declared after that moment")
	}
	check()
	a.expireAll()
	check()

	a.run("erase --yes --id " + show(moments[5][0]).Messages[2].MessageID.String())
	page := show(moments[4][1])
	assert.Equal(t, []int64{1, 2, 4}, versions(page))
	assert.Len(t, page.Gaps, 1)
	assert.Empty(t, show(moments[4][1], "--limit", "1").Omitted)
	for _, limit := range []string{"1", "100"} { // version 3 may have come before that moment, for all that the stream knows
		undated := a.Exits(0, "", "key", "show", "accounts", "ann", "--as-of", moments[2][1], "--limit", limit)
		assert.Contains(t, undated.Out, "at version 3 or an earlier one")
		assert.Contains(t, undated.Errs, "Version 3 is an upper bound")
	}
	for _, query := range []string{"snapshot=0", "dedupId=d"} {
		status, _ := a.Try("GET /v1/streams/accounts/keys/ann?asOf=1&"+query, "")
		assert.Equal(t, 422, status, query)
	}
}

// The configuration of each moment is the same from the archive, whichever snapshot it starts from, and wherever that is.
func TestConfigurationAsOfAnArchivedMoment_Long(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	want := map[string]string{}
	export := func(moment string) string { return a.Leat("config", "export", "--as-of", moment) }
	change := func(lines ...string) {
		a.run(lines...)
		moment := a.head()
		if len(want)%2 == 0 {
			moment = a.now()
		}
		want[moment] = export(moment)
	}
	check := func() {
		for moment, text := range want {
			require.Equal(t, text, export(moment), moment)
		}
	}
	change("channel declare graves", "channel declare orders --dead-letter-to graves", "channel declare shop --kind exchange --type fanout", "link declare shop orders")
	a.Sendf("PUT /v1/schedules/yearly", `{"channel":"orders","cron":"0 0 29 2 *","payload":1,"ttl":"36h"}`)
	change("channel declare sales --kind stream", "point create sales ledger", "point alter sales ledger --max-attempts 7")
	a.closePartition()
	change("channel alter orders --lease 2m", "link disable 1", "point alter sales ledger --pattern paid.eu")
	change("channel delete sales --force", "channel declare sales --kind stream", "point create sales other")
	a.dropClosed()
	check()
	for round := range 2 {
		a.expireAll()
		change(fmt.Sprintf("channel alter orders --lease %dm", 3+round), fmt.Sprintf("point alter sales other --max-attempts %d", 8+round))
		change(fmt.Sprint("channel declare temporary-", round), fmt.Sprint("link declare shop temporary-", round))
		change(fmt.Sprint("channel delete temporary-", round, " --force"))
	}
	a.expireAll()
	check()
}

// The archive has all that retention takes from a dead letter's history, and from the moment when it died.
func TestDeadLetterAfterRetention(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	a.run("channel declare keyed --mode fifo", "publish keyed 1 --key ann")
	dead := a.Take("keyed")
	a.run("nack keyed " + dead.Receipt + " --action deadLetter")
	id := dead.MessageID.String()
	moment := a.head()
	answers := func() []string {
		found := clitest.Value[api.Found](a.Process, "find", "--key", "ann", "--full", "--since", "1h")
		return []string{
			a.Leat("trace", id, "-o", "json"), a.Leat("log", "--message", id), string(a.Get("/v1/messages/" + id + "/history?lineage=false")), jsonOf(t, found.Messages),
		}
	}
	want := answers()
	for _, answer := range want {
		require.Contains(t, answer, string(eventstore.CircuitOpened))
	}
	configuration := a.Leat("config", "export", "--as-of", moment)
	a.expireAll()
	assert.Equal(t, want, answers())
	assert.Equal(t, configuration, a.Leat("config", "export", "--as-of", moment))
	for _, asked := range []string{"message " + id, "peek keyed", "channel list"} {
		refusal := a.Exits(exitFailed, "", strings.Fields(asked+" --as-of "+moment)...).Errs
		assert.Contains(t, refusal, "leat stats", asked)
		assert.Contains(t, refusal, "leat restore --until", asked)
	}
}

// While the archive cannot be read, a kept message still has its history. That of a dead letter says what it lacks.
func TestKeptMessagesWhileTheArchiveIsAway(t *testing.T) {
	t.Parallel()
	a := newAging(t, true)
	a.run("channel declare keyed --mode fifo", "publish keyed 1 --key ann")
	dead := a.Take("keyed")
	a.run("nack keyed " + dead.Receipt + " --action deadLetter")
	waiting := strings.TrimSpace(a.Leat("publish", "keyed", "2", "--key", "bob", "--field", "messageId"))
	a.expireAll()
	dir := filepath.Join(a.dir, "continuous")
	require.NoError(t, os.Rename(dir, dir+".away"))
	clitest.WriteFile(t, dir, "")

	for id, lacks := range map[string]bool{waiting: false, dead.MessageID.String(): true} {
		history := string(a.Get("/v1/messages/" + id + "/history?lineage=false"))
		answers := []string{history}
		for _, line := range []string{"log --message " + id, "log --reverse --message " + id} {
			got := a.Exits(exitCodeIf(lacks), "", strings.Fields(line)...)
			answers = append(answers, got.Out+got.Errs)
		}
		for _, answer := range answers {
			assert.Contains(t, answer, string(eventstore.MessagePublished))
			assert.Equal(t, lacks, strings.Contains(answer, "The archive cannot be read now."), answer)
		}
	}
}

// The record of who has appended a message is in a later file. So the search learns the producer only after it has passed
// over that producer's earlier record.
func TestErasureReturnsToEventsThatItLeftOut_Long(t *testing.T) {
	t.Parallel()
	a := newAging(t, false)
	a.run("channel declare chat --kind stream")
	archiveWith := func(producers ...string) {
		for _, name := range producers {
			a.SQL(fmt.Sprintf(`select leat_core.append('producer.advanced', c.id, 'test', '{}', '{"producer": %q, "epoch": 0, "seq": "0"}') from leat.channels c`, name))
		}
		a.run("archive --to " + a.dir)
	}
	a.SQL(`select leat_core.append('producer.advanced', c.id, 'test', '{}', '{"producer": "ann", "epoch": 0, "seq": "0"}')
		from leat.channels c, generate_series(1, 1000)`) // so many are edited in a way of their own
	archiveWith("ann", "bob")
	id := strings.TrimSpace(a.Leat("publish", "chat", "1", "--field", "messageId"))
	archiveWith()
	archiveWith("ann")
	a.run("channel delete chat --force")
	archiveWith()
	a.run("archive --forget " + a.dir) // so that retention passes the archive's end
	a.expireAll()
	a.run("erase --yes --id " + id + " --archive " + a.dir)
	left := a.Leat("log", "--archive", a.dir, "--kind", "producer.advanced")
	assert.NotContains(t, left, `"ann"`)
	assert.Contains(t, left, `"bob"`)
}

func jsonOf(t *testing.T, value any) string {
	t.Helper()
	text, err := json.Marshal(value)
	require.NoError(t, err)
	return string(text)
}
