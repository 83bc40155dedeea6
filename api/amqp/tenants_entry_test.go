package amqp_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// The team may do anything with its own channels except publish to team.orders and team.ledger. An administrator has connected
// some of them to channels on which it has no right.
const connected = `
users:
  team:
    permissions:
      - {channels: 'team.#', rights: [configure, consume, recover, read]}
      - {channels: 'team.own.#', rights: [publish]}
channels:
  payouts: {amqp: {vhost: /}}
  failed: {}
  hub: {kind: exchange, type: direct}
  team.orders: {}
  team.ledger: {kind: stream}
  team.own.in: {kind: exchange, type: fanout}
  team.own.jobs: {policy: {deadLetterTo: hub, deadLetterKey: dead}}
  team.own.events: {kind: stream}
links:
  - {source: hub, target: payouts, match: {pattern: pay}}
  - {source: hub, target: failed, match: {pattern: dead}}
  - {source: team.own.in, target: hub, rewriteKey: dead}
  - {source: team.orders, target: payouts}
  - {source: team.ledger, target: payouts}`

// attempt runs one way to put a message into the queue payouts. It may be refused at any step.
type attempt func(u tenant)

// calls returns an attempt of requests such as `PUT /v1/channels/q {}`. The line "kill QUEUE" publishes a message with the further
// key pay, and dead-letters it. DEAD stands for the last such message.
func calls(lines ...string) attempt {
	return func(u tenant) {
		dead := ""
		for _, line := range lines {
			parts := append(strings.SplitN(strings.ReplaceAll(line, "DEAD", dead), " ", 3), "")
			if parts[0] == "kill" {
				dead = u.kill(parts[1])
			} else {
				got := u.send(request{method: parts[0], path: parts[1], body: parts[2]})
				require.Contains(u.t, []int{200, 201, 204, 401, 403}, got.status, "%s: %s", line, got.body)
			}
		}
	}
}

func (u tenant) kill(queue string) (id string) {
	u.t.Helper()
	message := `{"messages":[{"payload":1,"routingKey":"payouts","headers":{"amqp-keys":["pay"]}}]}`
	if u.send(request{method: "POST", path: "/v1/channels/" + queue + "/messages", body: message}).status == 404 {
		return "" // its declaration was refused
	}
	d := decode[api.PollResult](u.t, u.expect(200, "POST /v1/queues/"+queue+"/poll", `{"max":1}`)).Deliveries[0]
	u.expect(200, "POST /v1/queues/"+queue+"/nack", fmt.Sprintf(`{"receipts":[%q],"action":"deadLetter"}`, d.Receipt))
	return d.MessageID.String()
}

func overAMQP(key string, headers rabbit.Table) attempt {
	return func(u tenant) {
		ch := u.in("/")
		require.NoError(u.t, ch.Confirm(false))
		must(ch.PublishWithDeferredConfirm("", key, false, false, rabbit.Publishing{Headers: headers})).Wait()
	}
}

// Each way in which a message can enter another channel is open to an administrator, and closed to a user without a right
// on that channel.
func TestMessagesEnterOnlyByRight(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	admin := administer(t, serve(t, database))
	admin.apply(connected, client.ConfigurationOptions{})
	team := admin.as("team")
	count := func(channel string) (n int) {
		require.NoError(t, pool.QueryRow(t.Context(), `select coalesce(sum(coalesce(cardinality(e.message_ids), 1)), 0)
			from leat.events e join leat.channels c on c.id = e.channel_id
			where c.name = $1 and e.kind in ('message.published', 'message.copied')`, channel).Scan(&n))
		return n
	}
	const (
		one      = `{"messages":[{"payload":1}]}`
		steering = `{"messages":[{"payload":1,"headers":{"amqp-keys":["pay"]}}]}`
		recall   = `{"source":"team.orders","target":"team.orders","again":true`
		point    = "/v1/streams/team.own.events/points/p"
	)
	for _, channel := range []string{"team.orders", "team.ledger", "team.own.events"} {
		admin.expect(201, "POST /v1/channels/"+channel+"/messages", one)
	}

	// A key that an administrator has fixed holds for everybody.
	before := count("payouts")
	calls("kill team.own.jobs", "POST /v1/channels/team.own.in/messages "+steering)(team)
	must(pool.Exec(t.Context(), `select leat.publish('team.own.in', '1'::text, headers => '{"amqp-keys":["pay"]}')`))
	require.Equal(t, []int{before, 3}, []int{count("payouts"), count("failed")})

	for _, way := range []struct {
		name string
		try  attempt
	}{
		{"publish", calls("POST /v1/channels/payouts/messages " + one)},
		{"transaction", calls(`POST /v1/transactions {"publish":[{"channel":"payouts","messages":[{"payload":1}]}]}`)},
		{"schedule", func(u tenant) {
			if u.send(request{method: "PUT", path: "/v1/schedules/s", body: `{"cron":"0 0 29 2 *","payload":1,"channel":"payouts"}`}).status != 403 {
				u.expect(201, "POST /v1/schedules/s/run", "")
			}
		}},
		{"another's schedule", calls("POST /v1/schedules/s/run")},
		{"durable stream", calls("POST /ds/team.ledger [1]")},
		{"AMQP", overAMQP("payouts", nil)},
		{"CC", overAMQP("team.own.none", rabbit.Table{"CC": []any{"payouts"}})},
		{"BCC", overAMQP("team.own.none", rabbit.Table{"BCC": []any{"payouts"}})},
		{"link", calls("PUT /v1/channels/team.own.a", `PUT /v1/links {"source":"team.own.a","target":"payouts"}`, "kill team.own.a")},
		{"rewriteKey", calls(fmt.Sprintf(`PATCH /v1/links/%d {"rewriteKey":"pay"}`,
			must(admin.Links(t.Context(), client.LinksFilter{Source: "team.own.in"})).Links[0].ID), "POST /v1/channels/team.own.in/messages "+one)},
		{"binding", calls(`PUT /api/exchanges/%2F/team.own.b {"type":"fanout"}`, "POST /api/bindings/%2F/e/team.own.b/q/payouts",
			"POST /v1/channels/team.own.b.exchange/messages "+one)},
		{"alternate exchange", func(u tenant) {
			calls(`PUT /api/exchanges/%2F/team.own.c {"type":"direct","arguments":{"alternate-exchange":"hub"}}`)(u)
			u.send(request{method: "POST", path: "/v1/channels/team.own.c.exchange/messages", body: steering})
		}},
		{"deadLetterTo", calls("PUT /v1/channels/team.own.d", `PATCH /v1/channels/team.own.d {"policy":{"deadLetterTo":"payouts"}}`, "kill team.own.d")},
		{"declared deadLetterTo", calls(`PUT /v1/channels/team.own.e {"policy":{"deadLetterTo":"payouts"}}`, "kill team.own.e")},
		{"fallback", calls(`PUT /v1/channels/team.own.f {"amqp":{"fallback":"payouts"}}`, "kill team.own.f")},
		{"dead-letter exchange", calls(`PUT /api/queues/%2F/team.own.g {"arguments":{"x-dead-letter-exchange":"hub"}}`, "kill team.own.g")},
		{"dead letters by key", func(u tenant) {
			calls(`PUT /api/queues/%2F/team.own.h {"arguments":{"x-dead-letter-exchange":""}}`)(u)
			calls(`PUT /v1/channels/team.own.i {"amqp":{"vhost":"/","arguments":{"x-dead-letter-exchange":""}}}`, "kill team.own.h", "kill team.own.i")(u)
		}},
		{"deadLetterKey removed", calls(`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":""}}`, "kill team.own.jobs",
			`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"dead"}}`)},
		{"deadLetterKey", calls(`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"pay"}}`, "kill team.own.jobs",
			`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"dead"}}`)},
		{"parking", calls("PUT "+point+` {"from":"earliest"}`, "PATCH "+point+` {"maxAttempts":1,"parkIn":"payouts"}`, "POST "+point+`/fail {"offset":0}`, "DELETE "+point)},
		{"redrive", calls("kill team.own.jobs", `POST /v1/queues/team.own.jobs/dead-letters/recover {"ids":[DEAD],"to":"payouts"}`)},
		{"correction", calls("kill team.own.jobs", `POST /v1/queues/team.own.jobs/dead-letters/DEAD/correct {"payload":2,"to":"payouts"}`)},
		{"republish", calls(`POST /v1/republishes {"source":"team.orders","target":"payouts"}`)},
		{"recall", calls("POST /v1/republishes " + recall + "}")},
		{"stream into itself", calls(`POST /v1/republishes {"source":"team.ledger","target":"team.ledger"}`)},
		{"configuration", calls("PUT /v1/channels/team.own.j", `POST /v1/config/apply {"links":[{"source":"team.own.j","target":"payouts"}]}`, "kill team.own.j")},
		{"definitions", calls(`PUT /api/exchanges/%2F/team.own.k {"type":"fanout"}`,
			`POST /api/definitions {"bindings":[{"source":"team.own.k","destination":"payouts","destination_type":"queue"}]}`,
			"POST /v1/channels/team.own.k.exchange/messages "+one)},
		{"policy", calls("PUT /api/queues/%2F/team.own.l", `PUT /api/policies/%2F/p {"pattern":"own.l$","definition":{"dead-letter-exchange":"hub"}}`, "kill team.own.l")},
	} {
		before, ledger := count("payouts"), count("team.ledger")
		way.try(team)
		assert.Equal(t, []int{before, ledger}, []int{count("payouts"), count("team.ledger")}, way.name)
		way.try(admin)
		assert.Greater(t, count("payouts"), before, "%s does not reach the queue at all", way.name)
	}

	// What stays within the team's own queue is allowed, and the dry run knows it.
	before, own := count("payouts"), count("team.orders")
	for _, more := range []string{`,"dryRun":true}`, "}"} {
		done := decode[api.Republish](t, team.expect(200, "POST /v1/republishes", recall+more))
		require.Equal(t, []any{true, int64(1), int64(1)}, []any{done.SkipLinks, done.Messages, done.Copies})
	}
	require.Equal(t, []int{before, own + 1}, []int{count("payouts"), count("team.orders")})
	team.expect(200, "PATCH /v1/channels/team.own.jobs", `{"policy":{"deadLetterKey":"dead","lease":"1m"}}`)

	// These are refused although nothing would arrive at once.
	linked := decode[api.Republish](t, admin.expect(200, "POST /v1/republishes", recall+"}"))
	team.expect(403, fmt.Sprintf("POST /v1/republishes/%d/resume", linked.ID), "")
	admin.expect(201, "PUT /v1/channels/team.own.early", `{"amqp":{"fallback":"later"}}`)
	team.expect(403, "PATCH /v1/channels/team.own.early", `{"policy":{"deadLetterKey":"pay"}}`)
	team.expect(403, "PUT /v1/channels/team.own.keyed", `{"amqp":{"vhost":"/","arguments":{"x-dead-letter-routing-key":"pay"}}}`)
}

func decode[T any](t *testing.T, body string) (value T) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(body), &value))
	return value
}
