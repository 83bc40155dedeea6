package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/queries"
)

// tellStory adds a varied history to the test broker's log: a pause, retries, a dead-letter channel, a redrive, a
// circuit, a stream, a parked copy, a republish, a reused channel name, and an erasure.
func (a *audited) tellStory() {
	a.T.Helper()
	a.Leat("channel", "declare", "graves")
	a.Leat("channel", "declare", "news", "--kind", "stream")
	a.Leat("channel", "declare", "mails", "--dead-letter-to", "graves")
	a.Leat("channel", "declare", "keyed", "--mode", "fifo")
	a.Leat("link", "declare", "shop", "news")
	a.Leat("link", "declare", "shop", "mails")
	a.Leat("pause", "mails", "--reason", `a "break"`)
	a.Publishf("shop", `{"payload":{"order":{"id":4711}},"routingKey":"eu.one","dedupId":"d-1","priority":0,"headers":{"tags":["a","b"],"n":1,"deep":{"é":"x"}}},
		{"payloadBase64":"AAEC/w==","routingKey":"us.two"},{"payloadBase64":"","contentType":"text/plain"}`)
	a.Leat("resume", "mails")
	a.Leat("nack", "mails", a.LeaseOne("mails").Receipt, "--action", "deadLetter", "--reason", "torn")
	a.Leat("nack", "mails", a.LeaseOne("mails").Receipt, "--delay", "1h")
	a.Leat("ack", "mails", a.LeaseOne("mails").Receipt)
	a.Leat("nack", "graves", a.LeaseOne("graves").Receipt, "--action", "deadLetter")
	a.Sendf("POST /v1/queues/graves/dead-letters/recover", `{"all":true,"to":"mails"}`)

	a.Publishf("keyed", `{"payload":1,"routingKey":"k"},{"payload":2,"routingKey":"k"}`)
	a.Leat("nack", "keyed", a.LeaseOne("keyed").Receipt, "--action", "deadLetter")
	a.Leat("channel", "delete", "keyed", "--force")
	a.Leat("channel", "declare", "keyed", "--max-priority", "20")
	a.Publishf("keyed", `{"payload":3,"priority":7,"ttl":"1h"},{"payload":4,"priority":20},{"payload":"a secret","routingKey":"cem"}`)
	a.Publishf("graves", `{"payload":"invoice","causedBy":[%s,%s]}`, a.eve, a.correction)
	a.Leat("erase", "--key", "cem", "--yes")
	a.Leat("republish", "start", "news", "keyed", "--key", "eu.#")
	a.parkNews("0")
}

// parkNews parks the message at an offset. It deletes the point afterwards, because a trace also shows the current state of
// points, which an archive does not have.
func (a *audited) parkNews(offset string) {
	a.T.Helper()
	a.Leat("point", "create", "news", "digest", "--from", offset)
	a.Leat("point", "alter", "news", "digest", "--max-attempts", "1", "--park-in", "graves")
	a.Leat("point", "fail", "news", "digest", offset)
	a.Leat("point", "delete", "news", "digest")
}

// messageIDs returns the ids of all messages in the log.
func (a *audited) messageIDs() (ids []string) {
	a.T.Helper()
	for line := range strings.Lines(a.Leat("log", "--kind", "message.published", "--kind", "message.copied")) {
		for _, id := range clitest.Decode[api.Event](a.T, []byte(line)).Messages {
			ids = append(ids, id.String())
		}
	}
	require.Greater(a.T, len(ids), 20)
	return ids
}

var searches = [][]string{
	{"--text", "4711"},
	{"--text", "EXAMPLE.org de02"},
	{"--text", "d-1"},
	{"--text", "e", "-n", "3"},
	{"--text", "keyed"},
	{"mails", "--payload", "order.id=4711"},
	{"--header", "tags.1=b", "--header", "n=1", "--header", "deep.é=x"},
	{"--dedup-id", "d-1"},
	{"mails", "--dedup-id", "d-1"},
	{"--key", ""},
	{"--key", "eu.one", "--until", "2001-01-01T00:00:00Z"},
	{"nowhere.#", "--key", "k"},
	{"--text", "secret"},
}

// responses runs the commands that query history, with extra arguments, and returns their output by command line. The
// "to" argument is the log position at which searches stop.
func responses(p *clitest.Process, ids []string, to string, more ...string) map[string]string {
	p.T.Helper()
	all := map[string]string{}
	run := func(args ...string) {
		got := command(p.T.Context(), "", p.Args(append(args, more...)...)...)
		all[strings.Join(args, " ")] = fmt.Sprintln(got.Code, got.Out)
	}
	for _, id := range ids {
		run("trace", id, "-o", "json")
	}
	for _, id := range ids[:3] {
		run("trace", id, "--flow", "-o", "json")
	}
	run("trace", ids[0], "-n", "1")
	run("trace", "1") // not a message id
	for _, search := range searches {
		run(append([]string{"find", "-o", "json", "--since", "2000-01-01T00:00:00Z", "--to", to}, search...)...)
	}
	// Record reconciliation results without their as-of time and position, which change as the log grows.
	for _, question := range [][]string{{"shop", "graves"}, {"orders", "graves", "--pattern", "bob@example.org"}, {"news", "keyed", "--headers", `{"n":1}`}, {"keyed", "graves"}, {"news", "orders"}} {
		args := slices.Concat([]string{"reconcile", "-o", "json", "--to", to}, question)
		got := command(p.T.Context(), "", p.Args(append(args, more...)...)...)
		require.Contains(p.T, []int{exitOK, exitDifferent}, got.Code, got.Errs)
		r := clitest.Decode[api.Reconciliation](p.T, []byte(got.Out))
		require.NotZero(p.T, r.Messages, args)
		r.AsOf, r.AsOfPosition = time.Time{}, 0
		all[strings.Join(args, " ")] = fmt.Sprintf("%+v", r)
	}
	return all
}

func requireResponses(t *testing.T, want, got map[string]string) {
	t.Helper()
	for question, response := range want {
		require.Equal(t, response, got[question], question)
	}
}

// An archive of either format returns the same results as the log, even with missing or wrong indexes.
func TestArchiveAnswersAsTheLog_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.tellStory()
	a.Leat("point", "create", "news", "slow")
	a.Leat("point", "commit", "news", "slow", "1")
	ids := a.messageIDs()
	lines, tables := filepath.Join(a.dir, "lines"), filepath.Join(a.dir, "tables")
	a.Leat("archive", "--to", tables, "--format", "parquet")
	to := fmt.Sprint(clitest.Value[struct{ Files []struct{ To int64 } }](a.Process, "archive", "--to", tables).Files[0].To)
	a.Leat("archive", "--to", lines)
	want := responses(a.Process, ids, to)
	for _, id := range ids {
		require.True(t, strings.HasPrefix(want["trace "+id+" -o json"], "0 {"), id)
		require.Equal(t, a.proof(id), a.Exits(0, "", "trace", id, "--proof", "--checkpoint", a.older, "--archive", lines), id)
	}
	require.Equal(t, a.Exits(0, "", "trace", a.eve, "--flow", "--proof"), a.Exits(0, "", "trace", a.eve, "--flow", "--proof", "--archive", lines))
	checkRepublish(t, a, lines)
	a.Interrupt()
	requireResponses(t, want, responses(a.Process, ids, to, "--archive", lines))
	requireResponses(t, want, responses(a.Process, ids, to, "--archive", tables))

	indexes, err := filepath.Glob(filepath.Join(a.dir, "*", "*.index"))
	require.NoError(t, err)
	require.NoError(t, os.Rename(indexes[len(indexes)-1], indexes[0]))
	requireResponses(t, want, responses(a.Process, ids, to, "--archive", lines))
	require.Contains(t, a.Leat("archive", "--to", lines, "--index"), "indexed 1 of")
	require.Contains(t, a.Leat("archive", "--to", lines, "--index"), "indexed 0 of")

	require.Contains(t, a.Exits(exitNoResult, "", "trace", "99999999999", "--archive", lines).Errs, "in the archive, which ends at position")
	require.Contains(t, a.Exits(exitFailed, "", "trace", "1", "--archive", a.dir).Errs, "there is no archive in")
}

// A broker with an archive returns the same results after retention, even for messages whose events span the archive
// and the log.
func TestBrokerContinuesIntoItsArchive_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.tellStory()
	a.Leat("pause", "orders")
	a.closePartition()
	a.Leat("resume", "orders")
	a.Leat("republish", "start", "mails", "graves")
	a.parkNews("1")
	a.Leat("ack", "orders", a.LeaseOne("orders").Receipt)
	a.Sendf("POST /v1/queues/orders/dead-letters/recover", `{"all":true,"to":"graves"}`)
	for _, queue := range []string{"graves", "orders"} {
		a.Leat("purge", queue, "--yes")
	}
	ids, to := a.messageIDs(), a.SQL(`select max(position) from leat.events`)
	overHTTP := func(p *clitest.Process) map[string]string {
		all := responses(p, ids, to)
		for _, id := range ids {
			for _, path := range []string{"", "/flow", "/flow?scope=direct&limit=2", "/history?lineage=false", "/history?lineage=false&limit=2"} {
				all[id+path] = string(p.Get("/v1/messages/" + id + path))
			}
			all[id+" proof"] = (&audited{Process: p, key: a.key, older: a.older}).proven(id)
		}
		return all
	}
	want := overHTTP(a.Process)
	a.Leat("archive", "--to", dir)
	a.dropClosed()
	a.Exits(exitFailed, "", "trace", a.eve)

	both := clitest.Serve(t, "--database-url", a.pool.Config().ConnString(), "--signing-key", filepath.Join(a.dir, "signing.key"), "--projections=false", "--archive", dir)
	requireResponses(t, want, overHTTP(both))

	// The same permissions apply to archived messages as to those in the log.
	root := a.file(t, "root", both.Leat("user", "create", "root", "--role", "admin", "--token"))
	clerk := a.file(t, "clerk", both.Leat("user", "create", "clerk", "--allow", "read:orders", "--token", "--token-file", root))
	require.Contains(t, both.Exits(exitFailed, "", "trace", a.eve, "--token-file", clerk).Errs, "needs the right read")
	found := clitest.Value[api.Found](both, "find", "--key", "eve@example.org", "--from", "1", "--token-file", clerk).Messages
	require.Len(t, found, 1)
	trace := both.Leat("trace", found[0].MessageID.String(), "--token-file", clerk)
	require.Contains(t, trace, "acked")
	require.NotContains(t, trace, "shop")
}

// Queries for recent messages never wait for the archive, and the broker does not serve archived data that has been
// erased from the log.
func TestArchiveBesideTheLog_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.closePartition()
	a.Leat("archive", "--to", dir)
	a.dropClosed()
	recent := clitest.Value[api.PublishResult](a.Process, "publish", "orders", "1").Messages[0].MessageID
	old, err := domain.ParseMessageID(a.eve)
	require.NoError(t, err)
	reader, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	q := queries.New(a.pool)
	q.ContinueInto(reader)

	// The archive allows two concurrent reads. Occupy both, so that only a query that does not need the archive can
	// succeed.
	require.NoError(t, reader.Read(t.Context(), func(*archive.Snapshot) error {
		return reader.Read(t.Context(), func(*archive.Snapshot) error {
			_, err := q.Lineage(t.Context(), recent, queries.LineageFilter{})
			failFast, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_, waited := q.Message(failFast, old)
			require.Error(t, waited)
			require.Error(t, failFast.Err(), "a third reader waits")
			return err
		})
	}))

	eve := queries.FindFilter{Text: "DE03", From: 1}
	found, err := q.Find(t.Context(), eve, nil)
	require.NoError(t, err)
	require.Len(t, found.Messages, 2)
	a.SQL(fmt.Sprintf(`select leat_core.append('message.erased', null, 'test', '{%d}', '{"archived": true}')`, old))
	_, err = q.Message(t.Context(), old)
	require.ErrorIs(t, err, &domain.Error{Code: domain.Busy})
	found, err = q.Find(t.Context(), eve, nil)
	require.NoError(t, err)
	require.Empty(t, found.Messages)
	require.Contains(t, a.Exits(exitRefused, "", "republish", "start", "shop", "orders", "--key", "eve@example.org", "--archive", dir).Out, "1 left out")

	a.Leat("archive", "--to", dir)
	m, err := q.Message(t.Context(), old)
	require.NoError(t, err)
	require.Empty(t, m.Payload)
	proof := a.Exits(0, "", "trace", a.eve, "--proof", "--checkpoint", a.older, "--archive", dir).Out
	require.NotContains(t, proof, "DE03")
	require.Contains(t, a.verify(0, proof, "--proof", "-"), "is valid")
}

// A broker whose archive is gone must not respond as if nothing were missing, and must not show another log's messages
// as its own.
func TestBrokerWithTheWrongArchive_Long(t *testing.T) {
	t.Parallel()
	a, other := newAudited(t, ""), newAudited(t, "")
	own, foreign := filepath.Join(a.dir, "archive"), filepath.Join(other.dir, "archive")
	a.closePartition()
	a.Leat("archive", "--to", own)
	other.closePartition()
	other.Leat("archive", "--to", foreign)
	other.Leat("channel", "declare", "imported")
	other.Leat("republish", "start", "shop", "imported", "--archive", own)
	imported := other.Take("imported")
	require.Empty(t, imported.CausedBy)
	require.Contains(t, other.Leat("trace", imported.MessageID.String()),
		fmt.Sprintf("the flow began in another log: message %d was caused by %s of the log %s", imported.MessageID, a.ada, a.SQL(`select leat.log_id()`)))
	old, err := domain.ParseMessageID(a.eve)
	require.NoError(t, err)
	continued := func(dir string) *queries.Queries {
		reader, err := archive.NewReader(t.Context(), dir)
		require.NoError(t, err)
		q := queries.New(a.pool)
		q.ContinueInto(reader)
		return q
	}

	// Retention drops the events of a flow while the query is reading them.
	want, err := continued(own).Flow(t.Context(), old, queries.FlowFilter{})
	require.NoError(t, err)
	drop := sync.OnceFunc(a.dropClosed)
	got, err := continued(own).Flow(t.Context(), old, queries.FlowFilter{Allow: func(string) error { drop(); return nil }})
	require.NoError(t, err)
	assert.Len(t, got.Messages, len(want.Messages))
	assert.False(t, got.Truncated)

	_, err = continued(foreign).Message(t.Context(), old)
	assert.ErrorContains(t, err, "another log")

	eve := queries.FindFilter{Text: "DE03"}
	_, err = continued(t.TempDir()).Find(t.Context(), eve, nil)
	require.NoError(t, err, "a new archive has lost nothing")
	a.SQL(`insert into leat.archiver (location, every, archived_to) select 'somewhere', '1h', first_position from leat.log_begin`)
	_, err = continued(t.TempDir()).Find(t.Context(), eve, nil)
	assert.ErrorContains(t, err, "but it had reached")
	found, err := continued(own).Find(t.Context(), eve, nil)
	require.NoError(t, err)
	require.Len(t, found.Messages, 2)
}

// A search names its channels by numbers, which must not change when the archive gets another channel.
func TestSearchInAGrowingArchive_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.Leat("archive", "--to", dir)
	reader, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	before, err := queries.OfArchive(reader).ChannelNames(t.Context())
	require.NoError(t, err)
	a.Leat("channel", "declare", "accounts")
	a.Leat("archive", "--to", dir)
	after, err := queries.OfArchive(reader).ChannelNames(t.Context())
	require.NoError(t, err)
	assert.Subset(t, after, before)
	require.Len(t, after, len(before)+1)

	// The search skips archive files that do not contain the searched channel.
	a.Publishf("accounts", `{"payload":"DE03"}`)
	files := clitest.Value[archive.Manifest](a.Process, "archive", "--to", dir).Files
	last := filepath.Join(dir, files[len(files)-1].Name)
	require.NoError(t, errors.Join(os.Remove(last), os.Remove(last+".index")))
	require.Len(t, clitest.Value[api.Found](a.Process, "find", "orders", "--text", "DE03", "--archive", dir).Messages, 1)
	require.Contains(t, a.Exits(exitFailed, "", "find", "--text", "DE03", "--archive", dir).Errs, last)
}

// The proof of a flow still verifies after an erasure in the archive. A message's causes
// are hashed together with its dedupId, so when an erasure rewrites them, the log's record must also match the archive.
func TestFlowProofOfAnErasedArchive_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	effect := strings.TrimSpace(a.Leat("publish", "orders", "1", "--key", "k", "--caused-by", a.eve, "--dedup-id", "eve", "--field", "messageId"))
	a.Leat("archive", "--to", dir)
	a.Leat("erase", "--id", effect, "--archive", dir, "--yes")
	a.Leat("archive", "--to", dir)
	require.Contains(t, a.Leat("trace", a.eve, "--flow", "--archive", dir), "caused by "+a.eve)
	proof := a.Exits(0, "", "trace", effect, "--flow", "--proof", "--checkpoint", a.older, "--archive", dir)
	require.NotContains(t, proof.Errs, "lacks a part of the flow")
	require.Regexp(t, effect+` +orders .* caused by `+a.eve+` \(as an erasure has left it`, a.verify(0, proof.Out, "--proof", "-"))
}

func TestRepublishFromAnArchiveKeepsDueTimes_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.Leat("channel", "declare", "reminders")
	a.Leat("channel", "declare", "restored")
	a.Leat("channel", "declare", "undelayed", "--kind", "stream")
	ids := clitest.Decode[api.PublishResult](t, a.Publishf("reminders", `{"payload":1,"routingKey":"a","ttl":"1h"},
		{"payload":1,"routingKey":"b","delay":"5h","ttl":"7h"},{"payload":1,"routingKey":"c","delay":"5h"},{"payload":1,"routingKey":"d"}`)).Messages
	a.Leat("alter", "reminders", ids[2].MessageID.String(), "--delay", "0s")
	a.Leat("alter", "reminders", ids[3].MessageID.String(), "--delay", "2h")
	a.closePartition()
	dir := filepath.Join(a.dir, "archive")
	a.Leat("archive", "--to", dir)

	a.Leat("republish", "start", "reminders", "restored", "--archive", dir)
	require.Equal(t, "a, b 5 7, c, d 2", a.SQL(`
		select string_agg(concat_ws(' ', routing_key, round(extract(epoch from due_at - now()) / 3600), round(extract(epoch from expires_at - now()) / 3600)),
			', ' order by routing_key)
		from leat.queue_messages where channel = 'restored'`))
	require.Contains(t, a.Leat("republish", "start", "reminders", "undelayed", "--archive", dir), "4 messages")
}

// checkRepublish checks that a republish from an archive gives a channel the same messages as one from the log.
func checkRepublish(t *testing.T, a *audited, dir string) {
	t.Helper()
	for i, selection := range [][]string{
		{"shop"}, {"mails"}, {"graves", "--rate", "1000"}, {"keyed"}, {"news", "--from-offset", "1", "--to-offset", "1"}, {"shop", "--key", "*.two"}, {"orders", "--from", a.correction},
	} {
		var results, messages [2]any
		for side, more := range [][]string{nil, {"--archive", dir}} {
			target := fmt.Sprintf("again-%d-%d", i, side)
			a.Leat("channel", "declare", target)
			got := command(t.Context(), "", a.Args(slices.Concat([]string{"republish", "start", selection[0], target, "-o", "json"}, selection[1:], more)...)...)
			r := clitest.Decode[api.Republish](t, []byte(got.Out))
			require.Positive(t, r.Messages, "%v: %s", selection, got.Errs)
			results[side] = []int64{int64(got.Code), r.Messages, r.Bytes, r.Copies, r.Gone}
			var list []api.StoredMessage
			for _, m := range clitest.Value[api.MessagePage](a.Process, "peek", target).Messages {
				list = append(list, api.StoredMessage{RoutingKey: m.RoutingKey, Content: m.Content, Priority: m.Priority, State: m.State, ExpiresAt: m.ExpiresAt})
			}
			messages[side] = list
		}
		require.Equal(t, results[0], results[1], selection)
		require.Equal(t, messages[0], messages[1], selection)
	}
	first := clitest.Value[api.MessagePage](a.Process, "peek", "again-0-1").Messages[0].MessageID.String()
	require.Equal(t, a.ada+"\n", a.Leat("message", first, "--field", "causedBy"))
	require.Contains(t, a.Leat("republish", "start", "orders", "again-0-0", "--archive", dir, "--dry-run"), "7 messages")
	require.Contains(t, a.Exits(exitNoResult, "", "republish", "start", "nothing", "again-0-0", "--archive", dir).Errs, "no channel")
}
