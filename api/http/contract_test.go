package httpapi_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/access"
	"leat/api/durable"
	httpapi "leat/api/http"
	"leat/eventstore/spec"
)

// contract is the served OpenAPI document, with which the test validates responses.
type contract struct {
	t        *testing.T
	doc      map[string]any
	compiler *jsonschema.Compiler
	seen     map[string]bool // operations with a valid response so far
}

const documentURL = "mem:///openapi.json"

func loadContract(t *testing.T, s site) *contract {
	t.Helper()
	r := s.must(http.StatusOK, http.MethodGet, "/openapi.json", "")
	parsed, err := jsonschema.UnmarshalJSON(bytes.NewReader(r.body))
	require.NoError(t, err)
	// The document allows the fields of later releases, but has to describe all that this one sends.
	for _, schema := range parsed.(map[string]any)["components"].(map[string]any)["schemas"].(map[string]any) {
		schema.(map[string]any)["additionalProperties"] = false
	}
	compiler := jsonschema.NewCompiler()
	compiler.DefaultDraft(jsonschema.Draft2020)
	require.NoError(t, compiler.AddResource(documentURL, parsed))
	return &contract{t: t, doc: parsed.(map[string]any), compiler: compiler, seen: map[string]bool{}}
}

// operations returns all operations, such as "GET /v1/channels".
func (c *contract) operations() (list []string) {
	for path, item := range c.doc["paths"].(map[string]any) {
		for method := range item.(map[string]any) {
			list = append(list, strings.ToUpper(method)+" "+path)
		}
	}
	slices.Sort(list)
	return list
}

// find returns the document's path for a request. It prefers literal segments.
func (c *contract) find(path string) string {
	path, _, _ = strings.Cut(path, "?")
	if _, ok := c.doc["paths"].(map[string]any)[path]; ok {
		return path
	}
	for template := range c.doc["paths"].(map[string]any) {
		pattern := "^" + regexp.MustCompile(`\\\{\w+\\\}`).ReplaceAllString(regexp.QuoteMeta(template), `[^/]+`) + "$"
		if regexp.MustCompile(pattern).MatchString(path) {
			return template
		}
	}
	c.t.Fatalf("the document has no path for %s", path)
	return ""
}

// check validates a response with the schema from the document.
func (c *contract) check(method, path string, r reply) {
	c.t.Helper()
	template := c.find(path)
	escape := strings.NewReplacer("~", "~0", "/", "~1").Replace
	status := strconv.Itoa(r.status)
	media, _, err := mime.ParseMediaType(r.header.Get("Content-Type"))
	require.True(c.t, err == nil || len(r.body) == 0, "%s %s: %v", method, path, err)
	if media == api.ContentProblem {
		status = "default"
	}
	operation := c.doc["paths"].(map[string]any)[template].(map[string]any)[strings.ToLower(method)].(map[string]any)
	response, ok := operation["responses"].(map[string]any)[status].(map[string]any)
	require.True(c.t, ok, "%s %s: status %s is not in the document", method, template, status)
	c.seen[method+" "+template] = true
	if len(r.body) == 0 {
		require.Empty(c.t, response["content"])
		return
	}
	require.Contains(c.t, response["content"], media)
	if !strings.HasSuffix(media, "json") {
		return
	}
	schema, err := c.compiler.Compile(documentURL + "#/paths/" + escape(template) + "/" + strings.ToLower(method) +
		"/responses/" + status + "/content/" + escape(media) + "/schema")
	require.NoError(c.t, err)
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(r.body))
	require.NoError(c.t, err)
	require.NoError(c.t, schema.Validate(value), "%s %s: %s", method, path, r.body)
	require.NotRegexp(c.t, zonedTime, string(r.body), "%s %s has a time that is not in UTC", method, path)
}

// zonedTime matches a field whose time is not in UTC. CI runs in another zone.
var zonedTime = regexp.MustCompile(`"\w+":"\d{4}-\d\d-\d\dT[\d:.]+[+-](0[1-9]|1\d):\d\d"`)

// The document contains exactly the existing routes, and the response of each route matches
// its schema.
func TestContract(t *testing.T) {
	t.Parallel()
	callAllRoutes(t, func(_ *contract, _, _, body string) string { return body })
}

// callAllRoutes calls each route, with the bodies that rewrite returns, and checks the responses.
func callAllRoutes(t *testing.T, rewrite func(c *contract, method, path, body string) string) {
	t.Helper()
	s := setup(t)
	c := loadContract(t, s)

	var routes []string
	for _, r := range httpapi.GinRoutes() {
		if r.Method != http.MethodHead && !strings.HasPrefix(r.Path, durable.Root) { // Durable Streams has its own specification
			routes = append(routes, r.Method+" "+regexp.MustCompile(`:(\w+)`).ReplaceAllString(r.Path, "{$1}"))
		}
	}
	slices.Sort(routes)
	require.Equal(t, routes, c.operations())

	call := func(status int, method, path, body string) reply {
		t.Helper()
		r := s.must(status, method, path, rewrite(c, method, path, body))
		c.check(method, path, r)
		return r
	}
	call(201, "PUT", "/v1/channels/q", `{"policy":{"maxDeliveries":1}}`)
	call(200, "PUT", "/v1/channels/q", `{"policy":{"maxDeliveries":1}}`)
	call(200, "PUT", "/v1/channels/q", `{}`)
	call(409, "PUT", "/v1/channels/q", `{"policy":{"maxDeliveries":2}}`)
	call(200, "PATCH", "/v1/channels/q", `{"policy":{"nonRetryable":["A"]}}`)
	call(422, "PATCH", "/v1/channels/q", `{"policy":{"lease":"0s"}}`)
	published := call(201, "POST", "/v1/channels/q/messages?partial=true",
		`{"messages":[{"payload":{"a":1},"routingKey":"k","headers":{"h":1},"ttl":"1h"},{"payload":1,"priority":77},{"payloadBase64":"","delay":"1h"}]}`)
	id := read[api.PublishResult](published).Messages[0].MessageID.String()
	call(422, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"priority":77},{"payload":1,"priority":77}]}`)
	call(200, "GET", "/v1/channels", "")
	call(200, "GET", "/v1/channels/q", "")
	call(404, "GET", "/v1/channels/nope", "")
	call(200, "GET", "/v1/queues/q/messages", "")
	call(400, "GET", "/v1/queues/q/consume?prefetch=5&lease=30s&routingKeys=a&routingKeys=b", "")
	call(422, "GET", "/v1/queues/q/consume?prefetch=0&lease=soon", "")
	d := read[api.PollResult](call(200, "POST", "/v1/queues/q/poll", `{}`)).Deliveries[0]
	call(200, "POST", "/v1/queues/q/poll", `{}`)
	call(200, "GET", "/v1/queues/q/messages?state=inFlight&payload=false", "")
	call(200, "GET", "/v1/messages/"+id, "")
	call(200, "POST", "/v1/queues/q/extend", `{"receipts":["`+d.Receipt+`","1:1"]}`)
	call(200, "POST", "/v1/queues/q/release", `{"receipts":["`+d.Receipt+`"]}`)
	d = read[api.PollResult](call(200, "POST", "/v1/queues/q/poll", `{"wait":"5s"}`)).Deliveries[0]
	call(200, "POST", "/v1/queues/q/nack", `{"receipts":["`+d.Receipt+`"],"reason":"because","errorClass":"A"}`)
	call(200, "POST", "/v1/queues/q/ack", `{"receipts":["`+d.Receipt+`"]}`)
	call(200, "GET", "/v1/queues/q/dead-letters", "")
	call(200, "GET", "/v1/dead-letters?by=routingKey", "")
	call(200, "GET", "/v1/channels?limit=1&sort=dead&rates=true", "")
	call(200, "POST", "/v1/queues/q/dead-letters/recover", `{"ids":[`+id+`,`+id+`7]}`)
	call(200, "POST", "/v1/queues/q/dead-letters/recover", `{"filter":{"routingKey":"k"},"ttl":"1h"}`)
	call(422, "POST", "/v1/queues/q/dead-letters/recover", `{"ids":[]}`)
	call(200, "POST", "/v1/queues/q/dead-letters/purge", `{"all":true}`)
	call(201, "PUT", "/v1/channels/errors", `{}`)
	call(201, "PUT", "/v1/channels/moving", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false}}`)
	call(201, "POST", "/v1/channels/moving/messages", `{"messages":[{"payload":1}]}`)
	moved := read[api.PollResult](call(200, "POST", "/v1/queues/moving/poll", `{"wait":"5s"}`)).Deliveries[0]
	call(200, "POST", "/v1/queues/moving/nack", `{"receipts":["`+moved.Receipt+`"],"action":"deadLetter","reason":"because"}`)
	call(200, "GET", "/v1/queues/errors/messages", "")
	call(200, "POST", "/v1/queues/errors/dead-letters/return", `{"ids":[`+id+`]}`)
	call(200, "POST", "/v1/queues/errors/dead-letters/return", `{"filter":{"from":"moving","reason":"rejected"}}`)
	call(200, "POST", "/v1/queues/errors/dead-letters/return", `{"filter":{"detail":"","diedAfter":"2020-01-01T00:00:00Z"},"to":"moving"}`)
	call(422, "POST", "/v1/queues/errors/dead-letters/return", `{"filter":{"from":""}}`)
	call(201, "PUT", "/v1/channels/wrong", `{}`)
	call(201, "POST", "/v1/channels/wrong/messages", `{"messages":[{"payload":1}]}`)
	wrong := read[api.PollResult](call(200, "POST", "/v1/queues/wrong/poll", `{"wait":"5s"}`)).Deliveries[0]
	call(200, "POST", "/v1/queues/wrong/nack", `{"receipts":["`+wrong.Receipt+`"],"action":"deadLetter"}`)
	for _, status := range []int{201, 409} {
		call(status, "POST", "/v1/queues/wrong/dead-letters/"+wrong.MessageID.String()+"/correct", `{"payload":2}`)
	}
	call(200, "GET", "/v1/messages/"+id, "")
	call(200, "GET", "/v1/messages/"+id+"/history", "")
	call(200, "GET", "/v1/messages/"+id+"/history?lineage=false", "")
	call(200, "GET", "/v1/messages/"+id+"/lineage", "")
	call(404, "GET", "/v1/messages/999999/lineage", "")
	call(200, "GET", "/v1/messages/"+id+"/flow", "")
	call(200, "GET", "/v1/flows", "")
	call(200, "GET", "/v1/events", "")
	call(200, "GET", "/v1/events?limit=1", "")
	call(404, "POST", "/v1/config/plan", "")
	call(200, "POST", "/v1/config/plan?prune=true", `{"channels":{"q":{"mode":"fifo"}}}`)
	call(200, "POST", "/v1/config/apply", `{"channels":{"configured":{}}}`)
	call(409, "POST", "/v1/config/apply", `{"channels":{"configured":{"kind":"stream"}}}`)
	call(400, "POST", "/v1/config/apply", `{"chanels":{}}`)
	call(200, "GET", "/v1/config", "")
	call(200, "GET", "/v1/config/history", "")
	call(200, "GET", "/v1/status", "")
	call(200, "GET", "/v1/doctor", "")
	call(200, "GET", "/v1/overview", "")
	call(200, "GET", "/v1/topology", "")
	call(200, "GET", "/v1/log", "")
	call(200, "GET", "/v1/stats?channel=q&step=1m&wait=1m&minPosition="+id, "")
	call(422, "GET", "/v1/stats?from=2026-01-01T00:00:00Z&to=2025-01-01T00:00:00Z", "")
	call(200, "GET", "/v1/consumers?wait=1m&minPosition="+id, "")
	call(200, "GET", "/v1/failures?limit=5&wait=1m&minPosition="+id, "")
	call(200, "GET", "/v1/projections", "")
	for _, verb := range []string{"stop", "start", "rebuild", "retry", "skip"} {
		call(200, "POST", "/v1/projections/statistics/"+verb, "")
		call(404, "POST", "/v1/projections/nothing/"+verb, "{}")
	}
	call(200, "GET", "/v1/log/identity", "")
	call(200, "PATCH", "/v1/log/identity", `{"name":"production"}`)
	call(422, "PATCH", "/v1/log/identity", `{"name":"two\nlines"}`)
	call(200, "POST", "/v1/log/verify", "")
	sealed := read[api.SealResult](call(200, "POST", "/v1/log/seal", "")).Seal
	call(200, "POST", "/v1/log/verify?expect="+sealed.Digest, "")
	call(200, "GET", "/v1/log/transactions?from=1&to="+sealed.To.String(), "")
	call(422, "GET", "/v1/log/transactions?from=2&to=1", "")
	call(200, "GET", "/v1/log/segments?from=1&to="+sealed.To.String(), "")
	call(200, "GET", "/v1/log/checkpoint?since=1", "")
	call(422, "GET", "/v1/log/checkpoint?since=-1", "")
	call(200, "GET", "/v1/messages/"+id+"/proof?since=1", "")
	call(404, "GET", "/v1/messages/999999/proof", "")
	archived := `{"from":1,"to":` + sealed.To.String() + `,"events":1,"file":"f","sha256":"` + sealed.Digest + `","digest":"`
	first := call(200, "POST", "/v1/log/archived", archived+sealed.Digest+`"}`)
	require.Equal(t, first.body, call(200, "POST", "/v1/log/archived", archived+sealed.Digest+`"}`).body)
	call(422, "POST", "/v1/log/archived", archived+sealed.Digest[1:]+sealed.Digest[:1]+`"}`)
	call(422, "POST", "/v1/log/archived", archived+`"}`)
	call(404, "POST", "/v1/log/archive/takeover", "")
	call(204, "PUT", "/v1/log/archives/a", `{"location":"/backup","from":1,"to":1}`)
	call(422, "PUT", "/v1/log/archives/a", `{"location":"/backup","from":2,"to":1}`)
	call(422, "PUT", "/v1/log/archives/A", `{"location":"/backup","from":1,"to":1}`)
	call(200, "POST", "/v1/log/archives/a/erasures", `{"progress":[{"id":1,"selected":[1],"residues":[]},{"id":1,"done":true}]}`)
	call(200, "GET", "/v1/status", "")
	call(200, "DELETE", "/v1/log/archives/a", "")
	call(404, "DELETE", "/v1/log/archives/a", "")
	call(422, "POST", "/v1/log/verify?expect=7&cursor=x", "")
	call(200, "POST", "/v1/views/verify", "")
	call(200, "POST", "/v1/views/rebuild", "")
	for _, path := range []string{"/v1/channels", "/v1/channels/q", "/v1/queues/q/messages", "/v1/queues/q/dead-letters", "/v1/messages/" + id} {
		call(200, "GET", path+"?asOf="+id, "")
		call(409, "GET", path+"?asOf=99999999", "")
		call(422, "GET", path+"?asOf=then", "")
	}
	call(200, "GET", "/v1/circuits?asOf="+id, "")
	call(404, "GET", "/v1/circuits?channel=q&asOf=2020-01-01T00:00:00Z", "")
	call(200, "GET", "/v1/channels/q/deletion", "")
	call(200, "POST", "/v1/queues/q/purge", "")
	call(200, "POST", "/v1/queues/q/restore", `{"ids":[`+id+`],"dryRun":true}`)
	call(422, "POST", "/v1/queues/q/restore", `{"events":[1]}`)
	call(200, "POST", "/v1/queues/q/retry", `{}`)
	call(422, "POST", "/v1/queues/q/retry", `{"routingKey":""}`)
	call(200, "POST", "/v1/queues/q/cancel", `{"routingKey":"k"}`)
	call(422, "POST", "/v1/queues/q/cancel", `{}`)
	call(200, "POST", "/v1/transactions", `{"cancel":[{"queue":"q","routingKey":"k"}]}`)
	for _, verb := range []string{"release", "disconnect"} {
		call(201, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"routingKey":"`+verb+`"}]}`)
		call(200, "POST", "/v1/queues/q/poll", `{"consumer":"hung","wait":"20s"}`)
		call(200, "POST", "/v1/queues/q/consumers/"+verb, `{"consumer":"hung"}`)
		call(404, "POST", "/v1/queues/q/consumers/"+verb, `{"consumer":"hung"}`)
	}
	call(200, "POST", "/v1/queues/q/purge", "")
	call(201, "PUT", "/v1/channels/e", `{"kind":"exchange","type":"headers"}`)
	call(200, "GET", "/v1/channels/e", "")
	call(201, "PUT", "/v1/channels/f", `{"mode":"fifo","policy":{"deadLetterTo":"e","circuit":{"threshold":2}}}`)
	call(200, "GET", "/v1/channels", "")
	link := call(201, "PUT", "/v1/links", `{"source":"e","target":"q","match":{"headers":{"a":1}},"rewriteKey":"k"}`)
	call(200, "PUT", "/v1/links", `{"source":"e","target":"q","match":{"headers":{"a":1}}}`)
	call(409, "PUT", "/v1/links", `{"source":"q","target":"e"}`)
	call(200, "GET", "/v1/links?source=e&limit=1", "")
	at := "/v1/links/" + read[api.Link](link).ID.String()
	call(200, "GET", at, "")
	call(200, "PATCH", at, `{"rewriteKey":null,"enabled":false}`)
	call(204, "DELETE", at, "")
	call(404, "DELETE", at, "")
	call(409, "DELETE", "/v1/channels/e", "")
	call(201, "POST", "/v1/channels/f/messages", `{"messages":[{"routingKey":"k","payload":1},{"routingKey":"k","payload":2}]}`)
	call(200, "POST", "/v1/queues/f/circuits/open?routingKey=", "")
	call(200, "POST", "/v1/queues/f/circuits/k/open", "")
	waiting := "/v1/queues/q/messages/" + read[api.PublishResult](call(201, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1}]}`)).Messages[0].MessageID.String()
	call(200, "PATCH", waiting, `{"priority":1,"delay":"1h"}`)
	call(422, "PATCH", waiting, `{}`)
	call(204, "DELETE", waiting, "")
	call(409, "DELETE", waiting, "")
	call(200, "GET", "/v1/circuits?limit=1", "")
	call(200, "GET", "/v1/circuits?channel=f&state=open&routingKey=k", "")
	call(422, "POST", "/v1/queues/f/circuits/open", "")
	call(200, "POST", "/v1/queues/f/circuits/close?routingKey=", "")
	call(200, "POST", "/v1/queues/f/circuits/k/close", `{"recover":true}`)
	call(200, "POST", "/v1/queues/f/circuits/close-all", `{"recover":true,"exceptSkipped":true}`)
	call(201, "PUT", "/v1/channels/s", `{"kind":"stream","policy":{"retention":{"age":"1h"}}}`)
	call(200, "GET", "/v1/channels/s", "")
	call(200, "GET", "/v1/channels", "")
	call(201, "POST", "/v1/channels/s/messages", `{"messages":[{"routingKey":"k","payload":1},{"payloadBase64":"AA=="},{"payload":3}]}`)
	call(200, "GET", "/v1/streams/s/messages?limit=1", "")
	call(409, "GET", "/v1/streams/s/messages?from=9", "")
	call(404, "GET", "/v1/streams/q/subscribe", "")
	call(201, "PUT", "/v1/streams/s/points/p", `{"from":"earliest"}`)
	call(201, "PUT", "/v1/streams/s/points/g", `{"partitions":2}`)
	call(200, "PUT", "/v1/streams/s/points/p", "")
	call(409, "PUT", "/v1/streams/s/points/p", `{"partitions":2}`)
	call(200, "GET", "/v1/streams/s/points", "")
	call(200, "GET", "/v1/streams/s/points/g", "")
	call(200, "POST", "/v1/streams/s/points/p/commit", `{"offset":2}`)
	call(409, "POST", "/v1/streams/s/points/p/commit", `{"offset":1}`)
	call(200, "POST", "/v1/streams/s/points/p/reset/plan", `{"from":"earliest"}`)
	call(200, "POST", "/v1/streams/s/points/p/reset", `{"from":"1"}`)
	call(200, "POST", "/v1/streams/s/points/p/align", `{"locked":[-1]}`)
	call(200, "POST", "/v1/streams/s/points/p/keys", `{"allKeys":true}`)
	call(200, "POST", "/v1/streams/s/points/p/fail", `{"offset":1}`)
	call(200, "PUT", "/v1/streams/s/points/p", `{"match":{}}`)
	call(201, "PUT", "/v1/streams/s/points/f", `{"from":"earliest","match":{"pattern":"#"}}`)
	call(200, "POST", "/v1/streams/s/points/f/skip", `{"offset":0}`)
	call(200, "GET", "/v1/streams/s/points/f?minOffset=0", "")
	call(200, "PATCH", "/v1/channels/s", `{"policy":{"versioned":true}}`)
	call(200, "POST", "/v1/transactions", `{"publish":[{"channel":"s","messages":[{"routingKey":"v","payload":1}]}]}`)
	call(409, "POST", "/v1/channels/s/messages", `{"messages":[{"routingKey":"v","payload":1,"expectedVersion":0}]}`)
	call(200, "GET", "/v1/streams/s/keys", "")
	call(200, "GET", "/v1/streams/s/keys/v", "")
	call(200, "PATCH", "/v1/streams/s/points/p", `{"paused":"repair"}`)
	call(422, "PATCH", "/v1/streams/s/points/p", `{}`)
	call(204, "DELETE", "/v1/streams/s/points/p", "")
	_, err := s.pool.Exec(t.Context(), `create table watermill_t ("offset" bigint, uuid text, payload json, metadata json, transaction_id xid8)`)
	require.NoError(t, err)
	call(404, "GET", "/v1/outboxes/shop", "")
	call(201, "PUT", "/v1/channels/leat-outbox.shop", `{"kind":"stream"}`)
	call(422, "PUT", "/v1/outboxes/shop/report", `{"waiting":-1}`)
	call(204, "PUT", "/v1/outboxes/shop/report", `{"waiting":1,"refusedRows":[{"row":1,"channel":"q","error":"full"}],"forwardedUntil":"2020-01-01T00:00:00Z"}`)
	call(200, "GET", "/v1/outboxes/shop", "")

	call(201, "PUT", "/v1/relays/r", `{"topic":"t","channel":"s"}`)
	call(200, "PUT", "/v1/relays/r", `{"table":"watermill_t","channel":"s","every":"1s","from":"earliest"}`)
	call(409, "PUT", "/v1/relays/r", `{"topic":"t","channel":"q"}`)
	call(422, "PUT", "/v1/relays/r", `{"channel":"q"}`)
	call(200, "GET", "/v1/relays", "")
	_, err = s.pool.Exec(t.Context(), `insert into watermill_t values (7, 'u', '1', '{"a": "\u0000"}', pg_current_xact_id())`)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return read[api.Relay](s.must(200, "GET", "/v1/relays/r", "")).Lag == 1 }, timeout, 10*time.Millisecond)
	call(200, "GET", "/v1/relays/r", "")
	// The relay sees the row only after all older transactions have ended, also those of other tests on this server.
	require.Eventually(t, func() bool { return contains(s.call("POST", "/v1/relays/r/skip", `{"offset":6}`).body, "next row, 7,") }, timeout, 10*time.Millisecond)
	call(422, "POST", "/v1/relays/r/skip", `{"offset":6}`)
	call(200, "POST", "/v1/relays/r/skip", `{"offset":7}`)
	call(204, "DELETE", "/v1/relays/r", "")
	call(201, "PUT", "/v1/mirrors/m", `{"stream":"s","target":"nats://127.0.0.1:1/S","from":"latest"}`)
	call(200, "PUT", "/v1/mirrors/m", `{"log":true,"target":"kafka+tls://u:LEAT_MIRROR_X@127.0.0.1:1,127.0.0.1:2/s.1"}`)
	call(200, "PUT", "/v1/mirrors/m", `{"log":true,"target":"kafka://u:LEAT_MIRROR_X@127.0.0.1:1/s?sasl=scram-sha-256"}`)
	call(422, "PUT", "/v1/mirrors/m", `{"stream":"s","target":"nats://u:s3cr3t@127.0.0.1/S"}`)
	call(422, "PUT", "/v1/mirrors/m", `{"stream":"s","log":true,"target":"nats://127.0.0.1/S"}`)
	call(200, "GET", "/v1/mirrors", "")
	call(200, "GET", "/v1/mirrors/m", "")
	call(422, "POST", "/v1/mirrors/m/skip", `{"offset":6}`)
	call(200, "POST", "/v1/mirrors/m/skip", `{"offset":1}`)
	call(204, "DELETE", "/v1/mirrors/m", "")
	call(201, "PUT", "/v1/schedules/s", `{"cron":"* * * * * *","channel":"q","payload":1}`)
	call(200, "PUT", "/v1/schedules/s", `{"cron":"* * * * * *","zone":"Europe/Berlin","channel":"q","payloadBase64":"AA==","ttl":"1h"}`)
	call(422, "PUT", "/v1/schedules/s", `{"cron":"never","channel":"q","payload":1}`)
	call(200, "PATCH", "/v1/schedules/s", `{"paused":"audit"}`)
	call(422, "PATCH", "/v1/schedules/s", `{}`)
	call(404, "PATCH", "/v1/schedules/none", `{"paused":""}`)
	call(200, "GET", "/v1/schedules", "")
	call(200, "GET", "/v1/schedules/s", "")
	call(201, "POST", "/v1/schedules/s/run", "")
	call(404, "POST", "/v1/schedules/none/run", "")
	call(204, "DELETE", "/v1/schedules/s", "")
	call(404, "DELETE", "/v1/schedules/s", "")
	call(200, "POST", "/v1/republishes", `{"source":"q","target":"s","key":"k","dryRun":true}`)
	republish := call(200, "POST", "/v1/republishes", `{"source":"q","target":"s","since":"2020-01-01T00:00:00Z","rate":1000}`)
	call(404, "POST", "/v1/republishes", `{"source":"q","target":"none"}`)
	call(422, "POST", "/v1/republishes", `{"source":"q","target":"s","fromOffset":1}`)
	call(200, "GET", "/v1/republishes?limit=1", "")
	republished := strconv.FormatInt(int64(read[api.Republish](republish).ID), 10)
	call(200, "GET", "/v1/republishes/"+republished, "")
	call(404, "GET", "/v1/republishes/1", "")
	call(200, "POST", "/v1/republishes/"+republished+"/resume", "")
	call(404, "POST", "/v1/republishes/x/resume", "")
	call(200, "POST", "/v1/find", `{"routingKey":"k","headers":{"h":"1"},"channels":"q.#","from":1}`)
	call(400, "POST", "/v1/find", `{"channels":"q"}`)
	call(404, "POST", "/v1/find", `{"channels":"nowhere","dedupId":"x"}`)
	call(422, "POST", "/v1/reconcile", `{"source":"q","target":"q"}`)
	call(404, "POST", "/v1/reconcile", `{"source":"q","target":"nowhere"}`)
	call(201, "PUT", "/v1/channels/effects", `{}`)
	call(200, "POST", "/v1/reconcile", `{"source":"q","target":"effects","within":"1us","match":{"pattern":"#"}}`)
	call(200, "POST", "/v1/erase", `{"routingKey":"k","headers":{"h":1},"channel":"q","reason":"asked"}`)
	call(200, "POST", "/v1/erase", `{"messageIds":[`+id+`],"dryRun":true}`)
	call(400, "POST", "/v1/erase", `{"channel":"q"}`)
	call(404, "POST", "/v1/erase", `{"messageIds":[99999999]}`)
	call(200, "GET", "/v1/messages/"+id, "")
	call(200, "GET", "/v1/messages/"+id+"/history", "")
	call(204, "DELETE", "/v1/channels/q?force=true", "")
	call(200, "GET", "/v1/session", "")
	call(201, "POST", "/v1/session", "")
	call(204, "DELETE", "/v1/session", "")
	call(404, "GET", "/v1/session/oidc", "")
	call(409, "POST", "/v1/users", `{"name":"ann","role":"admin"}`)
	ann := read[api.User](call(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`))
	call(401, "GET", "/v1/users", "")
	s.as = bearer(ann.Token)
	call(201, "POST", "/v1/users", `{"name":"bob","permissions":[{"channels":"orders.#","rights":["read"]}]}`)
	call(200, "GET", "/v1/users", "")
	call(200, "GET", "/v1/users/bob", "")
	call(200, "PATCH", "/v1/users/bob", `{"disabled":true}`)
	token := read[api.Token](call(201, "POST", "/v1/users/bob/tokens", `{"label":"web","ttl":"1h"}`))
	call(200, "GET", "/v1/tokens?user=bob", "")
	call(204, "DELETE", "/v1/tokens/"+token.ID, "")
	call(204, "DELETE", "/v1/users/bob", "")
	call(404, "DELETE", "/v1/users/bob", "")
	call(201, "POST", "/v1/tickets", "")
	for _, path := range []string{"/livez", "/readyz", "/readyz?verbose", "/openapi.json", "/metrics"} {
		call(200, "GET", path, "")
	}
	for _, operation := range c.operations() {
		require.True(t, c.seen[operation], "no answer of %s was checked", operation)
	}
}

// The schemas refuse invalid responses.
func TestContractRefuses(t *testing.T) {
	t.Parallel()
	c := loadContract(t, setup(t))
	schema, err := c.compiler.Compile(documentURL + "#/components/schemas/Delivery")
	require.NoError(t, err)
	for _, text := range []string{`{}`, `7`, `{"receipt":1}`} {
		value, err := jsonschema.UnmarshalJSON(strings.NewReader(text))
		require.NoError(t, err)
		require.Error(t, schema.Validate(value), "%s", text)
	}
}

// Each example of the document matches its schema, and the broker accepts it.
func TestDocumentExamples(t *testing.T) {
	t.Parallel()
	s := setup(t)
	c := loadContract(t, s)
	sent := 0
	send := func(status int, method, path string, replacements ...string) reply {
		t.Helper()
		operation := c.doc["paths"].(map[string]any)[c.find(path)].(map[string]any)[strings.ToLower(method)].(map[string]any)
		body := operation["requestBody"].(map[string]any)["content"].(map[string]any)["application/json"].(map[string]any)
		schema, err := c.compiler.Compile(documentURL + body["schema"].(map[string]any)["$ref"].(string))
		require.NoError(t, err)
		require.NoError(t, schema.Validate(body["example"]), path)
		text, err := json.Marshal(body["example"])
		require.NoError(t, err)
		sent++
		return s.must(status, method, path, strings.NewReplacer(replacements...).Replace(string(text)))
	}
	s.must(201, "PUT", "/v1/channels/events", `{"kind":"stream"}`)
	s.must(201, "POST", "/v1/channels/events/messages", `{"messages":[{"payload":1}]}`)
	send(201, "PUT", "/v1/streams/events/points/billing")
	send(200, "POST", "/v1/streams/events/points/billing/commit")
	send(201, "PUT", "/v1/channels/orders")
	send(201, "PUT", "/v1/links")
	send(201, "POST", "/v1/channels/orders/messages")
	receipt := read[api.PollResult](send(200, "POST", "/v1/queues/orders/poll")).Deliveries[0].Receipt
	send(200, "POST", "/v1/queues/orders/extend", "57:12", receipt)
	send(200, "POST", "/v1/transactions", "57:12", receipt)
	send(200, "POST", "/v1/queues/orders/ack")
	send(200, "POST", "/v1/queues/orders/nack")
	require.Equal(t, sent, bytes.Count(httpapi.Document("dev"), []byte(`"example":`)), "an example was not sent")
}

func TestDocumentListsErrorCodesOnce(t *testing.T) {
	t.Parallel()
	text := httpapi.Document("dev")
	var doc struct {
		Components struct {
			Schemas map[string]struct{ Description string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &doc))
	for code := range api.Codes() {
		require.Regexp(t, " "+string(code)+"[,.]", doc.Components.Schemas["Problem"].Description)
	}
	require.Equal(t, 1, bytes.Count(text, []byte("mirror_not_found")))
}

// oapi-codegen names an inline enum after its schema and its property, and generates nothing if that name is taken.
func TestDocumentGivesEachGoTypeItsOwnName(t *testing.T) {
	t.Parallel()
	type property struct {
		Enum   []string
		GoName string `json:"x-go-type-name"`
	}
	var doc struct {
		Components struct {
			Schemas map[string]struct{ Properties map[string]property }
		}
	}
	require.NoError(t, json.Unmarshal(httpapi.Document("dev"), &doc))
	taken := map[string]bool{}
	for name := range doc.Components.Schemas {
		taken[name] = true
	}
	for name, schema := range doc.Components.Schemas {
		for field, p := range schema.Properties {
			if p.Enum == nil {
				continue
			}
			goName := cmp.Or(p.GoName, name+strings.ToUpper(field[:1])+field[1:])
			require.False(t, taken[goName], "the enum %s.%s needs an x-go-type-name, because %s is taken", name, field, goName)
			taken[goName] = true
		}
	}
}

func TestDocumentSaysWhichRoutesNeedCredentials(t *testing.T) {
	t.Parallel()
	var doc struct {
		Security   []map[string][]string
		Components struct {
			SecuritySchemes map[string]struct{ Type, Scheme, Name string }
		}
		Paths map[string]map[string]struct{ Security json.RawMessage }
	}
	require.NoError(t, json.Unmarshal(httpapi.Document("dev"), &doc))
	var accepted []string
	for _, alternative := range doc.Security {
		for name := range alternative {
			scheme := doc.Components.SecuritySchemes[name]
			accepted = append(accepted, scheme.Type+" "+scheme.Scheme+scheme.Name)
		}
	}
	require.Equal(t, []string{"http bearer", "http basic", "apiKey " + access.Cookie, "mutualTLS "}, accepted)
	for route, need := range httpapi.Needs() {
		method, path, _ := strings.Cut(route, " ")
		want := ""
		if need == access.Everyone {
			want = "[]"
		}
		require.Equal(t, want, string(doc.Paths[path][strings.ToLower(method)].Security), route)
	}
}

// The database agrees with spec.PolicyPatch on the policy fields, their defaults, and the kinds of channel to which
// each applies.
func TestPolicyFieldsMatchTheDatabase(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, of := range []string{"", `"mode": "fifo"`, `"kind": "stream"`, `"kind": "exchange", "type": "topic"`} {
		channel := read[api.Channel](s.must(201, "PUT", "/v1/channels/c", "{"+of+"}"))
		values := spec.SettingsOf(channel.Policy)
		var columns, stored []string
		for _, field := range spec.PolicyFields() {
			if !slices.Contains(field.For, channel.Kind) && !slices.Contains(field.For, channel.Mode) {
				require.NotContains(t, values, field.Path)
				continue
			}
			columns = append(columns, field.Column)
			if strings.HasPrefix(field.Path, "expected") {
				require.NotContains(t, values, field.Path, "it is omitted while it is unset")
				continue
			}
			want := field.Default
			if d, err := time.ParseDuration(want); err == nil && want != "0" {
				want = d.String()
			} else if want == "" || want == "none" {
				want = "[]"
			}
			require.Equal(t, strings.Trim(want, `"`), strings.Trim(values[field.Path], `"`), field.Path)
		}
		require.NoError(t, s.pool.QueryRow(t.Context(), `
			select array_agg(s.name) from leat_core.channel_settings() s where leat_core.why_inapplicable($1, $2, s.scope) is null`,
			channel.Kind, channel.Mode).Scan(&stored))
		require.ElementsMatch(t, columns, stored, of)
		s.must(204, "DELETE", "/v1/channels/c", "")
	}
}
