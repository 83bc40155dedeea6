package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// confirm sends a command, after a dry run with the same fields, and returns both results.
func confirm[T any](s site, path, fields string) (said, did T) {
	s.t.Helper()
	return preview[T](s, path, fields), read[T](s.must(200, "POST", path, "{"+fields+"}"))
}

func timeField(name string, at time.Time) string {
	return fmt.Sprintf("%q:%q", name, at.Format(time.RFC3339Nano))
}

func TestRemovalsLeaveLaterMessages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, mode := range []string{"standard", "fifo"} {
		s.declare(mode, `{"mode":"`+mode+`"}`)
		path := "/v1/queues/" + mode
		first := s.publish(mode, keyed("a b a b a b")) // the bound falls into a batch
		bound := fmt.Sprintf(`"toId":%d`, first+3)

		said, cancelled := confirm[api.CancelResult](s, path+"/cancel", `"routingKey":"a",`+bound)
		require.Equal(t, []int64{2, 2}, []int64{said.Cancelled, cancelled.Cancelled}, mode)
		plan, purged := confirm[api.PurgeResult](s, path+"/purge", bound)
		require.Equal(t, []int64{2, 2, 2}, []int64{plan.Purged, purged.Purged, s.countsOf(mode).Ready}, mode)
		require.Zero(t, read[api.PurgeResult](s.must(200, "POST", path+"/purge", "{"+bound+"}")), "a repetition finds nothing")
		s.must(422, "POST", path+"/purge", `{"toId":-1}`)

		restored := preview[api.RestoreResult](s, path+"/restore", fmt.Sprintf(`"events":[%d,%d]`, cancelled.Event, purged.Event))
		require.EqualValues(t, 4, restored.Restored, mode)
		left := s.poll(mode, 2)
		require.ElementsMatch(t, []domain.MessageID{first + 4, first + 5}, []domain.MessageID{left[0].MessageID, left[1].MessageID}, mode)
	}

	s.declare("f", `{"mode":"fifo"}`)
	s.block("ann", 2)
	bound := fmt.Sprintf(`"toId":%d`, preview[api.PurgeResult](s, "/v1/queues/f/purge", "").ToID)
	s.publish("f", keyed("ann bob"))
	said, did := confirm[api.PurgeResult](s, "/v1/queues/f/purge", bound)
	left := s.countsOf("f")
	require.Equal(t, []int64{2, 2, 2, 1}, []int64{said.Held, did.Purged, left.Dead, left.Ready})

	_, dead := confirm[api.PurgeDeadLettersResult](s, "/v1/queues/f/dead-letters/purge", `"all":true`)
	require.EqualValues(t, 2, preview[api.RestoreResult](s, "/v1/queues/f/restore", fmt.Sprintf(`"events":[%d]`, dead.Event)).Selected)
}

func TestRetriesAndReturnsLeaveLaterFailures(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("errors", `{}`)
	s.declare("q", `{"policy":{"retry":{"baseDelay":"1h"},"deadLetterTo":"errors","deadLetterKeep":false}}`)
	fail := func() {
		s.publish("q", keyed("a"))
		s.must(200, "POST", "/v1/queues/q/nack", `{"receipts":`+receipts(s.poll("q", 1)...)+`}`)
		s.publish("q", keyed("b"))
		s.settleNext("q", 1, "nack", rejection)
	}
	const retry, returns = "/v1/queues/q/retry", "/v1/queues/errors/dead-letters/return"
	fail()
	countedAt, toID := preview[api.RetryNowResult](s, retry, "").CountedAt, preview[api.ReturnResult](s, returns, `"all":true`).ToID
	fail()

	said, did := confirm[api.RetryNowResult](s, retry, timeField("failedBefore", *countedAt))
	require.Equal(t, []int64{1, 1}, []int64{said.Retried, did.Retried})
	plan, result := confirm[api.ReturnResult](s, returns, fmt.Sprintf(`"all":true,"toId":%d`, toID))
	require.Equal(t, []int64{1, 1, 0, 1}, []int64{plan.Returned, result.Returned, result.Remaining, s.countsOf("errors").Ready})
}

func TestLaterCircuitsStayOpen(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("f", `{"mode":"fifo"}`)
	const closeAll, recovery = "/v1/queues/f/circuits/close-all", "/v1/queues/f/dead-letters/recover"
	ann, bob := s.block("ann", 1), s.block("bob", 1)
	s.block("cy", 0)
	bound := timeField("openedBefore", *preview[api.CloseCircuitsResult](s, closeAll, `"allPages":true`).CountedAt)
	s.block("dan", 0)
	for _, key := range []string{"bob", "eve"} {
		s.must(200, "POST", "/v1/queues/f/circuits/"+key+"/open", "")
	}

	overtaking := func(id domain.MessageID) int64 {
		return preview[api.RecoverResult](s, recovery, fmt.Sprintf(`"ids":[%d]`, id)).Preview.Overtaking
	}
	require.Equal(t, []int64{0, 1}, []int64{overtaking(ann[0]), overtaking(ann[1])})
	s.must(422, "POST", recovery, `{"all":true,`+bound+`}`)
	plan, result := confirm[api.RecoverResult](s, recovery, fmt.Sprintf(`"ids":[%d,%d],"closeCircuits":true,%s`, ann[0], bob[0], bound))
	require.Equal(t, []int64{1, 2, 1, 2}, []int64{plan.Closed, plan.Recovered, result.Closed, result.Recovered})
	require.Len(t, result.Failed, 1)
	require.Equal(t, bob[0], result.Failed[0].ID)

	said, did := confirm[api.CloseCircuitsResult](s, closeAll, `"allPages":true,`+bound)
	require.Equal(t, []int64{1, 1, 3}, []int64{said.Closed, did.Closed, s.countsOf("f").OpenCircuits})
}

func TestForwardOnlyMovesNoPartitionBack(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b a b a b a b a b"))
	conn, member := s.joinPoint(t, "partitions=2&member=m")
	s.must(200, "POST", pointP+"/commit", `{"offset":8,"lease":"`+member.Leases[1].String()+`"}`)
	require.NoError(t, conn.CloseNow())

	s.must(409, "POST", pointP+"/reset/plan", `{"from":"5","forwardOnly":true}`)
	s.must(409, "POST", pointP+"/reset", `{"from":"5","forwardOnly":true}`)
	for _, from := range []string{"9", "5"} {
		s.must(200, "POST", pointP+"/reset", `{"from":"`+from+`","forwardOnly":true}`)
		require.Equal(t, []domain.Offset{9, 9}, s.partitionOffsets())
	}
	s.requireStreamsMatchLog(t)
}
