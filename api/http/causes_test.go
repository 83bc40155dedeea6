package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

type ids = []domain.MessageID

// effect publishes a message with causes.
func (s site) effect(channel string, causes ...domain.MessageID) domain.MessageID {
	s.t.Helper()
	return s.publish(channel, `{"payload":1,"routingKey":"k","causedBy":[`+api.FormatCauses(causes)+`]}`)
}

func (s site) flow(id domain.MessageID, query string) api.Flow {
	s.t.Helper()
	return read[api.Flow](s.must(200, "GET", fmt.Sprintf("/v1/messages/%d/flow?%s", id, query), ""))
}

// flowIDs returns the ids of a flow, from all pages.
func (s site) flowIDs(id domain.MessageID, query string) (all ids) {
	s.t.Helper()
	for page := s.flow(id, query); ; page = s.flow(id, query+"&cursor="+page.NextCursor) {
		require.False(s.t, page.Truncated)
		for _, m := range page.Messages {
			all = append(all, m.MessageID)
		}
		if page.NextCursor == "" {
			return all
		}
	}
}

// awaitCauses waits until the projection has reached the end of the log.
func (s site) awaitCauses() {
	s.t.Helper()
	last := s.sql("select max(position) from leat.events")
	require.Eventually(s.t, func() bool {
		return s.sql("select min(position) >= "+last+" and count(*) = 1 from leat.projections where name = 'causes'") == "true"
	}, timeout, 10*time.Millisecond)
}

func TestEveryReaderGetsTheCauses(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("in", `{}`)
	s.declare("q", `{"policy":{"maxPriority":1}}`)
	s.declare("s", versionedStream)
	s.declare("copies", versionedStream)
	s.must(201, "PUT", "/v1/links", `{"source":"s","target":"copies"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"s","target":"q"}`)
	a, b := s.effect("in"), s.effect("in")
	want := ids{a, b}

	s.publish("s", fmt.Sprintf(`{"payload":1,"routingKey":"k","dedupId":"d","causedBy":[%d,%d,%[1]d]}`, b, a))
	s.sql(fmt.Sprintf(`select leat.append_message('s', 'k', '2', caused_by => '{%d,%d}')`, b, a))
	for _, stream := range []string{"s", "copies"} {
		messages := read[api.StreamPage](s.must(200, "GET", "/v1/streams/"+stream+"/messages?from=earliest", "")).Messages
		messages = append(messages, read[api.KeyPage](s.must(200, "GET", "/v1/streams/"+stream+"/keys/k", "")).Messages...)
		messages = append(messages, *read[api.KeyHeadPage](s.must(200, "GET", "/v1/streams/"+stream+"/keys", "")).Keys[0].Message)
		for conn := s.connect("/v1/streams/"+stream+"/subscribe?from=earliest", nil); len(messages) < 7; {
			messages = append(messages, readFrame[struct{ Messages []api.StreamMessage }](t, conn).Messages...)
		}
		for i, m := range messages {
			require.Equal(t, want, m.CausedBy, "%s, message %d", stream, i)
			require.Positive(t, m.Version)
		}
		s.sql(`select leat.create_point('` + stream + `', 'p')`)
		require.Equal(t, "4", s.sql(fmt.Sprintf(`select count(*) from (select caused_by from leat.read_key('%s', 'k')
			union all select caused_by from leat.read_point('%[1]s', 'p')) m where caused_by = '{%d,%d}'`, stream, a, b)))
	}

	s.must(201, "POST", "/v1/channels/q/messages", "raw", header{"Content-Type": "text/plain", "Leat-Caused-By": fmt.Sprintf("%d, %d", a, b)})
	s.sql(fmt.Sprintf(`select leat.publish('q', '1', priority => 5::smallint, dedup_id => 'd', caused_by => '{%d,%d}')`, a, b))
	s.sql(fmt.Sprintf(`select leat.publish_batch('q', '{1,2}'::text[], caused_by => '{%d,%d}')`, a, b))
	plain := s.publish("q", `{"payload":1,"dedupId":"plain"}`)
	for _, m := range read[api.MessagePage](s.must(200, "GET", "/v1/queues/q/messages", "")).Messages {
		require.Equal(t, m.MessageID == plain, m.CausedBy == nil)
		require.Equal(t, m.CausedBy, s.stored(m.MessageID).CausedBy)
	}
	require.Equal(t, fmt.Sprintf("{%d,%d}", a, b), s.sql(`select caused_by from leat.poll('q', 1)`))
	deliveries := s.poll("q", 6)
	for _, d := range deliveries[:5] {
		require.Equal(t, want, d.CausedBy)
	}
	require.Nil(t, deliveries[5].CausedBy)
	require.JSONEq(t, fmt.Sprintf(`{"dedupId": "d", "dedupScopes": ["%d", "%d"], "causedBy": [%[1]d, %[2]d], "priority": 1}`, a, b),
		s.sql(`select data from leat.events where priority = 5`))

	again := read[api.PublishResult](s.must(201, "POST", "/v1/channels/s/messages", `{"messages":[{"payload":1,"routingKey":"k","dedupId":"d"}]}`))
	require.True(t, again.Messages[0].Duplicate, "causes are not compared")
	require.Equal(t, want, s.stored(again.Messages[0].MessageID).CausedBy)
	require.Contains(t, read[api.Session](s.must(200, "GET", "/v1/session", "")).Features, api.FeatureCauses)
}

func TestImpossibleCausesAreRefused(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	cause := s.effect("q")
	for _, list := range []string{"0", "-1", "9223372036854775807", "null", `"1"`, "1.5", strings.Repeat("1,", 100) + "1"} {
		r := s.call("POST", "/v1/channels/q/messages", `{"messages":[{"payload":1},{"payload":1,"causedBy":[`+list+`]}]}`)
		require.Equal(t, domain.InvalidField, r.problem().Code, "%.40s", list)
		require.Contains(t, string(r.body), "causedBy")
	}
	long := s.call("POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"causedBy":[`+strings.Repeat("1,", 60_000)+`1]}]}`)
	require.Equal(t, domain.BatchTooLarge, long.problem().Code, "the decoder stops early")
	for _, list := range []string{"'{0}'", "'{1,null}'", "'{999999999999}'", "array_fill(1, '{101}')"} {
		s.raises("LE003", `select leat.publish('q', '1', caused_by => `+list+`)`)
		s.raises("LE003", `select leat.publish_batch('q', '{1}'::text[], caused_by => `+list+`)`)
	}
	require.Equal(t, "1", s.sql(`select count(*) from leat.queue_messages`))
	s.sql(`select leat.publish('q', '1', caused_by => '{}')`)

	result := read[api.PublishResult](s.must(201, "POST", "/v1/channels/q/messages?partial=true",
		fmt.Sprintf(`{"messages":[{"payload":1,"dedupId":"d","causedBy":[999999999999]},{"payload":1,"causedBy":[%d]}]}`, cause)))
	require.Equal(t, domain.InvalidField, result.Messages[0].Error.Code)
	require.Equal(t, ids{cause}, s.stored(result.Messages[1].MessageID).CausedBy)
	s.publish("q", `{"payload":2,"dedupId":"d"}`) // the rejected message has not used up its dedup id
}

func TestATransactionWithOneInputRecordsTheCause(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("in", `{}`)
	s.declare("out", `{}`)
	s.stream("s", 3)
	s.must(201, "PUT", "/v1/streams/s/points/p", `{"from":"earliest"}`)
	for range 5 {
		s.effect("in")
	}
	d := s.poll("in", 5)
	causes := func(inputs string) ids {
		result := read[api.TransactionResult](s.must(200, "POST", "/v1/transactions",
			fmt.Sprintf(`{%s,"publish":[{"channel":"out","messages":[{"payload":1},{"payload":1,"causedBy":[%d]}]}]}`, inputs, d[4].MessageID)))
		require.Equal(t, ids{d[4].MessageID}, s.stored(result.Publish[0].Messages[1].MessageID).CausedBy)
		return s.stored(result.Publish[0].Messages[0].MessageID).CausedBy
	}
	ack := func(d ...api.Delivery) string { return `"ack":[{"queue":"in","receipts":` + receipts(d...) + `}]` }
	first := read[api.StreamPage](s.must(200, "GET", "/v1/streams/s/messages?from=earliest", "")).Messages[0]

	require.Equal(t, ids{d[0].MessageID}, causes(ack(d[0])))
	require.Nil(t, causes(ack(d[1], d[2])))
	require.Nil(t, causes(ack(d[3])+`,"noAutoCause":true`))
	require.Equal(t, ids{first.MessageID}, causes(`"commit":[{"stream":"s","point":"p","offset":0}]`))
	require.Nil(t, causes(`"commit":[{"stream":"s","point":"p","from":1,"offset":2}]`))
}

func TestFlow(t *testing.T) {
	t.Parallel()
	s := setupShop(t)
	s.declare("invoices", `{}`)
	s.declare("reports", `{}`)
	order := s.effect("shop")
	billed, mailed, booked := s.poll("orders", 1)[0], s.poll("mails", 1)[0].MessageID, s.poll("books", 1)[0].MessageID
	s.must(200, "POST", "/v1/queues/orders/ack", `{"receipts":`+receipts(billed)+`}`)
	invoice := s.effect("invoices", billed.MessageID)
	other := s.effect("reports")
	s.awaitCauses()
	s.must(200, "POST", "/v1/projections/causes/stop", "") // stop indexing causes, so that queries must scan the log
	require.Equal(t, invoice, s.reject("invoices"))

	page := s.flow(invoice, "scope=ancestors")
	require.Len(t, page.Messages, 3)
	require.Equal(t, "routed", page.Messages[0].State)
	copied, dead := page.Messages[1], page.Messages[2]
	require.Equal(t, []any{order, "link", "acked", 1}, []any{copied.ParentMessageID, copied.Via, copied.State, copied.Attempts})
	require.True(t, copied.PublishedAt.Before(*copied.DeliveredAt) && copied.DeliveredAt.Before(*copied.SettledAt))
	require.Equal(t, []any{ids{billed.MessageID}, "invoices", "dead", "rejected"}, []any{dead.CausedBy, dead.Channel, dead.State, dead.Reason})

	correction := s.correct("invoices", invoice, `{"payload":2}`).MessageID
	require.Equal(t, ids{billed.MessageID}, s.stored(correction).CausedBy)
	report := s.effect("reports", correction, other)
	whole := ids{order, billed.MessageID, mailed, booked, invoice, correction, report}
	check := func() {
		for _, id := range whole[:6] {
			require.Equal(t, whole, s.flowIDs(id, ""))
		}
		require.Equal(t, ids{order, mailed, billed.MessageID, booked, invoice, correction, report}, s.flowIDs(mailed, "limit=2"))
		require.Equal(t, ids{order, billed.MessageID, invoice, correction, report}, s.flowIDs(invoice, "scope=direct"))
		require.Equal(t, ids{correction, billed.MessageID, invoice, order, report}, s.flowIDs(correction, "scope=direct&limit=1"))
		require.Equal(t, whole[4:], s.flowIDs(invoice, "scope=descendants&limit=1"))
		require.Equal(t, ids{billed.MessageID, other, correction, report, order, invoice}, s.flowIDs(report, "scope=ancestors&limit=4"))
		require.Equal(t, ids{other, report}, s.flowIDs(other, ""))
	}
	check()
	s.must(200, "POST", "/v1/projections/causes/start", "")
	s.sql(`select leat.publish('reports', '1')`)
	s.awaitCauses()
	check()

	var observed []string
	for _, f := range read[api.ObservedFlows](s.must(200, "GET", "/v1/flows", "")).Flows {
		observed = append(observed, fmt.Sprint(f.Source, ">", f.Target, " ", f.Messages, " ", f.LastMessageID))
	}
	require.Equal(t, []string{
		fmt.Sprint("orders>invoices 2 ", correction), fmt.Sprint("invoices>reports 1 ", report), fmt.Sprint("reports>reports 1 ", report),
	}, observed)
	require.Len(t, read[api.ObservedFlows](s.must(200, "GET", "/v1/flows?channel=orders", "")).Flows, 1)
	require.Empty(t, read[api.ObservedFlows](s.must(200, "GET", "/v1/flows?since=2999-01-01T00:00:00Z", "")).Flows)

	for _, query := range []string{"scope=up", "cursor=x", "limit=1001"} {
		s.must(422, "GET", fmt.Sprintf("/v1/messages/%d/flow?%s", order, query), "")
	}
	s.must(404, "GET", "/v1/messages/999999999999/flow", "")
}

func TestLimitedUsersAndCauses(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	for _, name := range []string{"secret", "mine.in", "mine.out"} {
		admin.declare(name, `{}`)
	}
	admin.must(201, "PUT", "/v1/links", `{"source":"secret","target":"mine.in"}`)
	worker := admin.user("worker", "application", may("mine.in", "consume"), may("mine.out", "publish"))
	reader := admin.user("reader", "application", may("mine.#", "read"))
	secret := admin.effect("secret")
	input := worker.poll("mine.in", 1)[0].MessageID
	output := worker.effect("mine.out", input)
	last := admin.effect("mine.out", admin.effect("secret", output))

	var details []string
	for _, id := range (ids{secret, output, 999_999_999_999}) {
		message := fmt.Sprintf(`"messages":[{"payload":1,"causedBy":[%d,%d]}]`, input, id)
		details = append(details, worker.must(403, "POST", "/v1/channels/mine.out/messages", "{"+message+"}").problem().Detail)
		worker.must(403, "POST", "/v1/transactions", `{"publish":[{"channel":"mine.out",`+message+`}]}`)
	}
	require.Equal(t, details[0], details[2], "the error does not tell whether a message exists")

	seen := reader.flowIDs(input, "limit=1")
	require.Equal(t, ids{input, output, last}, append(seen[:2], seen[3]), "the third is the copy of the second secret")
	require.Len(t, seen, 4)
	page := reader.flow(last, "scope=ancestors&limit=2")
	require.Len(t, page.Messages, 2, "hidden messages take no room on a page")
	require.Empty(t, reader.flow(last, "scope=ancestors&limit=1&cursor="+page.NextCursor).NextCursor, "the last ancestor is hidden")
	reader.must(403, "GET", fmt.Sprintf("/v1/messages/%d/flow", secret), "")
	admin.awaitCauses()
	require.Len(t, read[api.ObservedFlows](admin.must(200, "GET", "/v1/flows", "")).Flows, 3)
	require.NotContains(t, string(reader.must(200, "GET", "/v1/flows", "").body), "secret")
	require.Len(t, read[api.ObservedFlows](reader.must(200, "GET", "/v1/flows", "")).Flows, 1)
}

func TestErasureOfEffects_Long(t *testing.T) {
	t.Parallel()
	s := setupShop(t)
	s.declare("invoices", `{}`)
	s.declare("sent", `{"kind":"stream"}`)
	order := s.publish("shop", `{"payload":1,"routingKey":"ann"}`)
	invoice := s.effect("invoices", s.poll("orders", 1)[0].MessageID)
	s.awaitCauses()
	again := s.effect("shop", invoice) // a routed copy of this message causes the mail below
	mail := s.effect("sent", s.poll("books", 2)[1].MessageID)
	own := s.publish("sent", fmt.Sprintf(`{"payload":1,"routingKey":"ann","causedBy":[%d]}`, order))
	other := s.effect("invoices")
	erase := func(more string) api.Erasure {
		return read[api.Erasure](s.must(200, "POST", "/v1/erase", `{"routingKey":"ann"`+more+`}`))
	}
	want := &api.ErasureEffects{Count: 3, Complete: true, Messages: []api.ErasureEffect{
		{MessageID: invoice, Channel: "invoices"}, {MessageID: again, Channel: "shop"}, {MessageID: mail, Channel: "sent"},
	}}
	for _, step := range []struct {
		more     string
		messages int64
	}{{`,"dryRun":true`, 2}, {`,"dryRun":true,"withEffects":true`, 5}, {`,"withEffects":true`, 5}} {
		result := erase(step.more)
		require.Equal(t, step.messages, result.Messages, step.more)
		require.Equal(t, want, result.Effects, step.more)
	}
	for _, id := range (ids{order, invoice, again, mail, own, other}) {
		require.Equal(t, id != other, strings.Contains(string(s.stored(id).Headers), "leat-erased"), id)
	}
	require.Equal(t, ids{order}, s.stored(own).CausedBy, "the flow outlives the content")
	require.Subset(t, s.flowIDs(order, ""), ids{invoice, again, mail, own})
	require.Nil(t, read[api.Erasure](s.must(200, "POST", "/v1/erase", fmt.Sprintf(`{"messageIds":[%d],"dryRun":true}`, order))).Effects)
	s.viewsAgree()
}
