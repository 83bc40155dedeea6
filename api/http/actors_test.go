package httpapi_test

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
)

// withoutActor lists the routes, other than GET, that append no event with their caller, and why.
var withoutActor = map[string]string{
	"POST /v1/streams/{name}/points/{point}/reset/plan": "rolls back what it tries",
	"POST /v1/streams/{name}/points/{point}/keys":       "only reads",

	"PUT /v1/outboxes/{name}/report": "a heartbeat that comes every few seconds, and changes no message or setting",

	"POST /v1/find":         "only reads",
	"POST /v1/reconcile":    "only reads",
	"POST /v1/config/plan":  "only reads",
	"POST /v1/log/verify":   "only reads",
	"POST /v1/views/verify": "only reads",
	"POST /v1/tickets":      "a ticket lasts 30 seconds and adds no right; what is done with it is recorded under its user",
	"POST /v1/log/seal":     "only brings forward a seal that the broker would make anyway, so log.sealed has the actor leat",
	"POST /v1/log/archive/takeover": "the role of a copy belongs to its database, and not to the log, which the original shares. " +
		"The archive's manifest records the new owner, and the broker's output names the caller. Only what it erases or revokes again gets events",
	"PUT /v1/log/archives/{archive}":           "belongs to a run of leat archive, whose log.archived events name the caller",
	"POST /v1/log/archives/{archive}/erasures": "the same",
	"DELETE /v1/log/archives/{archive}":        "which archives a database waits for is not part of the log, which its copies share. The broker's output names the caller",
}

// actorCheck makes requests as one user, and requires each to leave an event that names that user.
type actorCheck struct {
	site
	unchecked []string // routes, such as "PUT /v1/channels/{name}"
}

// records requires that a request appends an event of the kind, with its caller.
func (c *actorCheck) records(kind, request, body string, headers ...header) reply {
	c.t.Helper()
	var before int64
	require.NoError(c.t, c.pool.QueryRow(c.t.Context(), `select max(position) from leat.events`).Scan(&before))
	method, path, _ := strings.Cut(request, " ")
	r := c.call(method, path, body, headers...)
	require.Less(c.t, r.status, 300, "%s: %s", request, r.body)
	var events []string
	require.NoError(c.t, c.pool.QueryRow(c.t.Context(), `
		select array(select concat(kind, ' by ', split_part(actor, '/', 1)) from leat.events where position > $1)`, before).Scan(&events))
	assert.Contains(c.t, events, kind+" by ann", request)
	request, _, _ = strings.Cut(request, "?")
	c.unchecked = slices.DeleteFunc(c.unchecked, func(route string) bool {
		return regexp.MustCompile("^" + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(route, `[^/]+`) + "$").MatchString(request)
	})
	return r
}

// Every route that changes something appends an event with its actor, or is listed with the reason why not. The GET routes that
// open a WebSocket or a login page run the same commands as the routes here.
func TestEveryChangeHasAnActor(t *testing.T) {
	t.Parallel()
	c := &actorCheck{site: setupUsers(t)}
	for route := range httpapi.Needs() {
		if !regexp.MustCompile(`^(GET|HEAD|OPTIONS) `).MatchString(route) {
			c.unchecked = append(c.unchecked, route)
		}
	}
	c.queues()
	c.deadLetters()
	c.circuits()
	c.streams()
	c.connectors()
	c.administration()
	c.users()
	require.ElementsMatch(t, slices.Collect(maps.Keys(withoutActor)), c.unchecked, "each route needs a request in this test, or a reason in withoutActor")
}

// leased publishes a message, and takes it.
func (c *actorCheck) leased(queue string) api.Delivery {
	c.t.Helper()
	c.records("message.published", "POST /v1/channels/"+queue+"/messages", `{"messages":[{"payload":1,"routingKey":"k"}]}`)
	return read[api.PollResult](c.records("message.delivered", "POST /v1/queues/"+queue+"/poll", `{"consumer":"worker","wait":"20s"}`)).Deliveries[0]
}

func (c *actorCheck) queues() {
	settle := func(d api.Delivery) string { return `{"receipts":` + receipts(d) + `}` }
	waiting := func() string { return c.publish("q", `{"payload":1,"routingKey":"k"}`).String() }
	c.records("channel.declared", "PUT /v1/channels/q", `{}`)
	c.records("channel.altered", "PATCH /v1/channels/q", `{"policy":{"lease":"1h","retry":{"baseDelay":"1h","maxDelay":"1h"}}}`)
	d := c.leased("q")
	c.records("message.extended", "POST /v1/queues/q/extend", settle(d))
	c.records("message.acked", "POST /v1/queues/q/ack", settle(d))
	c.records("message.released", "POST /v1/queues/q/release", settle(c.leased("q")))
	c.records("message.purged", "POST /v1/queues/q/purge", "")
	c.records("message.retried", "POST /v1/queues/q/nack", settle(c.leased("q")))
	c.records("message.altered", "POST /v1/queues/q/retry", `{}`)
	c.records("message.purged", "POST /v1/queues/q/cancel", `{"routingKey":"k"}`)
	for _, verb := range []string{"release", "disconnect"} {
		c.leased("q")
		c.records("message.released", "POST /v1/queues/q/consumers/"+verb, `{"consumer":"ann/worker"}`)
		c.must(200, "POST", "/v1/queues/q/purge", "")
	}
	id := waiting()
	c.records("message.altered", "PATCH /v1/queues/q/messages/"+id, `{"delay":"1h"}`)
	c.records("message.purged", "DELETE /v1/queues/q/messages/"+id, "")
	c.records("republish.started", "POST /v1/queues/q/restore", `{"ids":[`+id+`]}`)
	c.records("message.erased", "POST /v1/erase", `{"messageIds":[`+waiting()+`],"reason":"asked"}`)
	c.records("message.published", "POST /v1/transactions", `{"publish":[{"channel":"q","messages":[{"payload":1}]}]}`)
	c.declare("linked", `{}`)
	link := "/v1/links/" + read[api.Link](c.records("link.declared", "PUT /v1/links", `{"source":"q","target":"linked"}`)).ID.String()
	c.records("link.altered", "PATCH "+link, `{"enabled":false}`)
	c.records("link.deleted", "DELETE "+link, "")
	republish := read[api.Republish](c.records("republish.started", "POST /v1/republishes", `{"source":"q","target":"linked"}`))
	c.sql(`update leat.republishes set finished = false`) // as after an interruption
	c.records("republish.resumed", fmt.Sprintf("POST /v1/republishes/%d/resume", republish.ID), "")
	c.records("channel.deleted", "DELETE /v1/channels/linked?force=true", "")
}

func (c *actorCheck) deadLetters() {
	dead := func() string {
		d := c.leased("failing")
		c.records("message.dead_lettered", "POST /v1/queues/failing/nack", `{"receipts":`+receipts(d)+`,"action":"deadLetter"}`)
		return d.MessageID.String()
	}
	c.declare("failing", `{}`)
	dead()
	c.records("message.purged", "POST /v1/queues/failing/dead-letters/purge", `{"all":true}`)
	first := dead()
	second := dead()
	c.records("message.redriven", "POST /v1/queues/failing/dead-letters/"+first+"/correct", `{"payload":2}`)
	c.records("message.recovered", "POST /v1/queues/failing/dead-letters/recover", `{"ids":[`+second+`]}`)

	c.declare("errors", `{}`)
	c.must(200, "PATCH", "/v1/channels/failing", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false}}`)
	dead()
	c.records("message.redriven", "POST /v1/queues/errors/dead-letters/return", `{"all":true}`)
}

func (c *actorCheck) circuits() {
	c.declare("f", `{"mode":"fifo"}`)
	for _, paths := range [][2]string{{"open?routingKey=k", "close?routingKey=k"}, {"k/open", "k/close"}, {"k/open", "close-all"}} {
		c.records("circuit.opened", "POST /v1/queues/f/circuits/"+paths[0], "")
		c.records("circuit.closed", "POST /v1/queues/f/circuits/"+paths[1], "{}")
	}
}

func (c *actorCheck) streams() {
	const point = "/v1/streams/s/points/p"
	c.declare("s", `{"kind":"stream"}`)
	first := c.publish("s", `{"payload":1},{"payload":2},{"payload":3}`)
	c.records("point.created", "PUT "+point, `{"from":"earliest"}`)
	c.records("point.committed", "POST "+point+"/commit", `{"offset":2}`)
	c.records("point.reset", "POST "+point+"/align", `{"locked":[-1,0],"offsets":[{"partition":0,"offset":0,"messageId":`+first.String()+`}]}`)
	c.records("point.reset", "POST "+point+"/reset", `{"from":"1"}`)
	c.records("point.altered", "POST "+point+"/fail", `{"offset":1}`)
	c.records("point.altered", "POST "+point+"/skip", `{"offset":1}`)
	c.records("point.altered", "PATCH "+point, `{"paused":"repair"}`)
	c.records("point.deleted", "DELETE "+point, "")

	text := header{"Content-Type": "text/plain"}
	c.records("channel.declared", "PUT /ds/notes", "", text)
	c.records("message.published", "POST /ds/notes", "x", text)
	c.records("channel.deleted", "DELETE /ds/notes", "")
}

func (c *actorCheck) connectors() {
	c.sql(`create table watermill_t ("offset" bigint, uuid text, payload json, metadata json, transaction_id xid8);
		insert into watermill_t values (7, 'u', '1', '{"a": "\u0000"}', pg_current_xact_id())`)
	c.records("relay.declared", "PUT /v1/relays/r", `{"table":"watermill_t","channel":"s","from":"earliest"}`)
	// The relay sees the row only after all older transactions have ended, also those of other tests on this server.
	require.Eventually(c.t, func() bool { return contains(c.call("POST", "/v1/relays/r/skip", `{"offset":6}`).body, "next row, 7,") }, timeout, 10*time.Millisecond)
	c.records("relay.skipped", "POST /v1/relays/r/skip", `{"offset":7}`)
	c.records("relay.deleted", "DELETE /v1/relays/r", "")

	target := "nats" + strings.TrimPrefix(c.url, "http") + "/S" // the broker itself, which takes nothing over NATS
	c.records("mirror.declared", "PUT /v1/mirrors/m", `{"stream":"s","target":"`+target+`"}`)
	c.records("mirror.skipped", "POST /v1/mirrors/m/skip", `{"offset":0}`)
	c.records("mirror.deleted", "DELETE /v1/mirrors/m", "")

	c.records("schedule.declared", "PUT /v1/schedules/leap", `{"cron":"0 0 29 2 *","channel":"q","payload":1}`)
	c.records("message.published", "POST /v1/schedules/leap/run", "")
	c.records("schedule.declared", "PATCH /v1/schedules/leap", `{"paused":"maintenance"}`)
	c.records("schedule.deleted", "DELETE /v1/schedules/leap", "")
}

func (c *actorCheck) administration() {
	const projection = "POST /v1/projections/consumers/"
	c.records("config.applied", "POST /v1/config/apply", `{"channels":{"configured":{}}}`)
	c.records("log.named", "PATCH /v1/log/identity", `{"name":"production"}`)
	seal := read[api.SealResult](c.must(200, "POST", "/v1/log/seal", "")).Seal
	c.records("log.archived", "POST /v1/log/archived", fmt.Sprintf(`{"from":1,"to":%d,"events":1,"file":"f","sha256":%q,"digest":%[2]q}`, seal.To, seal.Digest))
	c.records("projection.stopped", projection+"stop", "")
	for verb, kind := range map[string]string{"retry": "projection.retried", "skip": "projection.skipped"} {
		c.sql(`update leat.projections set failed_position = position + 1, failed_at = now(), error = 'test' where name = 'consumers'`)
		c.records(kind, projection+verb, "")
	}
	c.records("projection.started", projection+"start", "")
	c.records("projection.rebuild_started", projection+"rebuild", "")
	c.records("views.rebuild_started", "POST /v1/views/rebuild?wait=1m", "")
}

func (c *actorCheck) users() {
	c.records("user.created", "POST /v1/users", `{"name":"bob","role":"auditor"}`)
	c.records("user.altered", "PATCH /v1/users/bob", `{"role":"operator"}`)
	token := read[api.Token](c.records("token.created", "POST /v1/users/bob/tokens", `{"label":"web"}`))
	c.records("token.revoked", "DELETE /v1/tokens/"+token.ID, "")
	c.records("user.deleted", "DELETE /v1/users/bob", "")
	cookie, _, _ := strings.Cut(c.records("user.logged_in", "POST /v1/session", "").header.Get("Set-Cookie"), ";")
	c.as = header{"Cookie": cookie, "Origin": c.url}
	c.records("user.logged_out", "DELETE /v1/session", "")
}

func (c *actorCheck) sql(statement string) {
	c.t.Helper()
	_, err := c.pool.Exec(c.t.Context(), statement)
	require.NoError(c.t, err)
}
