package httpapi_test

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"
	"golang.org/x/sync/errgroup"

	"leat/api"
	httpapi "leat/api/http"
	"leat/eventstore/domain"
)

// everything has each setting that a configuration can have.
const everything = `
channels:
  orders: {mode: fifo, policy: {lease: 1m, circuit: {threshold: 3}, deadLetterTo: dead}}
  dead: {}
  events: {kind: exchange, type: topic}
  log: {kind: stream, policy: {retention: {age: 720h, messages: 100}}}
  # These two lead to each other.
  jobs: {policy: {deadLetterTo: jobs-dead, nonRetryable: [bad, worse], audited: true}}
  jobs-dead: {policy: {deadLetterTo: jobs}}
links:
- {source: events, target: orders, match: {pattern: order.#}}
- {source: events, target: log, match: {pattern: "#"}, enabled: false}
- {source: jobs, target: dead, match: {type: headers, headers: {b: 1.50, a: null}, mode: any}, rewriteKey: ""}
relays:
  outbox: {topic: out, channel: orders, key: customer, every: 5s}
mirrors:
  audit: {log: true, target: "kafka://127.0.0.1:1/audit"}
  copy: {stream: log, target: "nats://127.0.0.1:1/LOG", from: latest}
schedules:
  nightly: {cron: 0 3 * * *, zone: Europe/Berlin, channel: jobs, payload: {do: report, all: [1, 2.50]}, headers: {b: 1, a: x}}
  bytes: {cron: 0 * * * *, channel: dead, payloadBase64: AAE=, ttl: 1h, overlap: skip, paused: audit}
  text: {cron: 0 0 * * *, channel: log, payload: [], contentType: application/cloudevents+json, priority: 0}
users:
  shop: {permissions: [{channels: orders, rights: [publish, consume]}, {channels: events.#, rights: [configure]}]}
  olga: {role: operator, claims: [groups=platform, email=o@example.org]}
  ann: {role: admin}
`

// planned returns the changes of a plan, one in each line.
func planned(r reply) string {
	var b strings.Builder
	for _, c := range read[api.Plan](r).Changes {
		fmt.Fprintf(&b, "%s %s %s", c.Action, c.Kind, c.Name)
		for _, s := range c.Settings {
			fmt.Fprintf(&b, " %s:%s>%s", s.Setting, string(s.From), string(s.To))
		}
		for _, refused := range c.Refused {
			fmt.Fprintf(&b, " %s", refused.Code)
		}
		b.WriteByte('\n')
	}
	return b.String()
}

func (s site) plan(file string, options ...string) string {
	s.t.Helper()
	return planned(s.must(http.StatusOK, "POST", "/v1/config/plan?"+strings.Join(options, "&"), file))
}

func (s site) apply(file string, options ...string) string {
	s.t.Helper()
	return planned(s.must(http.StatusOK, "POST", "/v1/config/apply?"+strings.Join(options, "&"), file))
}

// outbox makes a table as Watermill's SQL publisher does.
func (s site) outbox() {
	s.t.Helper()
	_, err := s.pool.Exec(s.t.Context(), `create table public.watermill_out ("offset" bigserial, uuid varchar(36), payload json, metadata json, transaction_id xid8)`)
	require.NoError(s.t, err)
}

// A plan changes nothing, and is empty after apply. Applying an export to an empty broker reproduces the original.
func TestConfigurationRoundTrip_Long(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.outbox()
	require.Equal(t, `create channel dead
create channel events kind:"queue">"exchange" type:>"topic"
create channel jobs policy.audited:false>true policy.deadLetterTo:"">"jobs-dead" policy.nonRetryable:[]>["bad","worse"]
create channel jobs-dead policy.deadLetterTo:"">"jobs"
create channel log kind:"queue">"stream" policy.retention.age:"0s">"720h0m0s" policy.retention.messages:0>100
create channel orders mode:"standard">"fifo" policy.circuit.threshold:1>3 policy.deadLetterTo:"">"dead" policy.lease:"30s">"1m0s"
create link events -> log topic "#" enabled:>false
create link events -> orders topic "order.#" enabled:>true
create link jobs -> dead headers any {"a":null,"b":1.50} enabled:>true rewriteKey:>""
create relay outbox channel:>"orders" every:>"5s" key:>"customer" table:>"watermill_out"
create mirror audit log:>true target:>"kafka://127.0.0.1:1/audit"
create mirror copy stream:>"log" target:>"nats://127.0.0.1:1/LOG"
create schedule bytes channel:>"dead" contentType:>"application/octet-stream" cron:>"0 * * * *" overlap:>"skip" paused:>"audit" payloadBase64:>"AAE=" ttl:>"1h0m0s" zone:>"UTC"
create schedule nightly channel:>"jobs" contentType:>"application/json" cron:>"0 3 * * *" headers:>{"a":"x","b":1} payload:>{"all":[1,2.50],"do":"report"} zone:>"Europe/Berlin"
create schedule text channel:>"log" contentType:>"application/cloudevents+json" cron:>"0 0 * * *" payload:>[] zone:>"UTC"
create user olga claims:>["email=o@example.org","groups=platform"] role:>"operator"
create user shop permissions:>[{"channels":"events.#","rights":["configure"]},{"channels":"orders","rights":["publish","consume"]}] role:>"application"
`, s.plan(everything))
	require.Empty(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels", "")).Channels)

	s.apply(everything)
	require.Empty(t, s.plan(everything))
	require.Empty(t, s.plan(""))
	export := string(s.must(200, "GET", "/v1/config", "").body)
	require.Empty(t, s.plan(export))

	other := setupUsers(t)
	other.outbox()
	other.apply(export)
	require.JSONEq(t, export, string(other.must(200, "GET", "/v1/config", "").body))
}

// Manual changes are reported as drift, and applying the file resets the settings that it omits to their defaults.
func TestConfigurationDrift_Long(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.outbox()
	status := func() *api.Applied { return read[api.Status](s.must(200, "GET", "/v1/status", "")).Configuration }
	require.Nil(t, status())
	require.Equal(t, domain.NotFound, s.must(404, "POST", "/v1/config/plan", "").problem().Code)
	s.apply(everything)
	require.Zero(t, status().Drift)

	s.must(200, "PATCH", "/v1/channels/orders", `{"policy":{"lease":"2m","maxDeliveries":9}}`)
	s.must(204, "DELETE", "/v1/relays/outbox", "")
	s.must(200, "PATCH", "/v1/users/shop", `{"permissions":[]}`)
	s.declare("by-hand", `{}`)                                                            // not drift, because no file has ever declared it
	s.must(200, "PATCH", "/v1/channels/jobs", `{"policy":{"paused":"the bank is down"}}`) // pausing a queue is not configuration drift
	require.Equal(t, 3, status().Drift)
	require.Regexp(t, `(?m)^leat_config_drift 3$`, string(s.must(200, "GET", "/metrics", "").body))
	differences := s.plan("")
	require.Contains(t, differences, `change channel orders policy.lease:"2m0s">"1m0s" policy.maxDeliveries:9>20`)
	require.Equal(t, differences, s.apply(""))
	require.Empty(t, s.plan(""))
	require.Zero(t, status().Drift)
	require.Contains(t, string(s.must(200, "GET", "/v1/channels/jobs", "").body), "the bank is down")
}

// Applying a configuration deletes a resource only if an earlier configuration declared it and pruning is requested.
// Deleting messages also requires force. If any change is impossible, none is made.
func TestConfigurationDeletesNothing(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("by-hand", `{}`)
	s.apply(`channels: {a: {}, b: {}, c: {mode: fifo}, s: {kind: stream}}`)
	s.publish("a", `{"payload":1}`)
	s.publish("s", `{"payload":1}`)
	s.publish("s", `{"payload":2}`)

	kept := "keep channel a\nkeep channel b\n"
	require.Equal(t, kept, s.apply(`channels: {c: {mode: fifo}, s: {kind: stream}}`))
	require.Equal(t, kept, s.plan(`channels: {c: {mode: fifo}, s: {kind: stream}}`), "they are not forgotten")
	require.Equal(t, "create link c -> b enabled:>true\n", s.plan(`links: [{source: c, target: b}]`), "this says nothing about channels")

	for file, want := range map[string]string{
		`channels: {c: {}, s: {kind: stream}}`:                                                    "delete channel a channel_not_empty\ndelete channel b\nchange channel c mode:\"fifo\">\"standard\" channel_conflict\n",
		`channels: {c: {mode: fifo}, s: {kind: stream, policy: {retention: {messages: 1}}}}`:      "delete channel a channel_not_empty\ndelete channel b\nchange channel s policy.retention.messages:0>1 channel_not_empty\n",
		`channels: {c: {mode: fifo, policy: {deadLetterTo: x, lease: 1ms}}, s: {kind: stream}}`:   "delete channel a channel_not_empty\ndelete channel b\nchange channel c policy.deadLetterTo:\"\">\"x\" policy.lease:\"30s\">\"1ms\" invalid_field\n",
		`{channels: {c: {mode: fifo}, s: {kind: stream}}, links: [{source: by-hand, target: s}]}`: "delete channel a channel_not_empty\ndelete channel b\ncreate link by-hand -> s enabled:>true order_lost\n",
	} {
		require.Equal(t, want, s.plan(file, "prune=true"))
		refusal := s.must(409, "POST", "/v1/config/apply?prune=true", file).problem()
		require.Equal(t, domain.ConfigRefused, refusal.Code)
		require.Len(t, refusal.Errors, 2)
		require.Equal(t, "channels.a", refusal.Errors[0].Field)
		require.Len(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels", "")).Channels, 5)
	}
	s.apply(`channels: {c: {mode: fifo}, s: {kind: stream, policy: {retention: {messages: 1}}}}`, "prune=true", "force=true")
	var names []string
	for _, channel := range read[api.ChannelList](s.must(200, "GET", "/v1/channels", "")).Channels {
		names = append(names, channel.Name)
	}
	require.Equal(t, []string{"by-hand", "c", "s"}, names)
}

// A single file can reverse a link, and replace the last administrator.
func TestConfigurationOrder(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.user("zoe", "application")
	s.apply(`{channels: {a: {}, b: {}}, links: [{source: a, target: b}], users: {ann: {role: admin}, zoe: {}}}`)
	require.NotContains(t, s.plan(`{channels: {a: {}, b: {}}, links: [{source: b, target: a}], users: {ann: {role: operator}, zoe: {role: admin}}}`, "prune=true"), "no_admin")
	require.Equal(t, "delete link a -> b\ncreate link b -> a enabled:>true\n", s.apply(`links: [{source: b, target: a}]`, "prune=true"))
	require.Contains(t, s.plan(`users: {ann: {role: operator}}`), "no_admin")
}

// Operators may apply configurations, but one that declares users needs an administrator.
func TestConfigurationRights(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(`{channels: {a: {}}, users: {ann: {role: admin}}}`)
	operator := s.user("olga", "operator")
	operator.apply(`channels: {a: {}, b: {}}`)
	require.Equal(t, api.Forbidden, operator.must(403, "POST", "/v1/config/plan", `users: {olga: {role: admin}}`).problem().Code)
	s.must(200, "PATCH", "/v1/users/olga", `{"permissions":[{"channels":"a","rights":["read"]}]}`)
	require.Empty(t, operator.plan(""))
	require.NotContains(t, string(operator.must(200, "GET", "/v1/config", "").body), "users")
	require.Contains(t, string(s.must(200, "GET", "/v1/config", "").body), "users")

	zoe := s.user("zoe", "application", may("a", "configure"))
	require.Equal(t, "change channel a policy.lease:\"30s\">\"1m0s\"\n", zoe.plan(`channels: {a: {policy: {lease: 1m}}}`), "without a word about b")
	for _, file := range []string{"", `channels: {b: {}}`, `channels: {a: {policy: {deadLetterTo: b}}}`, `links: [{source: a, target: b}]`, `schedules: {s: {channel: a}}`} {
		require.Equal(t, api.Forbidden, zoe.must(403, "POST", "/v1/config/plan", file).problem().Code, file)
	}
	const withFallback = `channels: {a: {amqp: {vhost: /, fallback: b}}}`
	zoe.must(403, "POST", "/v1/config/plan", withFallback)
	s.user("max", "application", may("a", "configure"), may("b", "configure")).must(200, "POST", "/v1/config/plan", withFallback)
	zoe.must(403, "POST", "/v1/config/plan?prune=true", `channels: {a: {}}`)
	operator.must(403, "POST", "/v1/config/plan?prune=true", "users: {}")
	require.Empty(t, operator.plan("channels: {a: {}, b: {}}\nusers:"), "a blank section needs no right")
	zoe.must(403, "POST", "/v1/config/apply", `channels: {a: {}}`)

	s.apply(`users: {ann: {role: admin}}`)
	require.Empty(t, s.plan(""), "the channels of the file before still count")
}

// Configurations and declarations at the same time wait for each other. Each configuration is applied as a whole.
func TestConfigurationsAtOnce_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	file := func(i int) string {
		return fmt.Sprintf(`{channels: {a: {policy: {maxDeliveries: %[1]d}}, b: {policy: {maxDeliveries: %[1]d}}, c%[1]d: {policy: {deadLetterTo: a}}}, links: [{source: c%[1]d, target: b}]}`, i)
	}
	s.declare("b", `{}`)
	var calls errgroup.Group
	for i := range 8 {
		calls.Go(func() error { s.apply(file(i + 1)); return nil })
		calls.Go(func() error { s.declare(fmt.Sprint("d", i), `{"policy":{"deadLetterTo":"b"}}`); return nil })
	}
	require.NoError(t, calls.Wait())
	a := read[api.Channel](s.must(200, "GET", "/v1/channels/a", ""))
	b := read[api.Channel](s.must(200, "GET", "/v1/channels/b", ""))
	require.Equal(t, a.Policy.MaxDeliveries, b.Policy.MaxDeliveries)
	require.Len(t, strings.Split(strings.TrimSpace(s.plan("")), "\n"), 14, "the links and channels of the seven others are kept")
}

// A thousand channels are planned and applied in one request.
func TestThousandChannels_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	var file strings.Builder
	file.WriteString("channels:\n")
	for i := range 1000 {
		fmt.Fprintf(&file, "  c%d: {policy: {maxDeliveries: %d}}\n", i, i%9+1)
	}
	require.Equal(t, 1000, strings.Count(s.plan(file.String()), "\n"))
	require.Equal(t, 1000, strings.Count(s.apply(file.String()), "\n"))
	require.Empty(t, s.plan(file.String()))
}

// The JSON Schema accepts what the broker accepts, and rejects unknown keys.
func TestConfigurationSchema(t *testing.T) {
	t.Parallel()
	schema, err := jsonschema.UnmarshalJSON(bytes.NewReader(httpapi.ConfigurationSchema()))
	require.NoError(t, err)
	compiler := jsonschema.NewCompiler()
	require.NoError(t, compiler.AddResource("mem:///configuration", schema))
	compiled, err := compiler.Compile("mem:///configuration")
	require.NoError(t, err)
	var good, bad any
	require.NoError(t, yaml.Load([]byte(everything), &good))
	require.NoError(t, compiled.Validate(good))
	require.NoError(t, yaml.Load([]byte(`channels: {a: {polcy: {}}}`), &bad))
	require.Error(t, compiled.Validate(bad))
}

func TestChangesSayHowManyMessagesTheyDrop_Long(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	for i, c := range []struct {
		kind, policy string
		dropped      int64
	}{
		{"queue", `{"limit": {"messages": 2, "overflow": "dropOldest"}}`, 3},
		{"queue", `{"limit": {"bytes": 7, "overflow": "dropOldest"}}`, 4},
		{"queue", `{"limit": {"messages": 5, "overflow": "dropOldest"}}`, 0},
		{"queue", `{"limit": {"messages": 2}}`, 0},
		{"stream", `{"retention": {"messages": 1}}`, 4},
		{"stream", `{"retention": {"bytes": 8}}`, 3},
		{"stream", `{"retention": {"age": "1h"}}`, 0},
	} {
		name := fmt.Sprint("c", i)
		path := "/v1/channels/" + name
		s.must(201, "PUT", path, fmt.Sprintf(`{"kind": %q}`, c.kind))
		for range 5 {
			s.publish(name, `{"payload":1234}`)
		}
		file := fmt.Sprintf(`{"channels": {%q: {"kind": %q, "policy": %s}}}`, name, c.kind, c.policy)
		forced := read[api.Plan](s.must(200, "POST", "/v1/config/plan?force=true", file)).Changes[0]
		require.Equal(t, c.dropped, forced.Dropped, file)
		require.Empty(t, forced.Refused, file)
		if c.dropped > 0 {
			require.Contains(t, s.must(409, "POST", "/v1/config/apply", file).problem().Detail, fmt.Sprint(c.dropped, " messages"))
		}
		require.Equal(t, c.dropped, read[api.Channel](s.must(200, "PATCH", path, `{"policy": `+c.policy+`}`)).Dropped, file)
		if c.kind == "queue" {
			require.Equal(t, 5-c.dropped, read[api.Channel](s.must(200, "GET", path, "")).Counts.Ready, file)
		}
	}
}

func TestUserWithManyPermissions(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	var permissions []api.Permission
	for i := range 100 {
		permissions = append(permissions, may(fmt.Sprintf("team%02d.#", i), "read"))
		if name := fmt.Sprint("user", i); i == 3 || i == 99 {
			s.user(name, "application", permissions...)
			require.Equal(t, permissions, read[api.User](s.must(200, "GET", "/v1/users/"+name, "")).Permissions)
		}
	}
}

// Queues are pruned together with those that take their dead letters, whatever their names.
func TestPruningDeadLetterQueues(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const kept = `events: {kind: exchange, type: fanout}, ledger: {mode: fifo}`
	s.apply(`channels: {` + kept + `, orders: {policy: {deadLetterTo: failed}}, failed: {}, old: {policy: {deadLetterTo: events}},
		ping: {policy: {deadLetterTo: pong}}, pong: {policy: {deadLetterTo: ping}}}`)
	s.declare("by-hand", `{"policy":{"deadLetterTo":"failed"}}`)
	const file = `{channels: {` + kept + `}, links: [{source: events, target: ledger}]}` // no dead letters reach ledger any more
	require.Contains(t, s.must(409, "POST", "/v1/config/apply?prune=true", file).problem().Detail, "takes the dead letters of by-hand.")
	s.must(204, "DELETE", "/v1/channels/by-hand", "")
	s.converge(file)
	require.Len(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels", "")).Channels, 2)
}

// An export has its empty sections, so that a rollback removes the first object of a kind. Others can still apply it.
func TestExportOfEmptySections_Long(t *testing.T) {
	t.Parallel()
	open := setup(t)
	export := open.export("")
	require.JSONEq(t, `{"channels":{},"links":[],"points":[],"relays":{},"mirrors":{},"schedules":{},"vhosts":{}}`, export)

	s := setupUsers(t)
	s.apply(`{channels: {a: {}, b: {}}, links: [{source: a, target: b}], users: {shop: {}}, vhosts: {shop: {}}}`)
	require.Equal(t, "delete channel a\ndelete channel b\ndelete link a -> b\n", s.user("olga", "operator").apply(export, "prune=true"))
	require.Equal(t, "delete vhost shop\n", s.apply(export, "prune=true"))
}

// A point and a relay outlive the queue that they name. An export leaves that out, and so still applies.
func TestExportAfterDeletingAQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.outbox()
	const points = `points: [{stream: sales, point: revenue, parkIn: parked}]`
	s.apply(`{channels: {sales: {kind: stream}, parked: {}}, relays: {outbox: {topic: out, channel: parked}}, ` + points + `}`)
	s.must(204, "DELETE", "/v1/channels/parked", "")
	export := read[api.Configuration](s.must(200, "GET", "/v1/config", ""))
	require.Empty(t, export.Relays)
	require.Empty(t, export.Points[0].ParkIn)
	require.Empty(t, s.plan(points), "an export of an earlier release still names the queue")

	const without = `points: [{stream: sales, point: revenue}]`
	require.Empty(t, s.plan(without))
	require.Contains(t, s.plan("channels: {parked: {}}\n"+without), `parkIn:"parked">`, "the point would park there again")
	s.declare("parked", `{}`)
	require.Contains(t, s.export(""), `"parkIn":"parked"`)
}

// Text from a web page or a chat is read if it is unambiguous. Otherwise the response names the cause.
func TestPastedFiles(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply("channels: {a: {}, q: {mode: fifo\u00a0}}")
	for file, cause := range map[string]string{
		"channels: {\u00a0b: {}}":                                    "has a no-break space",
		"channels: {b: {policy: {deadLetterTo: a\u00a0}}}":           "has a no-break space",
		"links: [{source: q, target: a, match: {pattern: a\u00a0}}]": "The pattern has a no-break space",
		"links: [{source: q, target: a, match: {pattern: “a.*”}}]":   "The pattern has a typographic quote",
	} {
		require.Contains(t, string(s.must(200, "POST", "/v1/config/plan", file).body), cause, file)
	}
	lines := header{"Content-Type": "application/x-ndjson"}
	s.must(201, "POST", "/v1/channels/q/messages", "\u00a0{\"payload\":1}\u00a0\r\n\u00a0\n", lines)
	for body, cause := range map[string]string{
		`[{"payload":1},{"payload":2}]`:     "one JSON array",
		"[\n  {\"payload\":1}\n]":           "one JSON array",
		"{\n  \"payload\":1\n}":             "has several lines",
		"{\"payload\":1},\n{\"payload\":2}": "the comma at the end",
		"{\"payload\":1}\r{\"payload\":2}":  "carriage return",
		"```jsonl\n{\"payload\":1}\n```":    "Markdown fence",
		"{\"payload\":\u00a01}":             "no-break space",
		"{\"payload\":\"name\tprice\"}":     "a tab",
	} {
		require.Contains(t, s.call("POST", "/v1/channels/q/messages", body, lines).problem().Detail, cause, body)
	}
}
