package amqp_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// The team may do anything with its own channels except publish to those outside team.own. An administrator has connected
// some of them to channels on which it has no right. The user member has RabbitMQ's permissions instead.
const connected = `
users:
  team:
    permissions:
      - {channels: 'team.#', rights: [configure, consume, recover, read]}
      - {channels: 'team.own.#', rights: [publish]}
  member: {}
vhosts:
  /: {permissions: {member: {configure: '^team', write: '^team', read: '^team'}}}
channels:
  payouts: {amqp: {vhost: /}}
  failed: {}
  hub: {kind: exchange, type: direct}
  team.orders: {}
  team.alone: {}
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

// arrivalCounter returns a function that counts the messages that have entered a channel.
func arrivalCounter(t *testing.T, pool *pgxpool.Pool) func(channel string) int {
	return func(channel string) (n int) {
		require.NoError(t, pool.QueryRow(t.Context(), `select coalesce(sum(coalesce(cardinality(e.message_ids), 1)), 0)
			from leat.events e join leat.channels c on c.id = e.channel_id
			where c.name = $1 and e.kind in ('message.published', 'message.copied')`, channel).Scan(&n))
		return n
	}
}

// Each way in which a message can enter another channel is open to an administrator, and closed to a user without a right
// on that channel.
func TestMessagesEnterOnlyByRight_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	admin := administer(t, serve(t, database))
	admin.apply(connected, client.ConfigurationOptions{})
	team := admin.as("team")
	count := arrivalCounter(t, pool)
	const (
		one      = `{"messages":[{"payload":1}]}`
		steering = `{"messages":[{"payload":1,"headers":{"amqp-keys":["pay"]}}]}`
		recall   = `{"source":"team.orders","target":"team.orders","again":true,"skipLinks":false,"skipRecalled":false`
		byKey    = `"amqp":{"vhost":"/","arguments":{"x-dead-letter-exchange":""}}`
		point    = "/v1/streams/team.own.events/points/p"
	)
	for _, channel := range []string{"team.orders", "team.ledger", "team.own.events"} {
		admin.expect(201, "POST /v1/channels/"+channel+"/messages", one)
	}

	// A recall leaves out what still waits.
	finishOrders := func() {
		admin.expect(200, "POST /v1/queues/team.orders/purge", "")
		admin.expect(200, "POST /v1/queues/payouts/purge", "")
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
		{"dead letters by key again", func(u tenant) {
			admin.send(request{method: "PUT", path: "/v1/channels/team.own.n", body: `{"policy":{"deadLetterTo":"failed"},` + byKey + `}`})
			calls(`PATCH /v1/channels/team.own.n {"policy":{"deadLetterTo":""}}`, "kill team.own.n")(u)
		}},
		{"dead letters by their own key again", func(u tenant) {
			admin.send(request{method: "PUT", path: "/v1/channels/team.own.o", body: `{"policy":{"deadLetterKey":"failed"},` + byKey + `}`})
			calls(`PATCH /v1/channels/team.own.o {"policy":{"deadLetterKey":""}}`, "kill team.own.o")(u)
		}},
		{"deadLetterKey removed", calls(`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":""}}`, "kill team.own.jobs",
			`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"dead"}}`)},
		{"deadLetterKey", calls(`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"pay"}}`, "kill team.own.jobs",
			`PATCH /v1/channels/team.own.jobs {"policy":{"deadLetterKey":"dead"}}`)},
		{"parking", calls("PUT "+point+` {"from":"earliest"}`, "PATCH "+point+` {"maxAttempts":1,"parkIn":"payouts"}`, "POST "+point+`/fail {"offset":0}`, "DELETE "+point)},
		{"redrive", calls("kill team.own.jobs", `POST /v1/queues/team.own.jobs/dead-letters/recover {"ids":[DEAD],"to":"payouts"}`)},
		{"correction", calls("kill team.own.jobs", `POST /v1/queues/team.own.jobs/dead-letters/DEAD/correct {"payload":2,"to":"payouts"}`)},
		{"return", func(u tenant) {
			admin.send(request{method: "PUT", path: "/v1/channels/team.own.errors"})
			admin.expect(200, "PATCH /v1/channels/payouts", `{"policy":{"deadLetterTo":"team.own.errors","deadLetterKeep":false}}`)
			if count("team.own.errors") == 0 {
				d := decode[api.PollResult](t, admin.expect(200, "POST /v1/queues/payouts/poll", `{"max":1}`)).Deliveries[0]
				admin.expect(200, "POST /v1/queues/payouts/nack", fmt.Sprintf(`{"receipts":[%q],"action":"deadLetter"}`, d.Receipt))
			}
			calls(`POST /v1/queues/team.own.errors/dead-letters/return {"all":true}`)(u)
		}},
		{"move", calls("PUT /v1/channels/team.own.p", "POST /v1/channels/team.own.p/messages "+one,
			`POST /v1/queues/team.own.p/dead-letters/return {"all":true,"to":"payouts"}`)},
		{"republish", calls(`POST /v1/republishes {"source":"team.orders","target":"payouts"}`)},
		{"recall", func(u tenant) {
			finishOrders()
			calls("POST /v1/republishes " + recall + "}")(u)
		}},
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
	finishOrders()
	before, own := count("payouts"), count("team.orders")
	for _, more := range []string{`,"dryRun":true}`, "}"} {
		done := decode[api.Republish](t, team.expect(200, "POST /v1/republishes", recall+more))
		require.Equal(t, []any{true, int64(1), int64(1)}, []any{done.SkipLinks, done.Messages, done.Copies})
	}
	require.Equal(t, []int{before, own + 1}, []int{count("payouts"), count("team.orders")})
	team.expect(200, "PATCH /v1/channels/team.own.jobs", `{"policy":{"deadLetterKey":"dead","lease":"1m"}}`)
	team.expect(200, "PATCH /v1/channels/team.own.d", `{"policy":{"deadLetterTo":"","deadLetterKey":"pay"}}`)
	team.expect(200, "PATCH /v1/channels/team.own.n", `{"policy":{"deadLetterTo":"","deadLetterKey":""}}`)
	team.expect(200, "PATCH /v1/channels/team.own.n", `{"policy":{"deadLetterTo":"team.alone"}}`)
	limited := decode[api.Republish](t, team.expect(200, "POST /v1/republishes", recall+"}"))
	require.True(t, decode[api.Republish](t, team.expect(200, fmt.Sprintf("POST /v1/republishes/%d/resume", limited.ID), "")).SkipLinks)

	// A recall that an administrator or an earlier release began can be resumed if the queue has no links to follow.
	alone := decode[api.Republish](t, admin.expect(200, "POST /v1/republishes", `{"source":"team.alone","target":"team.alone"}`))
	team.expect(200, fmt.Sprintf("POST /v1/republishes/%d/resume", alone.ID), "")
	admin.expect(201, "PUT /v1/channels/team.stream", `{"kind":"stream"}`)
	for _, body := range []string{`{"source":"team.stream","target":"team.stream"}`, `{"source":"team.orders","target":"team.alone"}`} {
		team.expect(403, fmt.Sprintf("POST /v1/republishes/%d/resume", decode[api.Republish](t, admin.expect(200, "POST /v1/republishes", body)).ID), "")
	}

	// These are refused although nothing would arrive at once.
	linked := decode[api.Republish](t, admin.expect(200, "POST /v1/republishes", recall+"}"))
	team.expect(403, fmt.Sprintf("POST /v1/republishes/%d/resume", linked.ID), "")
	admin.expect(201, "PUT /v1/channels/team.own.early", `{"amqp":{"fallback":"later"}}`)
	team.expect(403, "PATCH /v1/channels/team.own.early", `{"policy":{"deadLetterKey":"pay"}}`)
	team.expect(403, "PUT /v1/channels/team.own.keyed", `{"amqp":{"vhost":"/","arguments":{"x-dead-letter-routing-key":"pay"}}}`)
}

// Relays, forks and direct replies bring messages into channels of their own, and mirrors take them out of the broker.
func TestRelaysMirrorsForksAndRepliesNeedRights_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	admin := administer(t, serve(t, database))
	admin.apply(connected, client.ConfigurationOptions{})
	team, count := admin.as("team"), arrivalCounter(t, pool)

	must(pool.Exec(t.Context(), `create table watermill_t as
		select 1::bigint as "offset", 'u' as uuid, '1'::json as payload, '{}'::json as metadata, pg_current_xact_id() as transaction_id`))
	for _, channel := range []string{"payouts", "team.own.jobs"} {
		team.expect(403, "PUT /v1/relays/team.own.r", `{"topic":"t","channel":"`+channel+`"}`)
	}
	admin.expect(201, "PUT /v1/relays/team.own.r", `{"topic":"t","channel":"payouts","delete":true,"every":"20ms"}`)
	require.Eventually(t, func() bool { return count("payouts") == 1 }, time.Minute, 20*time.Millisecond)
	team.expect(403, "PUT /v1/mirrors/team.own.m", `{"stream":"team.own.events","target":"nats://`+admin.address+`/S"}`)

	fork := func(u tenant, source, name string) int {
		call := must(http.NewRequestWithContext(t.Context(), http.MethodPut, u.URL()+"/ds/"+name, http.NoBody))
		call.Header = http.Header{"Authorization": {"Bearer " + u.token}, "Stream-Forked-From": {"/ds/" + source}}
		got, err := http.DefaultClient.Do(call)
		require.NoError(t, err)
		require.NoError(t, got.Body.Close())
		return got.StatusCode
	}
	for _, stream := range []string{"team.own.s", "foreign"} {
		require.Equal(t, 201, admin.send(request{method: "PUT", path: "/ds/" + stream, body: "[1]"}).status)
	}
	require.Equal(t, []int{403, 403, 0, 0}, []int{fork(team, "team.own.s", "copy"), fork(team, "foreign", "team.copy"), count("copy"), count("team.copy")})
	require.Equal(t, []int{201, 201, 1, 1}, []int{fork(admin, "team.own.s", "copy"), fork(team, "team.own.s", "team.copy"), count("copy"), count("team.copy")})

	// Knowing the address of a caller is not enough to reply to it.
	caller := admin.in("/")
	must(caller.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil))
	declare(t, caller, "team.own.rpc", nil)
	publish(t, caller, "", "team.own.rpc", rabbit.Publishing{ReplyTo: "amq.rabbitmq.reply-to"})
	address := scene{admin.in("/"), t}.get("team.own.rpc").ReplyTo
	for _, u := range []tenant{team, admin.as("member")} {
		overAMQP(address, nil)(u)
		overAMQP("team.own.none", rabbit.Table{"CC": []any{address}})(u)
		require.NoError(t, u.in("/").ExchangeDeclare("team.own.replies", "fanout", true, false, false, false, nil))
		require.Error(t, u.in("/").QueueBind(address, "", "team.own.replies", false, nil))
		require.GreaterOrEqual(t, u.send(request{method: "POST", path: "/api/bindings/%2F/e/team.own.replies/q/" + address}).status, 400)
		_, err := u.in("/").QueueDeclare("team.own.back", true, false, false, false, rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": address})
		require.ErrorContains(t, err, "ACCESS_REFUSED")
	}
	require.Zero(t, count(address))
	overAMQP(address, nil)(admin)
	require.Equal(t, 1, count(address))
}

func decode[T any](t *testing.T, body string) (value T) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(body), &value))
	return value
}
