package system

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// marker is part of every value that must be erased. Test data abbreviates it as @, followed by the field name.
const marker = "zq7marker"

func marked(text string) string { return strings.ReplaceAll(text, "@", marker+"-") }

// requireClean fails if text contains data that should have been erased: the marker string (plain, hex or base64), or
// the SHA-256 digest of a test value that includes it.
func requireClean(t *testing.T, what, text string) {
	t.Helper()
	spellings := []string{marker, hex.EncodeToString([]byte(marker))}
	for shift := range 3 {
		spellings = append(spellings, base64.StdEncoding.EncodeToString([]byte(marker[shift:]))[:8])
	}
	for _, guess := range []string{`"@payload"`, `@dedup`, `@key`, `@producer`, `{"who": "@header"}`} {
		spellings = append(spellings, fmt.Sprintf("%x", sha256.Sum256([]byte(marked(guess))))[:32])
	}
	var found []string
	for line := range strings.Lines(text) {
		for _, spelling := range spellings {
			if i := strings.Index(line, spelling); i >= 0 {
				found = append(found, line[:min(len(line), 80)]+" … "+line[max(0, i-60):min(len(line), i+60)])
			}
		}
	}
	require.Empty(t, found, what)
}

// gardener writes test data that contains the marker, the string that erasure must remove. Each message has the routing
// key @key or the header customer 4711, or is listed in byID.
type gardener struct {
	*clitest.Process
	byID []string
}

func (g *gardener) send(route, body string) []byte {
	g.T.Helper()
	return g.Sendf(route, "%s", marked(body))
}

func (g *gardener) publish(channel, messages string) {
	g.T.Helper()
	g.send("POST /v1/channels/"+channel+"/messages", `{"messages":[`+messages+`]}`)
}

func (g *gardener) nack(queue, action string) {
	g.T.Helper()
	g.send("POST /v1/queues/"+queue+"/nack",
		`{"receipts":["`+g.LeaseOne(queue).Receipt+`"],"action":"`+action+`","reason":"@reason","errorClass":"@class","stack":"@stack"}`)
}

// raw sends a request with headers, which are pairs of a name and a value. It returns the status and headers of the response.
func (g *gardener) raw(route, body string, headers ...string) (int, http.Header) {
	g.T.Helper()
	method, path, _ := strings.Cut(marked(route), " ")
	request, err := http.NewRequestWithContext(g.T.Context(), method, g.URL+path, strings.NewReader(marked(body)))
	require.NoError(g.T, err)
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], marked(headers[i+1]))
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(g.T, err)
	defer func() { _ = response.Body.Close() }()
	reply, err := io.ReadAll(response.Body)
	require.NoError(g.T, err)
	require.Less(g.T, response.StatusCode, 400, "%s: %s", route, reply)
	return response.StatusCode, response.Header
}

const wholeMessage = `{"payload":"@payload","routingKey":"@key","headers":{"who":"@header"},"dedupId":"@dedup","contentType":"application/json; n=@type"}`

// queues puts the marker (the string to erase) into copies, failures, dead letters, circuits and a transaction.
func (g *gardener) queues() {
	g.send("PUT /v1/channels/graveyard", `{}`)
	g.send("PUT /v1/channels/jobs", `{"policy":{"deadLetterTo":"graveyard","retry":{"baseDelay":"1ms","maxDelay":"1ms"}}}`)
	g.send("PUT /v1/channels/ordered", `{"mode":"fifo"}`)
	g.send("PUT /v1/channels/ledger", `{"kind":"stream","policy":{"versioned":true}}`)
	g.send("PUT /v1/channels/all", `{"kind":"exchange","type":"fanout"}`)
	for _, target := range []string{"jobs", "ordered", "ledger"} {
		g.send("PUT /v1/links", `{"source":"all","target":"`+target+`"}`)
	}
	g.publish("all", wholeMessage+`,{"payload":"@second","headers":{"customer":4711},"routingKey":"@other"},{"payload":"innocent","routingKey":"bystander"}`)
	g.nack("jobs", "deadLetter")
	g.nack("jobs", "discard")
	g.nack("ordered", "deadLetter")
	g.nack("graveyard", "retry")
	g.send("PUT /v1/channels/turns", `{"policy":{"keyConcurrency":1}}`) // with keyConcurrency, delivery events also record the routing key
	g.publish("turns", wholeMessage)
	g.nack("turns", "discard")
	g.send("POST /v1/transactions", `{"publish":[{"channel":"ordered","messages":[`+wholeMessage+`]},{"channel":"ledger","messages":[`+wholeMessage+`]}]}`)
	g.raw("POST /v1/channels/jobs/messages?routingKey=@key", "@raw", "Content-Type", "text/plain; n=@type", "Leat-Header-Who", "@header",
		"Ce-Specversion", "1.0", "Ce-Id", "@id", "Ce-Source", "@source", "Ce-Type", "@kind", "Ce-Subject", "@subject")
	g.raw("POST /v1/channels/jobs/messages?routingKey=@key", `{"specversion":"1.0","id":"@id2","source":"@source","type":"@kind","data":"@data"}`,
		"Content-Type", "application/cloudevents+json")
}

// streams puts the marker (the string to erase) into failure reports of replication points, and into key versions from
// before a stream was versioned.
func (g *gardener) streams() {
	g.send("PUT /v1/channels/parked", `{}`)
	g.send("PUT /v1/channels/history", `{"kind":"stream"}`)
	g.publish("history", wholeMessage+`,{"payload":"innocent","routingKey":"bystander"}`)
	g.send("PATCH /v1/channels/history", `{"policy":{"versioned":true}}`)
	for point, flags := range map[string][]string{"parks": {"--park-in", "parked"}, "stops": nil} {
		g.Leat("point", "create", "history", point, "--from", "earliest")
		g.Leat(append([]string{"point", "alter", "history", point, "--max-attempts", "2"}, flags...)...)
		g.SQL(marked(`select leat.fail_point('history', '` + point + `', 0, '@reason') from generate_series(1, 2)`))
	}
	g.SQL(marked(`select leat.create_point('history', 'skips'), leat.skip_point('history', 'skips', 0, '@reason')`))
}

func (g *gardener) bySQL() {
	g.send("PUT /v1/channels/direct", `{"mode":"fifo"}`)
	g.SQL(marked(`select leat.publish('direct', '@payload'::text, '@key', '{"who": "@header"}', 'text/@type', dedup_id => '@dedup')`))
	g.SQL(marked(`select leat.nack('direct', array(select receipt from leat.poll('direct', 1)), 'retry', '1 hour', '@reason', '@class')`))
	g.SQL(marked(`select leat.open_circuit('direct', '@key')`))
	g.SQL(marked(`select leat.append_message('ledger', '@key', '"@payload"'::text)`))
}

func (g *gardener) byWebSocket() {
	g.send("PUT /v1/channels/socket", `{}`)
	g.publish("socket", wholeMessage)
	conn, _, err := websocket.Dial(g.T.Context(), g.URL+"/v1/queues/socket/consume", nil) //nolint:bodyclose // the connection owns it
	require.NoError(g.T, err)
	defer func() { _ = conn.CloseNow() }()
	for receipt := ""; receipt == ""; {
		_, frame, err := conn.Read(g.T.Context())
		require.NoError(g.T, err)
		_, rest, _ := strings.Cut(string(frame), `"receipt":"`)
		if receipt, _, _ = strings.Cut(rest, `"`); receipt != "" {
			nack := marked(`{"type":"nack","id":1,"receipts":["` + receipt + `"],"action":"deadLetter","reason":"@reason","errorClass":"@class","stack":"@stack"}`)
			require.NoError(g.T, conn.Write(g.T.Context(), websocket.MessageText, []byte(nack)))
		}
	}
	g.await(`select 1 from leat.dead_letters where queue = 'socket'`)
}

func (g *gardener) await(query string) {
	g.T.Helper()
	require.Eventually(g.T, func() bool { return g.SQL(query) != "" }, timeout, 50*time.Millisecond, query)
}

// byAMQP puts the marker (the string to erase) into all AMQP properties, additional routing keys, and x-death.
func (g *gardener) byAMQP() {
	address, _ := g.AwaitLine("clients of RabbitMQ are welcome")["address"].(string)
	conn, err := rabbit.Dial("amqp://guest:guest@" + address)
	require.NoError(g.T, err)
	defer func() { _ = conn.Close() }()
	ch, err := conn.Channel()
	require.NoError(g.T, err)
	for name, arguments := range map[string]rabbit.Table{"first": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "second"}, "second": nil} {
		_, err = ch.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(g.T, err)
	}
	require.NoError(g.T, ch.QueueBind("first", "#", "amq.topic", false, nil))
	deliveries, err := ch.Consume("first", "", false, false, false, false, nil)
	require.NoError(g.T, err)
	require.NoError(g.T, ch.PublishWithContext(g.T.Context(), "amq.topic", marked("@topic"), false, false, rabbit.Publishing{
		Body: []byte(marked("@body")), ContentType: marked("@type"), ContentEncoding: marked("@encoding"), CorrelationId: marked("@correlation"),
		ReplyTo: marked("@reply"), MessageId: marked("@id"), Type: marked("@kind"), AppId: marked("@app"),
		Headers: rabbit.Table{"customer": int32(4711), "CC": []any{marked("@cc")}, "BCC": []any{marked("@bcc")}, "bytes": []byte(marked("@bytes"))},
	}))
	require.NoError(g.T, (<-deliveries).Reject(false))
	g.await(`select 1 from leat.queue_messages where channel = 'second'`)
}

// byDurableStreams puts the marker (the string to erase) into a Durable Streams producer id, a Stream-Seq header, and
// stream forks that begin in the middle of a message.
func (g *gardener) byDurableStreams() {
	const contentType, text = "Content-Type", "text/plain"
	_, created := g.raw("PUT /ds/chat", "", contentType, text)
	g.raw("POST /ds/chat", "@chat and more", contentType, text, "Producer-Id", "@producer", "Producer-Epoch", "0", "Producer-Seq", "0", "Stream-Seq", "@seq")
	g.raw("POST /ds/chat", "innocent", contentType, text)
	for i, names := range [][2]string{{"draft", "chat"}, {"scrap", "draft"}} {
		g.raw("PUT /ds/"+names[0], "", contentType, text, "Stream-Forked-From", "/ds/"+names[1],
			"Stream-Fork-Offset", created.Get("Stream-Next-Offset"), "Stream-Fork-Sub-Offset", fmt.Sprint(len(marker)+5-i))
	}
	g.raw("PUT /ds/whole", "", contentType, text, "Stream-Forked-From", "/ds/chat")
	g.byID = append(g.byID, g.SQL(`select min(e.position) from leat.events e join leat.channels c on c.id = e.channel_id
		where c.name = 'chat' and e.kind = 'message.published'`))
}

// bySchedules puts the marker (the string to erase) into schedules in a configuration, in declarations and in a
// snapshot. One schedule has already fired, and has no routing key.
func (g *gardener) bySchedules() {
	g.send("PUT /v1/channels/reminders", `{}`)
	apply := func(schedules string) {
		file := filepath.Join(g.T.TempDir(), "leat.json")
		require.NoError(g.T, os.WriteFile(file, []byte(marked(`{"schedules":{`+schedules+`}}`)), 0o600))
		g.Exits(exitOK, "", "config", "apply", file, "--prune")
	}
	const other = `"other":{"cron":"0 3 1 1 *","channel":"reminders","payload":"innocent"}`
	apply(other + `,"yearly":{"cron":"0 3 1 1 *","channel":"reminders","routingKey":"@key","payload":{"to": "@payload"},"headers":{"who":"@header"}}`)
	g.send("PUT /v1/schedules/often", `{"cron":"* * * * * *","channel":"reminders","payload":"@payload","contentType":"application/json; n=@type"}`)
	g.await(`select 1 from leat.queue_messages where channel = 'reminders'`)
	g.Leat("schedule", "pause", "often") // this event repeats the message
	g.SQL(`select leat_core.snapshot_catalog(leat_core.settled_position())`)
	g.Leat("schedule", "delete", "often")
	apply(other)
	g.byID = append(g.byID, g.SQL(`select string_agg(message_id::text, ',') from leat.queue_messages where channel = 'reminders'`))
}

func (g *gardener) byRelay() {
	g.send("PUT /v1/channels/relayed", `{}`)
	g.SQL(marked(`create table watermill_out ("offset" bigserial, uuid varchar(36) not null, created_at timestamp not null default current_timestamp,
			payload json, metadata json, transaction_id xid8 not null, primary key (transaction_id, "offset"));
		insert into watermill_out (uuid, payload, metadata, transaction_id) values ('@uuid', '"@payload"', '{"who": "@key"}', pg_current_xact_id())`))
	g.Leat("relay", "declare", "outbox", "--topic", "out", "--to", "relayed", "--key", "who", "--delete")
	g.await(`select 1 from leat.queue_messages where channel = 'relayed' and not exists (select from watermill_out)`)
}

// settle lets the test data spread to all derived storage: it waits for the failure statistics, snapshots the read
// models, and runs ANALYZE.
func (g *gardener) settle() {
	g.await(`select 1 from leat.projections where name = 'failures' and position >= ` + g.SQL(lastPositionSQL))
	g.SQL(`select leat_core.checkpoint(0); analyze`)
}

// erase runs leat erase on all the marked test messages, by id, header and routing key, and returns the output.
func (g *gardener) erase(flags ...string) (output string) {
	for _, selector := range [][]string{{"--id", strings.Join(g.byID, ",")}, {"--header", "customer=4711"}, {"--key", marked("@key"), "--reason", marked("@key has asked")}} {
		output += g.Leat(append(append([]string{"erase", "--yes"}, selector...), flags...)...)
	}
	return output
}

// selectors returns the flags of erasures that select the marked messages by id, header or key. Those that lack the header
// or the key are selected by id.
func (g *gardener) selectors(by string) [][]string {
	flags, matches := []string{"--header", "leat-schedule=yearly"}, "false" // that schedule has published nothing
	switch by {
	case "header":
		flags, matches = []string{"--header", marked("who=@header")}, marked(`headers ->> 'who' = '@header'`)
	case "key":
		flags, matches = []string{"--key", marked("@key")}, marked(`routing_key = '@key'`)
	}
	rest := g.SQL(`select string_agg(position::text, ',') from leat.events
		where kind = 'message.published' and payload like '%` + marker + `%' and (` + matches + `) is not true`)
	return [][]string{{"--id", rest}, flags}
}

// settleAll removes all messages from their queues and streams, so that retention keeps none.
func (g *gardener) settleAll() {
	for _, c := range clitest.Decode[api.ChannelList](g.T, g.Get("/v1/channels")).Channels {
		switch c.Kind {
		case "stream":
			g.send("PATCH /v1/channels/"+c.Name, `{"policy":{"retention":{"messages":1}}}`)
			g.SQL(`select leat.publish('` + c.Name + `', '"innocent"')`)
		case "queue":
			g.Leat("dead-letters", "purge", c.Name, "--all", "--yes")
			g.Leat("purge", c.Name, "--yes")
		}
	}
	g.SQL(`select leat_core.trim_streams(100); delete from leat.dedup`)
}

// responses returns what the API says about all channels and messages.
func (g *gardener) responses() string {
	var all strings.Builder
	all.WriteString(g.Leat("log") + g.Leat("config", "export"))
	paths := []string{"/v1/failures", "/v1/schedules", "/v1/streams/history/points", "/v1/streams/ledger/keys", "/ds/chat", "/ds/draft", "/ds/scrap", "/ds/whole"}
	for _, c := range clitest.Decode[api.ChannelList](g.T, g.Get("/v1/channels")).Channels {
		switch c.Kind {
		case "stream":
			paths = append(paths, "/v1/streams/"+c.Name+"/messages?from=earliest")
		case "queue":
			paths = append(paths, "/v1/queues/"+c.Name+"/messages", "/v1/queues/"+c.Name+"/dead-letters")
		}
	}
	for _, path := range paths {
		all.Write(append(g.Get(path), '\n'))
	}
	for id := range strings.FieldsSeq(g.SQL(`select string_agg(position::text, ' ') from leat.events where kind = 'message.published'`)) {
		all.WriteString(g.Leat("trace", id, "-o", "json"))
	}
	return all.String()
}
