package system

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// releasedBroker is a running broker of an earlier release.
type releasedBroker struct {
	*clitest.Process
	program string
}

func outputOf(t *testing.T, program string, args ...string) string {
	t.Helper()
	var errs strings.Builder
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	require.NoError(t, err, "%s %v: %s%s", program, args, out, &errs)
	return string(out)
}

func serveRelease(t *testing.T, program string, args ...string) releasedBroker {
	t.Helper()
	p := clitest.Start(t, program, os.Environ(), append([]string{"serve", "--listen", "127.0.0.1:0"}, args...)...)
	p.URL = p.AwaitLine("leat is serving")["url"].(string)
	return releasedBroker{p, program}
}

// cli runs a command with the release's own program.
func (r releasedBroker) cli(args ...string) string {
	r.T.Helper()
	return outputOf(r.T, r.program, append(args, "--url", r.URL)...)
}

// releaseData is the data that an earlier release stored, and its responses about that data.
type releaseData struct {
	inFlight  api.Delivery
	duplicate []byte            // response to dedupMessage
	responses map[string][]byte // the old release's HTTP responses, by URL path
	digest    string            // digest of the seal chain, as an auditor recorded it
	archive   string
}

const (
	dedupMessage = `{"payload":"copied","routingKey":"job.mail","headers":{"a":1},"dedupId":"once"}`
	outboxSQL    = `create table public.outbox ("offset" bigserial, uuid text, payload json, metadata json, transaction_id xid8);`
	outboxRowSQL = `insert into outbox (uuid, payload, metadata, transaction_id) values ('u', '%d', '{}', pg_current_xact_id());`
)

// fill stores something of every kind, through the API that all releases have.
func (r releasedBroker) fill() releaseData {
	t := r.T
	t.Helper()
	d := releaseData{archive: t.TempDir(), responses: map[string][]byte{}}
	r.Sendf("PUT /v1/channels/jobs", `{}`)
	r.Publishf("jobs", `{"payload":"deleted with its queue"}`)
	r.cli("channel", "delete", "jobs", "--force")
	for _, queue := range []string{"jobs", "parked", "relayed"} {
		r.Sendf("PUT /v1/channels/"+queue, `{}`)
		if queue != "relayed" {
			r.SQL(`select nextval('leat.channels_id_seq')`) // skip an id, as a rolled-back declaration does
		}
	}
	r.Sendf("PUT /v1/channels/orders", `{"mode":"fifo"}`)
	r.Sendf("PUT /v1/channels/prices", `{"kind":"stream"}`)
	r.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"topic"}`)
	for _, target := range []string{"jobs", "prices"} {
		r.Sendf("PUT /v1/links", `{"source":"shop","target":%q,"match":{"type":"topic","pattern":"job.#"}}`, target)
	}

	paths := []string{"/v1/links", "/v1/circuits", "/v1/streams/prices/messages?from=earliest", "/v1/streams/prices/points"}
	for _, end := range []string{"acked", "discard", "retry", "redriven", "recovered", "dead", "in flight"} {
		r.Publishf("jobs", `{"payload":%q,"ttl":"2h"}`, end)
		d.inFlight = r.LeaseOne("jobs")
		r.settleAs(end, d.inFlight)
		paths = append(paths, "/v1/messages/"+d.inFlight.MessageID.String())
	}
	paths = append(paths, paths[len(paths)-2]+"/history")
	r.SQL(`set search_path = leat_core, leat; select checkpoint(0)`)
	r.cli("archive", "--to", d.archive)

	r.Publishf("jobs", `{"payload":"later","delay":"1h","priority":3},{"payloadBase64":"AP8=","contentType":"image/png","delay":"1h"}`)
	r.Publishf("orders", `{"payload":1,"routingKey":"k"},{"payload":2,"routingKey":"k"}`)
	r.Sendf("POST /v1/queues/orders/nack", `{"receipts":[%q],"action":"deadLetter","reason":"no stock"}`, r.LeaseOne("orders").Receipt)
	r.Publishf("orders", `{"payload":3,"routingKey":"other"}`)
	r.Publishf("prices", `{"payload":"a"},{"payload":"b"}`)
	d.duplicate = r.Publishf("shop", dedupMessage)
	point := clitest.Decode[api.Point](t, r.Sendf("PUT /v1/streams/prices/points/board", `{"from":"earliest"}`))
	r.Sendf("POST /v1/streams/prices/points/board/commit", `{"epoch":%d,"offset":1}`, point.Epoch)
	r.Sendf("PUT /v1/streams/prices/points/team", `{"from":"latest","partitions":4}`)
	const republish = `{"source":"prices","target":"parked"}`
	if status, _ := r.Try("POST /v1/replays", republish); status == http.StatusNotFound {
		r.Sendf("POST /v1/republishes", republish)
	}
	r.SQL(outboxSQL + fmt.Sprintf(outboxRowSQL, 1))
	r.cli("relay", "declare", "out", "--table", "outbox", "--to", "relayed", "--every", "100ms")
	r.LeaseOne("relayed")
	r.Sendf("POST /v1/projections/failures/stop", `{}`)

	r.cli("archive", "--to", d.archive, "--format", "parquet")
	d.digest = clitest.Decode[chainResult](t, []byte(r.cli("verify", "--chain", "-o", "json"))).Digest
	for _, queue := range []string{"jobs", "orders", "parked"} {
		paths = append(paths, "/v1/channels/"+queue, "/v1/queues/"+queue+"/messages", "/v1/queues/"+queue+"/dead-letters")
	}
	for _, path := range paths {
		d.responses[path] = r.Get(path)
	}
	return d
}

func (r releasedBroker) settleAs(end string, d api.Delivery) {
	r.T.Helper()
	const queue = "POST /v1/queues/jobs/"
	switch end {
	case "acked":
		r.Sendf(queue+"ack", `{"receipts":[%q]}`, d.Receipt)
	case "discard":
		r.Sendf(queue+"nack", `{"receipts":[%q],"action":"discard"}`, d.Receipt)
	case "retry":
		r.Sendf(queue+"nack", `{"receipts":[%q],"delay":"1h"}`, d.Receipt)
	case "in flight":
		r.Sendf(queue+"extend", `{"receipts":[%q],"lease":"90m"}`, d.Receipt)
	case "dead":
		r.Sendf(queue+"nack", `{"receipts":[%q],"action":"deadLetter","reason":"broken","errorClass":"Bug"}`, d.Receipt)
	case "redriven":
		r.settleAs("dead", d)
		r.Sendf(queue+"dead-letters/recover", `{"all":true,"to":"parked"}`)
	case "recovered":
		r.settleAs("dead", d)
		r.Sendf(queue+"dead-letters/recover", `{"all":true}`)
		r.LeaseOne("jobs")
	}
}

// assertWithin asserts that a JSON value has all fields of an earlier one, except the ignored ones.
func assertWithin(t *testing.T, path string, before, after any, ignored ...string) {
	t.Helper()
	switch before := before.(type) {
	case map[string]any:
		object, _ := after.(map[string]any)
		for _, name := range ignored {
			delete(before, name)
		}
		for name, field := range before {
			assertWithin(t, path+"."+name, field, object[name], ignored...)
		}
	case []any:
		if list, _ := after.([]any); assert.Len(t, list, len(before), path) {
			for i := range before {
				assertWithin(t, fmt.Sprintf("%s[%d]", path, i), before[i], list[i], ignored...)
			}
		}
	default:
		assert.Equal(t, before, after, path)
	}
}

// checkState asserts that a broker has the data, and can continue to work with it.
func (d releaseData) checkState(p *process, ignored ...string) {
	t := p.T
	t.Helper()
	ignored = append(ignored, "oldestReadySeconds", "oldestInFlightSeconds", "oldestReadyAge", "lagSeconds", "age")
	for path, before := range d.responses {
		assertWithin(t, path, clitest.Decode[any](t, before), clitest.Decode[any](t, p.Get(path)), ignored...)
	}
	p.Leat("verify")
	p.Leat("verify", "--chain", "--expect", d.digest)
	assertWithin(t, "duplicate", clitest.Decode[any](t, d.duplicate), clitest.Decode[any](t, p.Publishf("shop", dedupMessage)), "duplicate")
	p.Leat("ack", "jobs", d.inFlight.Receipt)
	require.JSONEq(t, `"copied"`, string(p.LeaseOne("jobs").Payload))
	require.JSONEq(t, `3`, string(p.LeaseOne("orders").Payload))
	require.Contains(t, string(p.Publishf("prices", `{"payload":"c"}`)), `"offset":3`)
	p.Publishf("shop", `{"payload":"routed","routingKey":"job.new"}`)
	require.JSONEq(t, `"routed"`, string(p.LeaseOne("jobs").Payload))
	p.Leat("channel", "declare", "new")
	p.Leat("link", "declare", "shop", "new", "--pattern", "#")
}

// check asserts that a broker on the earlier release's own database has that release's data, and can keep working with
// it. Unlike checkState, it also covers the relay and the archive.
func (d releaseData) check(p *process) {
	t := p.T
	t.Helper()
	d.checkState(p)
	require.Contains(t, string(p.Get("/v1/republishes")), `"parked"`)
	p.SQL(fmt.Sprintf(outboxRowSQL, 2))
	require.JSONEq(t, `2`, string(p.LeaseOne("relayed").Payload), "the relay continues where it was")
	require.Eventually(t, func() bool {
		return p.SQL(`select (select sum(waiting + dead) from leat.queue_depths) = (select count(*) from leat.queue_messages)`) == "t"
	}, timeout, 100*time.Millisecond, "the statistics catch up")

	for _, kind := range []string{"message.redriven", "republish.started"} {
		require.Contains(t, p.Leat("log", "--archive", d.archive, "--kind", kind, "-o", "json"), `"position"`)
	}
	p.Sendf("POST /v1/erase", `{"messageIds":[%d]}`, d.inFlight.MessageID)
	p.Leat("archive", "--to", d.archive)
	archived := p.Leat("log", "--archive", d.archive, "-o", "json")
	require.Contains(t, archived, `"routed"`)
	require.NotContains(t, archived, `"in flight"`)
	p.Leat("verify", "--chain", "--expect", d.digest)
	p.Leat("rebuild")
	p.Leat("verify")

	p.SQL(`set session_replication_role = replica; update leat.events set payload = '"forged"' where payload in ('"acked"', '"later"')`)
	chain := p.Exits(exitDifferent, "", "verify", "--chain", "-o", "json")
	require.Len(t, clitest.Decode[chainResult](t, []byte(chain.Out)).Faults, 2, "old seals still notice a change, with and without an erasure")
}
