package system

import (
	"net/http"
	"syscall"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// The tests in this file upgrade the data of features that the earliest releases lack.

func TestUpgradeKeepsErasures(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		url, dir := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir()
		old := serveRelease(t, program, "--database-url", url)
		old.Sendf("PUT /v1/channels/people", `{"kind":"stream"}`)
		old.Publishf("people", `{"payload":"Ada","routingKey":"a"},{"payload":"Bob","routingKey":"b"},{"payload":"Cy","routingKey":"c"}`)
		old.cli("archive", "--to", dir)
		if status, _ := old.Try("POST /v1/erase", `{"routingKey":"a"}`); status == http.StatusNotFound {
			return // releases with schema format 1 do not support erasure
		}
		old.cli("archive", "--to", dir)
		digest := clitest.Decode[chainResult](t, []byte(old.cli("verify", "--chain", "-o", "json"))).Digest
		const read = "/v1/streams/people/messages?from=earliest"
		before := old.Get(read)
		require.NotContains(t, string(before), `"Ada"`)
		old.Stop(syscall.SIGTERM)

		restored, _ := restoreArchive(t, dir)
		verifyRestored(t, restored, "--expect", digest)
		broker := serveProcess(t, "--database-url", url)
		assertWithin(t, read, clitest.Decode[any](t, before), clitest.Decode[any](t, broker.Get(read)))
		broker.Leat("verify", "--chain", "--expect", digest)
		broker.Leat("erase", "--key", "b", "--yes")
		broker.Leat("archive", "--to", dir)
		broker.Leat("verify", "--chain", "--expect", digest)
		archived := broker.Leat("log", "--archive", dir, "-o", "json")
		require.NotRegexp(t, `"Ada"|"Bob"`, archived)
		require.Contains(t, archived, `"Cy"`)
	})
}

const vhostConfiguration = `{"vhosts":{"shop":{"policies":{"bounded":{"pattern":"^mail","applyTo":"queues","definition":{"max-length":7}}}}}}`

func TestUpgradeKeepsVersionsHostsAndCompactedEvents(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		url, dir := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir()
		old := serveRelease(t, program, "--database-url", url, "--projections=false")
		if old.SQL(`select to_regclass('leat.stream_keys')`) == "" {
			return // releases with schema format 1 or 2 lack the features under test
		}
		old.Stop(syscall.SIGTERM)
		old = serveRelease(t, program, "--database-url", url, "--projections=false", "--amqp", "127.0.0.1:0")
		old.Sendf("POST /v1/config/apply", vhostConfiguration)
		old.declareOverAMQP("shop", "mail", rabbit.Table{"x-max-priority": int32(200)})
		old.Sendf("PUT /v1/channels/accounts", `{"kind":"stream","policy":{"versioned":true}}`)
		old.Publishf("accounts", `{"payload":100,"routingKey":"ann"},{"payload":-70,"routingKey":"ann"}`)
		old.Publishf("shop.mail", `{"payload":"acked"},{"payload":"kept"}`)
		old.Sendf("POST /v1/queues/shop.mail/ack", `{"receipts":[%q]}`, old.LeaseOne("shop.mail").Receipt)
		old.SQL(`select setval('leat.position_seq', min(high)) from leat.partitions`)
		old.Publishf("shop.mail", `{"payload":"recent"}`)
		old.cli("log", "seal")
		old.Stop(syscall.SIGTERM)

		old = serveRelease(t, program, "--database-url", url, "--log-retention", "1ms", "--projections=false")
		require.Eventually(t, func() bool {
			return old.SQL(`select first_position from leat.log_begin where first_position > 1`) != ""
		},
			2*timeout, 100*time.Millisecond, "retention compacts the first partition")
		old.cli("archive", "--to", dir)
		digest := clitest.Decode[chainResult](t, []byte(old.cli("verify", "--chain", "-o", "json"))).Digest
		responses := map[string][]byte{}
		for _, path := range []string{"/v1/config", "/v1/streams/accounts/keys/ann", "/v1/queues/shop.mail/messages"} {
			responses[path] = old.Get(path)
		}
		old.Stop(syscall.SIGKILL)

		restored, _ := restoreArchive(t, dir)
		for _, database := range []string{url, restored} {
			broker := serveProcess(t, "--database-url", database)
			for path, before := range responses {
				assertWithin(t, path, clitest.Decode[any](t, before), clitest.Decode[any](t, broker.Get(path)), "epoch", "position")
			}
			broker.Leat("verify", "--chain", "--expect", digest)
			broker.Leat("rebuild")
			broker.Leat("verify")
			broker.Leat("publish", "accounts", "5", "--key", "ann", "--expected-version", "2")
			require.JSONEq(t, `"kept"`, string(broker.LeaseOne("shop.mail").Payload))
		}
	})
}

func (r releasedBroker) declareOverAMQP(vhost, queue string, arguments rabbit.Table) {
	r.T.Helper()
	conn, err := rabbit.Dial("amqp://guest:guest@" + r.AwaitLine("clients of RabbitMQ are welcome")["address"].(string) + "/" + vhost)
	require.NoError(r.T, err)
	defer func() { _ = conn.Close() }()
	channel, err := conn.Channel()
	require.NoError(r.T, err)
	_, err = channel.QueueDeclare(queue, true, false, false, false, arguments)
	require.NoError(r.T, err)
}

// A cron job may keep archiving with the last release's program. Release 1.3.0 adds files with the oldest kind of index.
func TestArchiveOfOldAndNewPrograms(t *testing.T) {
	t.Parallel()
	forReleases(t, []string{"1.3.0", lastVersion(t)}, func(t *testing.T, program string) {
		dir := t.TempDir()
		broker := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t)))
		broker.Sendf("PUT /v1/channels/people", `{"kind":"stream"}`)
		broker.Publishf("people", `{"payload":"Ada","routingKey":"key-of-ada"}`)
		broker.Leat("archive", "--to", dir)
		broker.Publishf("people", `{"payload":"Bob","routingKey":"key-of-bob"},{"payload":"Cy","routingKey":"key-of-cy"}`)
		broker.Sendf("PUT /v1/channels/places", `{"kind":"stream"}`)
		releasedBroker{broker, program}.cli("archive", "--to", dir)

		// The indexes of releases before 1.14.0 list no kinds.
		ofKind := func(kind string) string { return broker.Leat("log", "--archive", dir, "--kind", kind, "-o", "json") }
		declarations := ofKind("channel.declared")
		require.Regexp(t, `(?s)"channel":"people".*"channel":"places"`, declarations)
		broker.Leat("archive", "--to", dir, "--index")
		require.Equal(t, declarations, ofKind("channel.declared"))
		broker.Publishf("places", `{"payload":"Rome"}`)
		releasedBroker{broker, program}.cli("archive", "--to", dir)
		require.Contains(t, ofKind("message.published"), "Rome")

		for _, key := range []string{"key-of-ada", "key-of-bob"} {
			broker.Leat("erase", "--key", key, "--archive", dir, "--yes")
		}
		archived := broker.Leat("log", "--archive", dir, "-o", "json")
		require.NotRegexp(t, `"Ada"|"Bob"|key-of-ada|key-of-bob`, archived)
		require.Contains(t, archived, "key-of-cy")
		require.Equal(t, declarations, ofKind("channel.declared"))
		require.Regexp(t, `(?s)message\.erased.*message\.erased`, ofKind("message.erased"))
		offline(t, exitOK, "verify", "--archive", dir)
		restored, _ := restoreArchive(t, dir)
		verifyRestored(t, restored)
	})
}
