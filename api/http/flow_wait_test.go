package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// awaited checks once whether a message and all that it caused are processed, and asserts the outcome and summary.
func (s site) awaited(id domain.MessageID, outcome, summary string) api.Flow {
	s.t.Helper()
	flow := s.flow(id, "wait=1ms")
	require.Equal(s.t, outcome, flow.Outcome, flow.Summary)
	require.Contains(s.t, flow.Summary, summary)
	return flow
}

func TestWaitingForAFlow(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.awaitCauses()                                        // the broker registers its projections after it has started
	s.must(200, "POST", "/v1/projections/causes/stop", "") // stop indexing causes, so that queries must scan the log
	s.declare("orders", `{"kind":"stream"}`)
	for _, queue := range []string{"billing", "mails", "parked"} {
		s.declare(queue, `{}`)
	}
	s.must(201, "PUT", "/v1/links", `{"source":"orders","target":"billing"}`)
	const totals = "/v1/streams/orders/points/totals"
	s.must(201, "PUT", totals, `{}`)
	s.must(200, "PATCH", totals, `{"maxAttempts":5}`)
	s.must(201, "PUT", "/v1/streams/orders/points/others", `{"match":{"pattern":"other"}}`)
	settle := func(verb, queue string, d api.Delivery, more string) {
		s.must(200, "POST", "/v1/queues/"+queue+"/"+verb, `{"receipts":`+receipts(d)+more+`}`)
	}
	reader := s.user("reader", "application", may("orders", "read"))

	order := s.effect("orders")
	s.awaited(order, "pending", "in billing waits for a consumer")
	bill := s.poll("billing", 1)[0]
	s.awaited(order, "pending", fmt.Sprintf("Message %d in billing is in flight", bill.MessageID))
	mail := s.effect("mails", bill.MessageID)
	reminder := s.publish("mails", fmt.Sprintf(`{"payload":1,"delay":"1h","causedBy":[%d]}`, bill.MessageID))
	settle("ack", "billing", bill, "")
	settle("nack", "mails", s.poll("mails", 1)[0], `,"delay":"1h","reason":"no route","errorClass":"SMTP"`)
	s.must(200, "PATCH", fmt.Sprintf("/v1/queues/mails/messages/%d", mail), `{"priority":3}`) // a priority change does not end the retry backoff
	s.must(200, "POST", totals+"/fail", `{"offset":0,"reason":"deadlock"}`)
	require.Equal(t, []api.FlowStep{
		{MessageID: mail, Channel: "mails", Status: "pending", State: "delayed", Error: "SMTP: no route"},
		{MessageID: order, Channel: "orders", Point: "totals", Status: "pending", Error: "retrying: deadlock"},
		{MessageID: reminder, Channel: "mails", Status: "delayed", State: "delayed"},
	}, s.awaited(order, "pending", "waits for its next attempt. Last error: SMTP: no route").Unfinished)
	s.must(200, "POST", totals+"/commit", `{"offset":0}`)
	require.Empty(t, reader.awaited(order, "pending", "a channel that the user may not read").Unfinished)
	reader.must(403, "GET", fmt.Sprintf("/v1/messages/%d/flow?wait=30s", mail), "")

	s.must(200, "PATCH", fmt.Sprintf("/v1/queues/mails/messages/%d", mail), `{"delay":"0s"}`)
	settle("nack", "mails", s.poll("mails", 1)[0], `,"action":"deadLetter","reason":"no address","errorClass":"Bounce"`)
	s.awaited(order, "failed", fmt.Sprintf("Message %d in mails is a dead letter: rejected: Bounce: no address", mail))
	require.NotContains(t, fmt.Sprint(reader.awaited(order, "failed", "may not read")), "no address")
	s.awaited(reminder, "finished", "") // only a message's descendants affect its outcome, not ancestors or siblings

	s.correct("mails", mail, `{"payload":2}`)
	corrected := s.poll("mails", 1)[0]
	go s.call("POST", "/v1/queues/mails/ack", `{"receipts":`+receipts(corrected)+`}`)
	flow := s.flow(order, "wait=30s")
	require.Equal(t, "finished", flow.Outcome, flow.Summary)
	require.Equal(t, []api.FlowStep{{MessageID: reminder, Channel: "mails", Status: "delayed", State: "delayed"}}, flow.Unfinished)
	require.Equal(t, "acked", flow.Messages[len(flow.Messages)-1].State)

	// A snoozed message is delayed on purpose, so its flow counts as finished even after a failed attempt. A dead
	// letter still fails its flow after retention has removed it.
	s.declare("brief", `{"policy":{"deadLetterRetention":"1s"}}`)
	snoozed := s.effect("brief")
	settle("nack", "brief", s.poll("brief", 1)[0], `,"delay":"0s"`)
	settle("release", "brief", s.poll("brief", 1)[0], `,"delay":"1h"`)
	require.Equal(t, "delayed", s.awaited(snoozed, "finished", "").Unfinished[0].Status)
	removed := s.effect("brief")
	settle("nack", "brief", s.poll("brief", 1)[0], `,"action":"deadLetter","reason":"no stock"`)
	s.sql(`select leat_core.sweep_dead(clock_timestamp() + interval '1 s', '-infinity', 10)`)
	s.awaited(removed, "failed", "was a dead letter until its retention ended: rejected: no stock")

	s.must(200, "PATCH", totals, `{"maxAttempts":1,"parkIn":"parked"}`)
	parked, poison, behind := s.effect("orders"), s.effect("orders"), s.effect("orders")
	s.must(200, "POST", totals+"/fail", `{"offset":1,"reason":"too large"}`)
	s.awaited(parked, "failed", "by point totals: parked: too large")
	s.must(200, "PATCH", totals, `{"parkIn":""}`)
	s.must(200, "POST", totals+"/fail", `{"offset":2,"reason":"not a number"}`)
	for _, id := range (ids{poison, behind}) {
		s.awaited(id, "failed", "by point totals: offset 2 failed: not a number")
	}
	bills := s.poll("billing", 3)
	require.Contains(t, s.flow(poison, "wait=1ms&ignorePoints=true").Summary, "in billing is in flight", "queues still count")
	s.must(200, "POST", "/v1/queues/billing/ack", `{"receipts":`+receipts(bills...)+`}`)
	require.Equal(t, "finished", s.flow(poison, "wait=30s&ignorePoints=true").Outcome)
	overview := read[api.Overview](reader.must(200, "GET", "/v1/overview", ""))
	require.Equal(t, "LeatPointStopped", overview.Alerts[0].Name)
	require.Equal(t, "point totals of stream orders has stopped: offset 2 failed: not a number", overview.Alerts[0].Findings[0].Detail)
	require.True(t, overview.AlertLags[0].Failed)
	require.Contains(t, read[api.Examination](s.must(200, "GET", "/v1/doctor", "")).Checks, api.Check{
		Name: "readers", Alert: "LeatPointStopped", Detail: overview.Alerts[0].Findings[0].Detail, Mend: overview.Alerts[0].Findings[0].Fix,
	})
	s.must(422, "GET", fmt.Sprintf("/v1/messages/%d/flow?wait=31s", order), "")

	// A flow query scans only a limited number of events that are not yet indexed. With more of them, it might miss a
	// message that this one caused, so the flow must not count as finished.
	s.sql(`select count(*) from (select leat.publish_batch('parked', array_fill('1'::text, '{10000}')) from generate_series(1, 10)) b`)
	s.awaited(reminder, "pending", "the projection causes is far behind")
}

func TestAWaitNamesWhatHoldsUpAReadyMessage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("ledger", `{"mode":"fifo"}`)
	first := s.publish("ledger", `{"payload":1,"routingKey":"ann"}`)
	delivery := s.poll("ledger", 1)[0]
	second := s.publish("ledger", `{"payload":2,"routingKey":"ann"}`)
	behind := fmt.Sprintf("waits behind message %d of its key, which is ", first)
	s.awaited(second, "pending", behind+"in flight")

	s.must(200, "POST", "/v1/queues/ledger/release", `{"receipts":`+receipts(delivery)+`,"delay":"1h"}`)
	step := s.awaited(second, "pending", behind+"delayed until").Unfinished[0]
	require.Equal(t, first, step.Behind)
	require.Equal(t, read[api.StoredMessage](s.must(200, "GET", "/v1/messages/"+first.String(), "")).DueAt, step.BehindUntil)
	s.awaited(s.publish("ledger", `{"payload":3,"routingKey":"bob"}`), "pending", "waits for a consumer")

	s.must(200, "PATCH", "/v1/queues/ledger/messages/"+first.String(), `{"delay":"0s"}`)
	s.awaited(second, "pending", "waits for a consumer")
	s.must(200, "PATCH", "/v1/channels/ledger", `{"policy":{"paused":"audit"}}`)
	s.awaited(second, "pending", "its queue is paused (audit)")
}

func TestALineageShowsFailingPoints(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("orders", `{"mode":"fifo"}`)
	s.declare("books", `{"kind":"stream"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"orders","target":"books"}`)
	const points = "/v1/streams/books/points/"
	for name, change := range map[string]string{"totals": `{"maxAttempts":2}`, "idle": `{"paused":"maintenance"}`} {
		s.must(201, "PUT", points+name, `{}`)
		s.must(200, "PATCH", points+name, change)
	}
	path := fmt.Sprintf("/v1/messages/%d/lineage", s.effect("orders"))
	lineage := func() api.Lineage { return read[api.Lineage](s.must(200, "GET", path, "")) }
	require.Empty(t, lineage().PointFailures, "lag and pauses are not failures")

	want := api.FlowStep{MessageID: lineage().Messages[1].MessageID, Channel: "books", Point: "totals"}
	for _, outcome := range [][2]string{{"pending", "retrying: no account"}, {"failed", "offset 0 failed: no account"}} {
		s.must(200, "POST", points+"totals/fail", `{"offset":0,"reason":"no account"}`)
		want.Status, want.Error = outcome[0], outcome[1]
		require.Equal(t, []api.FlowStep{want}, lineage().PointFailures)
	}
	reader := s.user("reader", "application", may("orders", "read"))
	require.NotContains(t, string(reader.call("GET", path, "").body), "no account")
}

func TestAFlowSaysWhatItsMessagesAre(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("orders", `{"kind":"stream"}`)
	s.declare("billing", `{}`)
	s.must(201, "PUT", "/v1/links", `{"source":"orders","target":"billing"}`)
	order := read[api.PublishResult](s.must(201, "POST", "/v1/channels/orders/messages",
		`{"messages":[{"payload":{"name":"Ann"},"routingKey":"ann","headers":{"type":"Placed"}}]}`, header{"Leat-Client": "checkout"})).Messages[0].MessageID
	s.publish("billing", fmt.Sprintf(`{"payload":"%s","headers":{"type":1,"ce-type":"Billed"},"causedBy":[%d]}`, strings.Repeat("ä", 100), order))
	s.publish("billing", fmt.Sprintf(`{"payloadBase64":"/wA=","contentType":"image/png","causedBy":[%d]}`, order))
	shown := func() (lines []string) {
		for _, m := range s.flow(order, "").Messages {
			lines = append(lines, fmt.Sprintf("%s|%s|%s|%s|%t", m.RoutingKey, m.Publisher, m.Type, m.Preview, m.Erased))
		}
		return lines
	}
	const placed = `ann|checkout|Placed|{"name":"Ann"}|false`
	require.Equal(t, []string{placed, placed, `|127.0.0.1|Billed|"` + strings.Repeat("ä", 59) + "…|false", "|127.0.0.1|||false"}, shown())
	s.must(200, "POST", "/v1/erase", `{"routingKey":"ann"}`)
	require.Equal(t, []string{"|checkout|||true", "|checkout|||true"}, shown()[:2])
}

// Two points park a message in one queue. Each has failed until its own copy is applied.
func TestFlowOfARepairedParkedMessage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.awaitCauses()
	s.declare("orders", `{"kind":"stream"}`)
	s.declare("parked", `{}`)
	order := s.effect("orders")
	for _, point := range []string{"totals", "search"} {
		path := "/v1/streams/orders/points/" + point
		s.must(201, "PUT", path, `{"from":"earliest"}`)
		s.must(200, "PATCH", path, `{"maxAttempts":1,"parkIn":"parked"}`)
		s.must(200, "POST", path+"/fail", `{"offset":0,"reason":"too large"}`)
	}
	copies := s.poll("parked", 2)
	s.must(200, "POST", "/v1/queues/parked/ack", `{"receipts":`+receipts(copies[1])+`}`)
	s.must(200, "POST", "/v1/queues/parked/nack", `{"receipts":`+receipts(copies[0])+`,"action":"deadLetter"}`)
	failures := read[api.Lineage](s.must(200, "GET", "/v1/messages/"+order.String()+"/lineage", "")).PointFailures
	require.Len(t, failures, 1)
	require.Equal(t, "totals", failures[0].Point)

	s.must(201, "POST", "/v1/queues/parked/dead-letters/"+copies[0].MessageID.String()+"/correct", `{"payload":2}`)
	s.awaited(order, "failed", "by point totals: parked")
	s.must(200, "POST", "/v1/queues/parked/ack", `{"receipts":`+receipts(s.poll("parked", 1)...)+`}`)
	require.Equal(t, "finished", s.flow(order, "wait=30s").Outcome)
}
