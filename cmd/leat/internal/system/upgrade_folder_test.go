package system

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// usedFolder is a data folder in which a release since 1.4.0 has stored the kinds of data that fill leaves out, and has then crashed.
type usedFolder struct {
	serve     []string // the flags of its broker
	archive   string   // continuous, and begun after retention had run
	nightly   string   // empty for releases before 1.15.0
	kafka     *kafkaTopic
	responses map[string][]byte // the release's, by URL path
	tables    []string          // those with rows

	digest, key, checkpoint, proof string // what an auditor holds
	tokenFile                      string
}

const usedConfiguration = `{
	"vhosts":{"shop":{"policies":{"bounded":{"pattern":"^mail","applyTo":"queues","definition":{"max-length":7}}}}},
	"channels":{
		"accounts":{"kind":"stream","policy":{"versioned":true}},
		"limited":{"policy":{"limit":{"messages":100},"maxDeliveries":7}}},
	"schedules":{"yearly":{"cron":"0 0 1 1 *","channel":"limited","payload":"report"}}}`

func useFolder(t *testing.T, program string) usedFolder {
	t.Helper()
	data := clitest.DataFolder(t)
	f := usedFolder{archive: filepath.Join(t.TempDir(), "archive"), kafka: newKafkaTopic(t, 1), responses: map[string][]byte{}}
	f.serve = []string{"--data", data, "--archive", f.archive, "--archive-interval", "3s", "--seal", "500ms"}
	f.nightly = storeCompactedPast(t, program, data)

	old := serveRelease(t, program, f.serve...)
	cause := clitest.Decode[api.PublishResult](t, old.Publishf("limited", `{"payload":"cause"}`)).Messages[0].MessageID
	old.Publishf("limited", `{"payload":"Eve","routingKey":"eve","causedBy":[%d]}`, cause)
	old.Sendf("PUT /ds/chat", `[]`)
	require.Equal(t, http.StatusOK, appendAsProducer(old.Process))
	old.cli("mirror", "declare", "copy", "--stream", "chat", "--to", f.kafka.url())
	awaitMirror(old.Process, 1)

	f.key = fileWith(t, offline(t, exitOK, "signing-key", "show", filepath.Join(data, "signing.key")))
	old.cli("log", "seal")
	f.checkpoint = fileWith(t, old.cli("log", "checkpoint"))
	f.proof = fileWith(t, old.cli("trace", cause.String(), "--proof"))
	f.digest = clitest.Decode[chainResult](t, []byte(old.cli("verify", "--chain", "-o", "json"))).Digest

	if f.nightly != "" {
		old.cli("archive", "--to", f.nightly)
	}

	ann := old.Sendf("POST /v1/users", `{"name":"ann","role":"admin","password":"secret-of-ann","token":true}`)
	f.tokenFile = fileWith(t, clitest.Decode[api.User](t, ann).Token)
	admin := as(old.Process, "ann")
	admin.Sendf("POST /v1/users", `{"name":"bob","password":"secret-of-bob","permissions":[{"channels":"limited","rights":["publish"]}]}`)
	admin.Sendf("POST /v1/session", `{}`)
	for _, path := range []string{
		"/v1/config", "/v1/streams/accounts/keys/ann", "/v1/streams/accounts/messages?from=earliest", "/v1/queues/shop.mail/messages",
	} {
		f.responses[path] = admin.Get(path)
	}
	awaitArchive(admin)
	old.Stop(syscall.SIGTERM)

	old = serveRelease(t, program, "--data", data) // this broker does not archive, so the erasure stays pending
	admin = as(old.Process, "ann")
	admin.Sendf("POST /v1/erase", `{"routingKey":"eve"}`)
	f.tables = tablesWithRows(admin)
	clitest.KillEverything(t, old.Process, data)
	return f
}

// storeCompactedPast stores a configuration, a queue of AMQP, versions and an erasure. Retention then compacts their partition of the log.
// If the release knows nightly archives, it returns one that has those events.
func storeCompactedPast(t *testing.T, program, data string) (nightly string) {
	t.Helper()
	old := serveRelease(t, program, "--data", data, "--projections=false", "--amqp", "127.0.0.1:0")
	old.Sendf("POST /v1/config/apply", usedConfiguration)
	old.declareOverAMQP("shop", "mail", rabbit.Table{"x-max-priority": int32(200)})
	old.Publishf("accounts", `{"payload":100,"routingKey":"ann"},{"payload":"Ada","routingKey":"ada"},{"payload":-70,"routingKey":"ann"}`)
	old.Sendf("POST /v1/erase", `{"routingKey":"ada"}`)
	old.Publishf("shop.mail", `{"payload":"acked"},{"payload":"kept"}`)
	old.Sendf("POST /v1/queues/shop.mail/ack", `{"receipts":[%q]}`, old.LeaseOne("shop.mail").Receipt)
	old.SQL(`select setval('leat.position_seq', min(high)) from leat.partitions`)
	old.Publishf("shop.mail", `{"payload":"recent"}`)
	old.cli("log", "seal")
	if old.SQL(`select to_regclass('leat.nightly_archives')`) != "" {
		nightly = t.TempDir()
		old.cli("archive", "--to", nightly)
		old.cli("archive", "--to", nightly) // the second run makes it a nightly one
	}
	old.Stop(syscall.SIGTERM)

	old = serveRelease(t, program, "--data", data, "--projections=false", "--log-retention", "1ms")
	require.Eventually(t, func() bool { return old.SQL(`select 1 from leat.log_begin where first_position > 1`) != "" },
		2*timeout, 100*time.Millisecond, "retention compacts the first partition")
	old.Stop(syscall.SIGTERM)
	return nightly
}

// check restores the release's archive, and then upgrades the folder and continues to work with it.
func (f usedFolder) check(t *testing.T) {
	t.Helper()
	auditor := []string{"--key", f.key, "--checkpoint", f.checkpoint}
	offline(t, exitOK, append([]string{"verify", "--archive", f.archive}, auditor...)...)
	offline(t, exitOK, "verify", "--proof", f.proof, "--key", f.key)
	restored, notes := restoreArchive(t, f.archive, "--new-token-file", filepath.Join(t.TempDir(), "token"))
	require.Contains(t, notes, "A new token of the administrator ann")
	verifyRestored(t, restored, "--expect", f.digest)
	require.Equal(t, "yearly shop 7", clitest.InDatabase(t, restored, `select concat_ws(' ', (select name from leat.schedules),
		(select name from leat.vhosts), (select max_deliveries from leat.channels where name = 'limited'))`))

	broker := serveProcess(t, f.serve...)
	admin := as(broker, "ann")
	leat := func(args ...string) { broker.Leat(append(args, "--token-file", f.tokenFile)...) }
	for path, before := range f.responses {
		assertWithin(t, path, clitest.Decode[any](t, before), clitest.Decode[any](t, admin.Get(path)), "epoch", "position")
	}
	require.Equal(t, "f", admin.SQL(`select pg_has_role('leat_application', 'leat', 'member')`))
	leat("verify")
	leat("rebuild")
	leat("publish", "accounts", "5", "--key", "ann", "--expected-version", "2")
	require.JSONEq(t, `"kept"`, string(admin.LeaseOne("shop.mail").Payload))

	for channel, want := range map[string]int{"limited": http.StatusCreated, "accounts": http.StatusForbidden} {
		status, response := as(broker, "bob").Try("POST /v1/channels/"+channel+"/messages", `{"messages":[{"payload":"of Bob"}]}`)
		require.Equal(t, want, status, "%s", response)
	}
	require.Equal(t, http.StatusNoContent, appendAsProducer(admin), "it is a duplicate")
	admin.Publishf("chat", `{"payload":"bye"}`)
	awaitMirror(admin, 2)
	require.Len(t, f.kafka.records(), 2)

	awaitArchive(admin)
	archived := offline(t, exitOK, "log", "--archive", f.archive, "-o", "json")
	require.Contains(t, archived, "of Bob")
	require.NotRegexp(t, `"Ada"|"Eve"`, archived)
	if f.nightly != "" {
		require.Contains(t, offline(t, exitOK, "log", "--archive", f.nightly, "-o", "json"), `"Eve"`)
		broker.Exits(exitOK, "", "archive", "--to", f.nightly, "--token-file", f.tokenFile)
		require.Empty(t, admin.SQL(`select 1 from leat.nightly_erasures`))
		require.NotContains(t, offline(t, exitOK, "log", "--archive", f.nightly, "-o", "json"), `"Eve"`)
	}
	leat("verify", "--chain", "--expect", f.digest)
	leat(append([]string{"verify", "--chain"}, auditor...)...)
	broker.Stop(syscall.SIGTERM)
	offline(t, exitOK, append([]string{"verify", "--archive", f.archive}, auditor...)...)
}

// as returns a handle whose HTTP requests have the password of a user.
func as(broker *process, user string) *process {
	return &process{T: broker.T, URL: strings.Replace(broker.URL, "://", fmt.Sprintf("://%[1]s:secret-of-%[1]s@", user), 1)}
}

// appendAsProducer sends the first request of a Durable Streams producer, and returns the status.
func appendAsProducer(broker *process) int {
	t := broker.T
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, broker.URL+"/ds/chat", strings.NewReader(`"hello"`))
	require.NoError(t, err)
	request.Header = http.Header{"Content-Type": {"application/json"}, "Producer-Id": {"p"}, "Producer-Epoch": {"0"}, "Producer-Seq": {"0"}}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	return response.StatusCode
}

func awaitMirror(broker *process, next int) {
	t := broker.T
	t.Helper()
	require.Eventually(t, func() bool { return clitest.Decode[struct{ Next int }](t, broker.Get("/v1/mirrors/copy")).Next == next },
		timeout, 200*time.Millisecond, "the mirror catches up")
}

// awaitArchive waits until the continuous archive has the last publish or login, and all erasures. The events of sealing alone start no run.
func awaitArchive(broker *process) {
	t := broker.T
	t.Helper()
	const archivedSQL = `select 1 from leat.archiver
		where not unfinished and not exists (select from leat.archive_erasures)
		  and archived_to >= (select max(position) from leat.events where kind in ('message.published', 'user.logged_in'))`
	url := clitest.Decode[api.Status](t, broker.Get("/v1/status")).DatabaseURL
	require.Eventually(t, func() bool { return clitest.InDatabase(t, url, archivedSQL) != "" }, timeout, 200*time.Millisecond, "the archive catches up")
}

// durableTablesSQL selects the tables that an upgrade has to keep.
const durableTablesSQL = `
select string_agg(relname, ' ' order by relname) from pg_class
where relnamespace = 'leat'::regnamespace and relkind in ('r', 'p') and not relispartition and coalesce(obj_description(oid, 'pg_class'), '') !~ '^ephemeral:'`

func tablesWithRows(broker *process) []string {
	broker.T.Helper()
	return strings.Fields(broker.SQL(durableTablesSQL + ` and query_to_xml(format('select from %s limit 1', oid::regclass), false, true, '')::text <> ''`))
}

// tablesLeftEmpty has the reason for each table in which TestUpgradeDatabase lets the last release store nothing.
var tablesLeftEmpty = map[string]string{
	"archive_restore": "no broker starts on an unfinished restore",
	"channel_hours":   "it needs events that are hours old",
	"epochs":          "TestUpgradeKeepsMirrorsOfARestoredDatabase upgrades a restored database",
	"format1_log":     "only an upgrade from 0.1.0 fills it",
	"unplaced":        "it has rows only during a rebuild",
	"wide_runs":       "only an upgrade from an early release fills it",
}

// requireEveryKind requires that a release has stored rows in each of its tables. So the test grows with each release's new kinds of data.
func requireEveryKind(t *testing.T, tables, withRows []string) {
	t.Helper()
	empty := slices.DeleteFunc(tables, func(table string) bool { return slices.Contains(withRows, table) || tablesLeftEmpty[table] != "" })
	require.Empty(t, empty, "let the release store something in these tables in useFolder, and check it after the upgrade")
}
