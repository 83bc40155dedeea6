package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// A fanout copies each failure of billing to two error queues.
const twoErrorQueues = `
channels:
  failures: {kind: exchange, type: fanout}
  errors: {}
  audit: {}
  invoices: {}
  billing: {policy: {deadLetterTo: failures, deadLetterKeep: false, deadLetterExpired: true}}
links:
  - {source: failures, target: errors}
  - {source: failures, target: audit}
`

func (s site) returnAll(errorQueue string) {
	s.must(200, "POST", "/v1/queues/"+errorQueue+"/dead-letters/return", `{"all":true}`)
}

func TestAfterAReturnTheReturnedMessageDecides(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(twoErrorQueues)
	s.must(201, "PUT", "/v1/schedules/bill", `{"cron":"0 0 29 2 *","payload":1,"channel":"billing"}`)
	id := read[api.Published](s.must(201, "POST", "/v1/schedules/bill/run", "")).MessageID
	for range 2 {
		s.settleNext("billing", 1, "nack", rejection)
		s.awaited(id, "failed", "was moved to audit, errors")
		require.Equal(t, "dead", s.lastRun("bill").Outcome)

		s.returnAll("errors")
		require.Equal(t, "returned", s.forwarded(id).Outcome)
		s.awaited(id, "pending", "in billing waits for a consumer")
		require.Equal(t, "waiting", s.lastRun("bill").Outcome)
	}
	s.settleNext("billing", 1, "ack", "")
	s.awaited(id, "finished", "") // although the copies in audit still wait
	require.Equal(t, "acked", s.lastRun("bill").Outcome)

	s.returnAll("audit")
	s.awaited(id, "pending", "in billing waits for a consumer")
}

func TestALineageSaysWhoReturnedAMessage(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(twoErrorQueues)
	s.rejected("billing")
	s.user("olga", "application", may("billing", "recover"), may("errors", "recover")).returnAll("errors")
	id := s.poll("billing", 1)[0].MessageID
	path := fmt.Sprintf("/v1/messages/%d/", id)

	returned := s.flow(id, "scope=descendants").Messages[0].Returned
	require.Contains(t, returned.By, "olga")
	require.Equal(t, []string{"errors", "billing"}, []string{returned.From, returned.To})
	var marked []string
	for _, m := range read[api.Lineage](s.must(200, "GET", path+"lineage", "")).Messages {
		if m.Returned != nil {
			require.Equal(t, returned, m.Returned)
			marked = append(marked, m.Cause+" in "+m.Channel)
		}
	}
	require.Equal(t, []string{"deadLetter in errors", "redrive in billing"}, marked)

	clerk := s.user("clerk", "application", may("billing", "read"))
	require.Equal(t, &api.Returned{By: returned.By, At: returned.At, To: "billing"}, clerk.flow(id, "scope=descendants").Messages[0].Returned)
	for _, part := range []string{"flow", "lineage", "history"} {
		require.NotRegexp(t, `\b(errors|audit)\b`, string(clerk.must(200, "GET", path+part, "").body), part)
	}
}

func TestAReturnedRunEndsTheAlertAboutItsExpiry(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(twoErrorQueues)
	s.publish("billing", `{"payload":1}`)
	s.settleNext("billing", 1, "ack", "") // so it is no delay queue
	s.must(201, "PUT", "/v1/schedules/bill", `{"cron":"0 0 29 2 *","payload":1,"channel":"billing","ttl":"1ms"}`)
	s.must(201, "POST", "/v1/schedules/bill/run", "")
	s.sweepUntil(func() bool { return s.ready("errors") == 1 })
	require.Contains(t, findingsOf(s.overview("").Alerts), "LeatScheduleExpired billing")

	s.returnAll("errors")
	s.settleNext("billing", 1, "ack", "")
	require.NotContains(t, findingsOf(s.overview("").Alerts), "LeatScheduleExpired billing")
}

func TestReconcileJudgesAReturnedMessageByWhatFollows(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(twoErrorQueues)
	id := s.rejected("billing")
	s.settleNext("audit", 1, "ack", "")
	reconcile := func(direct bool) api.Reconciliation {
		return read[api.Reconciliation](s.must(200, "POST", "/v1/reconcile",
			fmt.Sprintf(`{"source":"billing","target":"invoices","from":%d,"to":%[1]d,"direct":%t}`, id, direct)))
	}
	apart := func(reason, channel string) []api.ReconciledApart {
		return []api.ReconciledApart{{Reason: reason, Channel: channel, Messages: 1}}
	}
	require.Equal(t, apart("underWay", "errors"), reconcile(false).Apart)
	require.Equal(t, apart("dead", "billing"), reconcile(true).Apart)

	s.returnAll("errors")
	back := s.poll("billing", 1)[0]
	for _, direct := range []bool{false, true} {
		require.Equal(t, apart("underWay", "billing"), reconcile(direct).Apart)
	}
	s.must(200, "POST", "/v1/queues/billing/ack", `{"receipts":`+receipts(back)+`}`)
	for _, direct := range []bool{false, true} {
		require.Len(t, reconcile(direct).Missing, 1)
	}
	s.effect("invoices", back.MessageID)
	for _, direct := range []bool{false, true} {
		require.EqualValues(t, 1, reconcile(direct).Matched)
	}
}

func TestAfterAMoveTheMovedMessageDecides(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(twoErrorQueues)
	s.declare("billing-2", `{}`)
	s.must(201, "PUT", "/v1/schedules/bill", `{"cron":"0 0 29 2 *","payload":1,"channel":"billing"}`)
	id := read[api.Published](s.must(201, "POST", "/v1/schedules/bill/run", "")).MessageID
	s.settleNext("billing", 1, "nack", rejection)
	s.settleNext("audit", 1, "ack", "")
	reconcile := func(direct bool) api.Reconciliation {
		return read[api.Reconciliation](s.must(200, "POST", "/v1/reconcile",
			fmt.Sprintf(`{"source":"billing","target":"invoices","from":%d,"to":%[1]d,"direct":%t}`, id, direct)))
	}

	s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"all":true,"to":"billing-2"}`)
	require.Equal(t, "returned", s.forwarded(id).Outcome)
	s.awaited(id, "pending", "in billing-2 waits for a consumer")
	require.Equal(t, "waiting", s.lastRun("bill").Outcome)
	moved := s.poll("billing-2", 1)[0]
	returned := s.flow(moved.MessageID, "scope=descendants").Messages[0].Returned
	require.Equal(t, []string{"errors", "billing-2"}, []string{returned.From, returned.To})
	require.True(t, returned.Moved)
	for _, direct := range []bool{false, true} {
		require.Equal(t, []api.ReconciledApart{{Reason: "underWay", Channel: "billing-2", Messages: 1}}, reconcile(direct).Apart)
	}

	s.must(200, "POST", "/v1/queues/billing-2/ack", `{"receipts":`+receipts(moved)+`}`)
	s.awaited(id, "finished", "")
	require.Equal(t, "acked", s.lastRun("bill").Outcome)
	for _, direct := range []bool{false, true} {
		require.Len(t, reconcile(direct).Missing, 1)
	}
	s.effect("invoices", moved.MessageID)
	for _, direct := range []bool{false, true} {
		require.EqualValues(t, 1, reconcile(direct).Matched)
	}
}

// A framework has published the failure itself, so its move is no more than a redrive.
func TestMoveOfAPublishedMessage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(twoErrorQueues)
	id := s.publish("errors", `{"payload":1}`)
	s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"all":true,"to":"billing"}`)
	s.awaited(id, "pending", "in billing waits for a consumer")
	for _, m := range read[api.Lineage](s.must(200, "GET", fmt.Sprintf("/v1/messages/%d/lineage", id), "")).Messages {
		require.Nil(t, m.Returned)
		require.Nil(t, m.Forwarded)
	}
	s.settleNext("billing", 1, "ack", "")
	s.awaited(id, "finished", "")
}
