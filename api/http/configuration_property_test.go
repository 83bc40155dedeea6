package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// drawFields draws a YAML object. Each field is written as "name: one | another", and is optional unless it begins with !.
func drawFields(t *rapid.T, fields ...string) string {
	var drawn []string
	for _, field := range fields {
		field, required := strings.CutPrefix(field, "!")
		name, values, _ := strings.Cut(field, ": ")
		if required || rapid.Bool().Draw(t, "has "+name) {
			drawn = append(drawn, name+": "+rapid.SampledFrom(strings.Split(values, " | ")).Draw(t, name))
		}
	}
	return "{" + strings.Join(drawn, ", ") + "}"
}

func drawConfiguration(t *rapid.T) string {
	const (
		long    = "7d | 1.5h | PT10M | 1h0.0000001s | 500w"
		objects = `{a: 1e2} | {b: "<é>", a: 1.50} | {a: -0, b: 1.0E-3} | {a: 12345678901234567890, b: null}`
	)
	queue := drawFields(t, "lease: 1d | 100.0004ms | 30s", "maxDeliveries: 0 | 010 | 5", "messageTtl: 0 | "+long, "dedupWindow: 0 | "+long,
		"paused: '' | false | true | the bank", "audited: yes | false", "producers: [] | [b, a, b] | 'a, b'", "nonRetryable: [] | [z, a, z]",
		"deadLetterTo: '' | d", "deadLetterKey: '' | 7", "publishRate: 0 | 0.123456789 | 1e3", "deliveryRate: -0.0 | 123456.789", "keyConcurrency: 0 | 3",
		"retry: {} | {jitter: 0.123456789} | {jitter: 1e-7, strategy: FIXED} | {baseDelay: 1m, maxDelay: 1d}",
		"limit: {} | {bytes: 10MB} | {messages: 5, overflow: drop-oldest}")
	link := drawFields(t, "!source: s", "!target: q", "rewriteKey: '' | k", "enabled: on | off",
		"match: {} | {type: All} | {type: exact, pattern: ''} | {type: topic, pattern: '#.#'} | {type: unmatched} | "+
			drawFields(t, "!type: headers", "!headers: "+objects, "mode: all | ANY"))
	payload := rapid.SampledFrom([]string{"!payload: run | null | '' | " + objects, "!payloadBase64: '' | AAE= | e30= | IDE="}).Draw(t, "payload")
	schedule := drawFields(t, "!cron: '@yearly' | ' 0  3 29 feb *'", "!channel: q", payload, "zone: '' | utc | europe/berlin", "routingKey: '' | 007",
		"contentType: text/plain | application/json | application/octet-stream", "headers: {} | null | "+objects, "priority: 0 | 3", "ttl: 0 | "+long,
		"overlap: allow | Skip", "paused: '' | false | true | the bank")
	user := drawFields(t, "role: Application | auditor", "claims: [] | [b=1, a=1, b=1]",
		"permissions: [] | [{channels: b, rights: [read, publish, read]}, {channels: A, rights: Consume}]")
	return fmt.Sprintf(`
channels: {d: {}, q: {policy: %s}, f: {mode: FIFO, policy: {circuit: %s}}, s: {kind: stream, policy: {retention: %s}}}
links: [%s]
schedules: {s: %s}
users: {u: %s}`,
		queue, drawFields(t, "enabled: no | yes", "coolDown: 0 | "+long), drawFields(t, "age: "+long, "bytes: 0 | 1GiB"), link, schedule, user)
}

// After a configuration file is applied to any prior state, planning the file, its stored copy or an export shows no
// changes.
func TestPlanAfterApplyIsEmpty_Long(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	files := 500
	if testing.Short() {
		files = 40
	}
	for seed := range files {
		file := rapid.Custom(drawConfiguration).Example(seed)
		s.apply(file, "prune")
		require.Empty(t, s.plan(file), file)
		require.Empty(t, s.plan(""), file)
		require.Empty(t, s.plan(string(s.must(200, "GET", "/v1/config", "").body)), file)
	}
}
