package httpapi_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// revisions returns a page of the history, and its changes oldest first, one in each line.
func (s site) revisions(query string) (api.RevisionPage, string) {
	s.t.Helper()
	page := read[api.RevisionPage](s.must(200, "GET", "/v1/config/history?"+query, ""))
	var b strings.Builder
	for _, r := range slices.Backward(page.Revisions) {
		fmt.Fprintf(&b, "\n%s %s %s", r.Action, r.Kind, r.Name)
		for _, c := range r.Settings {
			fmt.Fprintf(&b, " %s:%s>%s", c.Setting, string(c.From), string(c.To))
		}
	}
	return page, b.String()
}

// edited is the test configuration "everything" with a change to each kind of object, except relays, which are
// immutable.
var edited = strings.NewReplacer("lease: 1m", "lease: 48m", "order.#}", "order.#}, enabled: false", "ttl: 1h", "ttl: 48h",
	"/LOG", "/COPY", "role: operator", "role: auditor", "[publish, consume]", "[read]").Replace(everything)

func TestConfigurationAsOf(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.outbox()
	exports := map[string]string{}
	for _, file := range []string{everything, edited, "{channels: {}, links: [], relays: {}, mirrors: {}, schedules: {}}", everything} {
		plan := read[api.Plan](s.must(200, "POST", "/v1/config/apply?prune=true&force=true", file))
		exports[plan.Position.String()] = string(s.must(200, "GET", "/v1/config", "").body)
	}
	require.Len(t, exports, 4)
	operator := s.user("otto", "operator")
	for position, then := range exports {
		require.JSONEq(t, then, s.export("?asOf="+position))
		require.Nil(t, read[api.Configuration](operator.must(200, "GET", "/v1/config?asOf="+position, "")).Users)
	}
	require.JSONEq(t, `{"channels":{},"links":[],"points":[],"relays":{},"mirrors":{},"schedules":{},"vhosts":{}}`, string(s.must(200, "GET", "/v1/config?asOf=2001-01-01T00:00:00Z", "").body))
	s.must(422, "GET", "/v1/config?asOf=yesterday", "")
}

// A rollback restores the filter and the failure policy of a point, removes a later one, and brings back those of a pruned stream.
func TestRollbackOfPoints_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	plan := read[api.Plan](s.must(200, "POST", "/v1/config/apply", `{channels: {sales: {kind: stream}, old: {kind: stream}, parked: {}}, points: [
		{stream: sales, point: revenue, partitions: 4, match: {pattern: "paid.#"}, maxAttempts: 8, parkIn: parked, expectedWait: 25h}, {stream: old, point: audit}]}`))
	before := s.export("")
	s.converge(`{channels: {sales: {kind: stream}}, points: [{stream: sales, point: revenue}, {stream: sales, point: later}]}`)
	s.requireRollback(before, s.export("?asOf="+plan.Position.String()))
}

func TestConfigurationHistory(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.outbox()
	s.apply(everything)
	s.user("eve", "admin").apply(edited)
	s.must(204, "DELETE", "/v1/relays/outbox", "")
	s.must(204, "DELETE", "/v1/channels/orders", "")
	s.declare("orders", `{"kind": "stream"}`)

	page, text := s.revisions("actor=eve")
	require.Equal(t, `
change channel orders policy.lease:"1m0s">"48m0s"
change link events -> orders topic "order.#" enabled:true>false
change mirror copy target:"nats://127.0.0.1:1/LOG">"nats://127.0.0.1:1/COPY"
change schedule bytes ttl:"1h0m0s">"48h0m0s"
change user olga role:"operator">"auditor"
change user shop permissions:[{"channels":"events.#","rights":["configure"]},{"channels":"orders","rights":["publish","consume"]}]>`+
		`[{"channels":"events.#","rights":["configure"]},{"channels":"orders","rights":["read"]}]
apply config `+page.Revisions[0].Name, text)

	page, text = s.revisions("channel=orders")
	require.Equal(t, `
create channel orders kind:>"queue" mode:>"fifo" policy.circuit.threshold:>3 policy.lease:>"1m0s"
change channel orders policy.deadLetterTo:"">"dead"
create link events -> orders topic "order.#" enabled:>true
create relay outbox channel:>"orders" every:>"5s" key:>"customer" table:>"public.watermill_out"
change channel orders policy.lease:"1m0s">"48m0s"
change link events -> orders topic "order.#" enabled:true>false
delete relay outbox
delete link events -> orders topic "order.#"
delete channel orders
create channel orders kind:>"stream"`, text)
	first, _ := s.revisions("channel=orders&limit=6")
	second, _ := s.revisions("channel=orders&limit=6&cursor=" + first.NextCursor)
	require.Equal(t, page.Revisions, append(first.Revisions, second.Revisions...))
	require.Empty(t, second.NextCursor)
	past, _ := s.revisions("channel=orders&asOf=" + page.Revisions[3].Position.String())
	require.Equal(t, page.Revisions[3:], past.Revisions)
	for _, bad := range []string{"kind=queue", "cursor=x", "limit=1001", "channel=%00"} {
		s.must(422, "GET", "/v1/config/history?"+bad, "")
	}

	_, text = s.revisions("")
	require.Contains(t, text, "create token")
	operator, app := s.user("otto", "operator"), s.user("app", "application", may("orders", "publish"))
	_, text = operator.revisions("")
	require.NotRegexp(t, "user|token", text)
	operator.must(403, "GET", "/v1/config/history?kind=user", "")
	_, text = app.revisions("channel=orders")
	require.Contains(t, text, "delete channel orders")
	require.NotRegexp(t, "link|relay", text)
	app.must(403, "GET", "/v1/config/history?channel=jobs", "")
	app.must(403, "GET", "/v1/config/history?channel=orders&kind=link", "")
}

// If the log has lost the declaration of a channel, the previous values come from a snapshot.
func TestConfigurationHistoryFromASnapshot(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy": {"lease": "1m", "maxDeliveries": 2}}`)
	_, err := s.pool.Exec(t.Context(), `
		select leat_core.snapshot_catalog(null);
		set local session_replication_role = replica;
		delete from leat.events where kind = 'channel.declared'`)
	require.NoError(t, err)
	s.must(200, "PATCH", "/v1/channels/q", `{"policy": {"lease": "2m"}}`)
	_, text := s.revisions("channel=q")
	require.Equal(t, `change channel q policy.lease:"1m0s">"2m0s"`, strings.TrimSpace(text))
}

// A snapshot gives every kind of object the same previous values as its events do.
func TestConfigurationHistoryOfEveryKindFromASnapshot(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.outbox()
	first := read[api.Plan](s.must(200, "POST", "/v1/config/apply", everything+"vhosts: {billing: {defaultQueueType: quorum}}"))
	var now time.Time
	require.NoError(t, s.pool.QueryRow(t.Context(), `select clock_timestamp() from leat_core.snapshot_catalog($1)`, first.Position).Scan(&now))
	file := strings.NewReplacer("0 3 * * *", "0 4 * * *", `rewriteKey: ""`, "rewriteKey: k", "1/audit", "1/trail").Replace(edited)
	s.must(200, "POST", "/v1/config/apply?force=true", file+"vhosts: {billing: {}, fresh: {}}")
	since := "since=" + now.UTC().Format(time.RFC3339Nano)
	_, want := s.revisions(since)
	for _, line := range []string{"change channel", "change link", "change mirror", "change schedule", "change user", "change vhost", "create vhost"} {
		require.Contains(t, want, line)
	}

	_, err := s.pool.Exec(t.Context(), `
		set local session_replication_role = replica;
		delete from leat.events where position <= `+first.Position.String())
	require.NoError(t, err)
	page, got := s.revisions(since)
	require.Equal(t, want, got)
	require.Empty(t, page.Omitted)
}
