package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func (s site) declareOutbox(name string) {
	s.t.Helper()
	s.declare("leat-outbox."+name, `{"kind":"stream","policy":{"versioned":true}}`)
}

func (s site) knownOutbox(name string) api.Outbox {
	s.t.Helper()
	return read[api.Outbox](s.must(200, "GET", "/v1/outboxes/"+name, ""))
}

// reportForwarded reports that an outbox is empty now.
func (s site) reportForwarded(name string) {
	s.t.Helper()
	s.must(204, "PUT", "/v1/outboxes/"+name+"/report", `{"forwardedUntil":"`+s.knownOutbox(name).At.Format(time.RFC3339Nano)+`"}`)
}

func (s site) change(sql string) {
	s.t.Helper()
	_, err := s.pool.Exec(s.t.Context(), sql)
	require.NoError(s.t, err)
}

// addOldBroker adds a broker that has been serving for an hour.
const addOldBroker = `insert into leat.brokers (id, looks, since, until, served_at) values ('old', false, now() - interval '1 h', now() + interval '4 min', now())`

func TestOutboxStates(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declareOutbox("shop")
	s.change(addOldBroker)
	expect := func(why, state, alerts string) (findings []api.Finding) {
		t.Helper()
		require.Equal(t, state, s.knownOutbox("shop").State, why)
		var names []string
		for _, alert := range read[api.Overview](s.must(200, "GET", "/v1/overview", "", header{"Cache-Control": "no-cache"})).Alerts {
			if strings.HasPrefix(alert.Name, "LeatOutbox") {
				names, findings = append(names, alert.Name), append(findings, alert.Findings...)
			}
		}
		require.Equal(t, alerts, strings.Join(names, " "), why)
		return findings
	}
	report := func(body string) { s.must(204, "PUT", "/v1/outboxes/shop/report", body) }
	expect("a forwarder of 1.15.0", "unreported", "")

	events := s.events()
	report(`{"waiting":5,"oldestSeconds":59,"refused":1,"refusedRows":[{"row":7,"channel":"mails","error":"queue_full"}]}`)
	expect("a short refusal", "ok", "")
	require.Contains(t, s.overview("").Failing[0].Detail, "row 7 for mails: queue_full")
	report(`{"waiting":5,"oldestSeconds":61,"refused":1,"refusedRows":[{"row":7,"channel":"mails","error":"queue_full"}]}`)
	require.Contains(t, expect("a long refusal", "blocked", "LeatOutboxBehind")[0].Detail, "row 7 for mails: queue_full")
	require.Empty(t, s.overview("").Failing, "the alert says it")
	report(`{"setAside":1,"setAsideRows":[{"row":8,"channel":"mails"}]}`)
	require.Regexp(t, "^leat outbox status -- .*LEAT_OUTBOX_FROM", expect("a row that is set aside", "ok", "LeatOutboxRowsSetAside")[0].Fix)
	report(`{"waiting":5,"oldestSeconds":600}`)
	require.NotContains(t, expect("a backlog", "behind", "LeatOutboxBehind")[0].Fix, "delete")
	require.Equal(t, events, s.events(), "reports are no events")

	s.change(`update leat.brokers set resumed_at = now() - interval '5 s', downtime = '10 min' where id = 'old'`)
	expect("the rows have waited for the broker", "ok", "")
	s.change(`update leat.outboxes set reported_at = now() - interval '10 min'`)
	expect("the reports have waited for the broker", "ok", "")
	s.change(`update leat.brokers set downtime = '3 s' where id = 'old'`)
	require.Contains(t, expect("a short outage hides nothing", "silent", "LeatOutboxSilent")[0].Fix, "leat channel delete leat-outbox.shop --force")
	s.must(200, "POST", "/v1/views/rebuild", "")
	require.Regexp(t, "^leat outbox run shop -- .*LEAT_OUTBOX_FROM", expect("a rebuild forgets nothing", "silent", "LeatOutboxSilent")[0].Fix)
	s.change(`delete from leat.brokers where id = 'old'`)
	expect("the broker has just started", "ok", "")

	s.change(addOldBroker)
	s.publish("leat-outbox.shop", `{"payload":1,"routingKey":"leat-outbox"}`)
	expect("a forwarder of 1.15.0 has taken over", "ok", "")
	require.EqualValues(t, 1, s.knownOutbox("shop").Version)

	s.must(204, "DELETE", "/v1/channels/leat-outbox.shop?force=true", "")
	s.must(404, "PUT", "/v1/outboxes/shop/report", `{}`)
	s.declareOutbox("shop")
	expect("the old one was retired", "unreported", "")
	report(`{}`)
	require.Equal(t, "1", s.sql(`select count(*) from leat.outboxes`))
}

func TestOutboxReportsAreChecked(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declareOutbox("shop")
	for _, body := range []string{
		`{"waiting":-1}`, `{"oldestSeconds":-1}`, `{"oldestSeconds":1e300}`, `{"failure":"\u0000"}`, `{"forwardedUntil":"0000-01-01T00:00:00Z"}`,
		`{"refusedRows":[{"row":1,"error":"` + strings.Repeat("x", 1025) + `"}]}`, `{"setAsideRows":[` + strings.Repeat(`{"row":1},`, 10) + `{"row":1}]}`,
	} {
		s.must(422, "PUT", "/v1/outboxes/shop/report", body)
	}
	s.must(422, "GET", "/v1/outboxes/%00", "")

	const future = `{"forwardedUntil":"9999-01-01T00:00:00Z"}`
	s.must(204, "PUT", "/v1/outboxes/shop/report", future)
	require.Nil(t, s.knownOutbox("shop").Report.ForwardedUntil)
	s.reportForwarded("shop")
	until := s.knownOutbox("shop").Report.ForwardedUntil
	require.NotNil(t, until)
	for _, body := range []string{future, `{}`} {
		s.must(204, "PUT", "/v1/outboxes/shop/report", body)
		require.Equal(t, until, s.knownOutbox("shop").Report.ForwardedUntil, body)
	}
}

func TestLimitedUsersAndOutboxes(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	admin.declare("orders", `{}`)
	admin.declare("invoices", `{}`)
	admin.declareOutbox("shop")
	admin.declareOutbox("payroll")
	admin.change(addOldBroker)
	shop := admin.user("shop", "application", may("leat-outbox.shop", "configure", "publish", "read"), may("invoices", "publish"))
	clerk := admin.user("clerk", "application", may("leat-outbox.shop", "read"), may("orders", "read"), may("invoices", "read"))
	const stuck = `{"oldestSeconds":600,"failure":"secret host","refusedRows":[{"row":1,"channel":"secret","error":"secret"},{"row":2,"channel":"invoices","error":"full"}]}`

	shop.must(403, "PUT", "/v1/outboxes/payroll/report", `{}`)
	shop.must(403, "GET", "/v1/outboxes/payroll", "")
	clerk.must(403, "PUT", "/v1/outboxes/shop/report", `{}`)
	shop.must(204, "PUT", "/v1/outboxes/shop/report", stuck)
	admin.must(204, "PUT", "/v1/outboxes/payroll/report", stuck)
	require.Equal(t, []api.OutboxRow{{Row: 1}, {Row: 2, Channel: "invoices"}}, shop.knownOutbox("shop").Report.RefusedRows)
	require.Equal(t, "full", clerk.knownOutbox("shop").Report.RefusedRows[1].Error)
	overview := clerk.must(200, "GET", "/v1/overview", "")
	require.Contains(t, string(overview.body), "outbox shop is blocked")
	require.Contains(t, string(admin.must(200, "GET", "/metrics", "").body), `leat_outbox_oldest_seconds{outbox="payroll"} 600`)

	admin.publish("orders", `{"payload":1}`)
	admin.must(200, "POST", "/v1/queues/orders/ack", `{"receipts":`+receipts(admin.poll("orders", 1)...)+`}`)
	shop.reportForwarded("shop")
	reconciliation := clerk.must(200, "POST", "/v1/reconcile", `{"source":"orders","target":"invoices"}`)
	result := read[api.Reconciliation](reconciliation)
	require.Empty(t, result.Missing, "an outbox counts even if it is hidden")
	require.Equal(t, []api.ReconciledOutbox{{Reported: true, Messages: 1}}, result.Outboxes)
	for _, r := range []reply{overview, reconciliation, clerk.must(200, "GET", "/metrics", ""), clerk.must(200, "GET", "/v1/outboxes/shop", "")} {
		require.NotRegexp(t, "secret|payroll", string(r.body))
	}
}

func TestErasureNamesOutboxesAndPoints(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declareOutbox("old")
	s.declareOutbox("shop")
	s.declareOutbox("retired")
	for _, name := range []string{"shop", "retired"} {
		s.must(204, "PUT", "/v1/outboxes/"+name+"/report", `{"waiting":2,"failure":"key ann","refused":1,"refusedRows":[{"row":1,"error":"key ann"}]}`)
	}
	s.must(204, "DELETE", "/v1/channels/leat-outbox.retired?force=true", "")
	s.declare("hub", `{"kind":"exchange","type":"fanout"}`)
	s.declare("sales", `{"kind":"stream"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"hub","target":"sales"}`)
	for _, key := range []string{"bob", "ann", "ann"} {
		s.publish("hub", `{"payload":1,"routingKey":"`+key+`"}`)
	}
	for offset, point := range []string{"before", "passed"} {
		s.must(201, "PUT", "/v1/streams/sales/points/"+point, `{"from":"earliest"}`)
		s.must(200, "POST", "/v1/streams/sales/points/"+point+"/commit", fmt.Sprintf(`{"offset":%d}`, offset))
	}
	const quoting = `select count(*) from leat.outboxes where report::text like '%key ann%'`
	s.must(200, "POST", "/v1/erase", `{"routingKey":"ann","dryRun":true}`)
	require.Equal(t, "2", s.sql(quoting))
	lines := strings.Split(strings.TrimSpace(string(s.must(200, "POST", "/v1/erase", `{"routingKey":"ann"}`).body)), "\n")
	var places []string
	for _, place := range read[api.Erasure](reply{t: t, body: []byte(lines[len(lines)-1])}).Remains.Places {
		places = append(places, place.Kind+" "+place.Name)
	}
	require.Equal(t, []string{"outbox old", "outbox shop", "point sales/passed", "backup "}, places)
	require.Equal(t, "0", s.sql(quoting))
	require.EqualValues(t, 2, s.knownOutbox("shop").Report.Waiting)
}
