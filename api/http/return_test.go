package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// A return needs the right recover on both queues, and no response names a queue that the caller's rights hide.
func TestReturnKeepsToTheRights(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	s.rejected("payments")
	s.rejected("crashes")
	const path = "/v1/queues/errors/dead-letters/return"

	payer := s.user("payer", "application", may("payments", "recover"))
	payer.must(403, "POST", path, `{"all":true}`)
	require.NotContains(t, string(payer.must(200, "GET", "/v1/queues/payments/dead-letters", "").body), `"errors"`)
	require.NotContains(t, string(payer.must(200, "POST", "/v1/queues/payments/dead-letters/recover", `{"all":true}`).body), `"errors"`)

	clerk := s.user("clerk", "application", may("errors", "recover", "read"), may("payments", "recover"))
	require.Equal(t, []string{"errors"}, read[api.DeadLetterPage](clerk.must(200, "GET", "/v1/queues/payments/dead-letters", "")).ErrorQueues)
	listed := read[api.MessagePage](clerk.must(200, "GET", "/v1/queues/errors/messages", "")).Messages
	from := listed[0].ForwardedFrom
	require.Equal(t, []string{"payments", "rejected", "no account", "Ledger"}, []string{from.Channel, from.Reason, from.Detail, from.ErrorClass})
	require.Nil(t, listed[1].ForwardedFrom)
	require.Nil(t, read[api.StoredMessage](clerk.must(200, "GET", fmt.Sprint("/v1/messages/", listed[1].MessageID), "")).ForwardedFrom)

	clerk.must(403, "POST", path, `{"filter":{"from":"crashes"}}`)
	response := clerk.must(200, "POST", path, fmt.Sprintf(`{"ids":[%d,%d]}`, listed[0].MessageID, listed[1].MessageID))
	require.NotContains(t, string(response.body), "crashes")
	result := read[api.ReturnResult](response)
	require.Equal(t, []api.ReturnedToQueue{{Channel: "payments", Returned: 1}}, result.Queues)
	require.Equal(t, []any{int64(1), "forbidden", listed[1].MessageID}, []any{result.Remaining, result.Skipped[0].Reason, result.Failed[0].ID})
}

// The doctor names an error queue for as long as failures wait in it. A retry loop is none.
func TestDoctorNamesErrorQueues(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.rejected("loops")
	s.rejected("keeps")
	s.awaitProjections() // a delay queue is known by its statistics
	doctor := func() string { return string(s.must(200, "GET", "/v1/doctor", "").body) }
	require.NotContains(t, doctor(), "dead-letters return")
	require.Empty(t, read[api.DeadLetterPage](s.must(200, "GET", "/v1/queues/loops/dead-letters", "")).ErrorQueues)

	s.rejected("payments")
	require.Contains(t, doctor(), "leat dead-letters return errors --all")
	s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"all":true}`)
	require.NotContains(t, doctor(), "error queue errors")

	// In the statistics, the returned message has left as a redrive, and was never a dead letter of the error queue.
	s.awaitProjections()
	stats := read[api.StatisticsList](s.must(200, "GET", "/v1/stats?channel=errors", "")).Statistics[0]
	require.Equal(t, []int64{2, 1, 1, 0, 0}, []int64{stats.Copied, stats.Redriven, stats.Waiting, stats.Dead, stats.DeadLettered})
}

// One ack makes a work queue of a delay queue, or of the waiting queue of a retry loop. What they pass on is healthy work all the same.
func TestDoctorAdvisesNoReturnOfHealthyWork(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.declare("delay", `{"policy":{"deadLetterTo":"errors","deadLetterKeep":false,"deadLetterExpired":true,"messageTtl":"1h"}}`)
	for _, queue := range []string{"wait", "delay"} {
		s.publish(queue, `{"payload":1}`)
		s.settleNext(queue, 1, "ack", "")
	}
	s.awaitProjections()
	doctor := func() string { return string(s.must(200, "GET", "/v1/doctor", "").body) }
	s.rejected("loops")
	require.NotContains(t, doctor(), "dead-letters return")
	s.passOn("wait")
	require.Equal(t, "retrying", s.forwardedFrom("loops").Outcome)
	s.publish("delay", `{"payload":1}`)
	s.passOn("delay")
	require.NotContains(t, doctor(), "dead-letters return")

	s.rejected("payments")
	require.Contains(t, doctor(), "leat dead-letters return errors --reason rejected")
}

func TestFirstRejectionNamesItsErrorQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.rejected("expires")
	s.awaitProjections()
	require.Equal(t, []string{"errors"}, read[api.DeadLetterPage](s.must(200, "GET", "/v1/queues/expires/dead-letters", "")).ErrorQueues)
}

func TestReturnSparesDelayedWork(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(retryTiers)
	giveBack := func(queue, body string) api.ReturnResult {
		return read[api.ReturnResult](s.must(200, "POST", "/v1/queues/"+queue+"/dead-letters/return", body))
	}
	for _, selection := range []string{`{"filter":{"from":"pause"}}`, `{"filter":{"reason":"expired"}}`, `{"ids":[ID]}`} {
		if s.ready("pause") == 0 {
			s.publish("pause", `{"payload":1}`)
		}
		s.passOn("pause")
		spared := giveBack("second", `{"all":true}`)
		require.Zero(t, spared.Returned)
		require.Equal(t, []string{"delay_queue", "pause"}, []string{spared.Skipped[0].Reason, spared.Skipped[0].Channel})
		id := read[api.MessagePage](s.must(200, "GET", "/v1/queues/second/messages", "")).Messages[0].MessageID
		require.EqualValues(t, 1, giveBack("second", strings.Replace(selection, "ID", id.String(), 1)).Returned, selection)
		s.awaitProjections() // the first round has found the queue unknown to the statistics
	}

	s.publish("kept", `{"payload":1}`)
	s.passOn("kept")
	require.EqualValues(t, 1, giveBack("errors", `{"all":true}`).Returned, "an expiry in a work queue")
}

// A move needs the rights of a redrive, and none on the queue in which the message failed.
func TestMoveKeepsToTheRights(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	s.rejected("payments")
	s.rejected("keeps")
	const path, body = "/v1/queues/errors/dead-letters/return", `{"all":true,"to":"crashes"}`
	s.user("payer", "application", may("errors", "recover"), may("crashes", "recover")).must(403, "POST", path, body)
	s.user("reader", "application", may("errors", "read"), may("crashes", "publish")).must(403, "POST", path, body)

	clerk := s.user("clerk", "application", may("errors", "recover"), may("crashes", "publish"))
	clerk.must(422, "POST", path, `{"all":true,"to":""}`)
	response := clerk.must(200, "POST", path, body)
	require.NotContains(t, string(response.body), "keeps")
	result := read[api.ReturnResult](response)
	require.Equal(t, []api.ReturnedToQueue{{Channel: "crashes", Returned: 1}}, result.Queues)
	require.Equal(t, "kept", result.Skipped[0].Reason)
	require.Empty(t, s.overview("").ErrorQueues, "the moved message still has the header of its failure")
}

func TestCountsAndOverviewNameErrorQueues(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	counted := func(s site, query string) []api.ErrorQueue {
		return read[api.DeadLetterGroups](s.must(200, "GET", "/v1/dead-letters"+query, "")).ErrorQueues
	}
	s.rejected("loops")
	require.Empty(t, counted(s, ""))
	s.rejected("payments")
	s.rejected("payments")
	want := []api.ErrorQueue{{Queue: "errors", Messages: 2, Fix: "leat dead-letters return errors --all"}}
	for _, query := range []string{"", "?channel=errors", "?channel=payments"} {
		require.Equal(t, want, counted(s, query), query)
	}
	require.Empty(t, counted(s, "?channel=crashes"))
	require.Equal(t, want, s.overview("").ErrorQueues)

	payer := s.user("payer", "application", may("payments", "read"))
	require.Empty(t, counted(payer, ""))
	require.Empty(t, read[api.Overview](payer.must(200, "GET", "/v1/overview", "")).ErrorQueues)

	s.must(200, "PATCH", "/v1/channels/payments", `{"policy":{"expectedAlerts":["LeatFailuresForwarded"]}}`)
	require.Empty(t, s.overview("").ErrorQueues)
	require.Equal(t, want, s.overview("").ExpectedErrorQueues)
	require.Equal(t, want, counted(s, ""))
}

func TestErrorQueueOutlastsItsRoute(t *testing.T) {
	t.Parallel()
	const back, move = "leat dead-letters return errors --all", "leat dead-letters return errors --from payments --to QUEUE"
	remove := func(s site, channel string) { s.must(204, "DELETE", "/v1/channels/"+channel+"?force=true", "") }
	for name, c := range map[string]struct {
		change func(site)
		fix    string
	}{
		"the source is deleted": {func(s site) { remove(s, "payments") }, move},
		"so is its exchange": {func(s site) {
			remove(s, "payments")
			remove(s, "dead")
		}, move},
		"the source is recreated": {func(s site) {
			remove(s, "payments")
			s.declare("payments", `{"policy":{"deadLetterTo":"errors"}}`)
		}, move},
		"the source has another target": {func(s site) { s.must(200, "PATCH", "/v1/channels/payments", `{"policy":{"deadLetterTo":"crashes"}}`) }, back},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			s.apply(forwardingQueues)
			s.publish("errors", `{"payload":"ordinary"}`)
			s.rejected("payments")
			c.change(s)
			s.must(200, "POST", "/v1/views/rebuild", "")
			want := []api.ErrorQueue{{Queue: "errors", Messages: 2, NotForwarded: 1, Fix: c.fix}}
			require.Equal(t, want, s.overview("").ErrorQueues)
			require.Equal(t, want, read[api.DeadLetterGroups](s.must(200, "GET", "/v1/dead-letters?channel=errors", "")).ErrorQueues)
			require.Contains(t, string(s.must(200, "GET", "/v1/doctor", "").body), c.fix)

			moved := s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"filter":{"from":"payments"},"to":"keeps"}`)
			require.EqualValues(t, 1, read[api.ReturnResult](moved).Returned)
			require.Empty(t, s.overview("").ErrorQueues, "the moved message makes no error queue of its new one")
		})
	}
}

func TestCopiesOfKeptDeadLettersMakeNoErrorQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	s.rejected("keeps")
	s.must(200, "POST", "/v1/queues/keeps/dead-letters/recover", `{"all":true}`)
	s.must(204, "DELETE", "/v1/channels/keeps?force=true", "")
	require.Empty(t, s.overview("").ErrorQueues)
}

func TestErrorQueueHidesTheNameOfItsDeletedSource(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(forwardingQueues)
	s.rejected("payments")
	s.must(204, "DELETE", "/v1/channels/payments?force=true", "")
	clerk := s.user("clerk", "application", may("errors", "read"))
	owner := s.user("owner", "application", may("errors", "read"), may("payments", "read"))
	for _, path := range []string{"/v1/overview", "/v1/dead-letters"} {
		hidden := string(clerk.must(200, "GET", path, "").body)
		require.Contains(t, hidden, `"errorQueues"`, path)
		require.NotContains(t, hidden, "payments", path)
		require.Contains(t, string(owner.must(200, "GET", path, "").body), "--from payments", path)
	}
}
