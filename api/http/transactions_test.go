package httpapi_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

func TestTransactionTakesEffectOnce(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("s", versionedStream)
	s.declare("in", `{"policy":{"lease":"1h"}}`)
	s.declare("out", `{}`)
	s.publish("in", `{"payload":1},{"payload":2}`)
	s.publish("s", `{"routingKey":"a","payload":1}`)
	s.must(201, "PUT", "/v1/streams/s/points/p", `{"from":"earliest"}`)
	in := s.poll("in", 2)
	transact := func(s site, status, version int, d api.Delivery) reply {
		return s.must(status, "POST", "/v1/transactions", fmt.Sprintf(`{
			"publish":[{"channel":"s","messages":[{"routingKey":"a","payload":2,"expectedVersion":%d}]},{"channel":"out","messages":[{"payload":2}]}],
			"ack":[{"queue":"in","receipts":%s}],"commit":[{"stream":"s","point":"p","offset":0}]}`, version, receipts(d)))
	}
	problem := transact(s, 409, 0, in[0]).problem()
	require.Equal(t, domain.VersionConflict, problem.Code)
	require.Equal(t, "publish[0]", problem.Errors[0].Field)
	transact(s.user("a", "application", may("s", "publish", "consume"), may("in", "consume")), 403, 1, in[0])
	transact(s.user("b", "application", may("s", "publish", "consume"), may("out", "publish")), 403, 1, in[0])
	transact(s.user("c", "application", may("s", "publish"), may("in", "consume"), may("out", "publish")), 403, 1, in[0])
	const cancel = `{"cancel":[{"queue":"out","routingKey":"k"}]}`
	s.user("p", "application", may("out", "publish", "consume"), may("in", "recover")).must(403, "POST", "/v1/transactions", cancel)
	s.user("canceller", "application", may("out", "cancel")).must(200, "POST", "/v1/transactions", cancel)
	s.user("r", "application", may("out", "recover")).must(200, "POST", "/v1/transactions", cancel)
	s.must(204, "DELETE", "/v1/channels/out", "") // succeeds only because the failed transactions stored nothing
	transact(s, 404, 1, in[0])
	s.declare("out", `{}`)

	result := read[api.TransactionResult](transact(s, 200, 1, in[0]))
	require.False(t, result.Duplicate)
	require.EqualValues(t, 2, result.Publish[0].Messages[0].Version)
	require.True(t, read[api.TransactionResult](transact(s, 200, 1, in[0])).Duplicate)
	require.Equal(t, domain.PointMoved, transact(s, 409, 2, in[1]).problem().Code)
	require.Equal(t, 1, read[api.SettleResult](s.must(200, "POST", "/v1/queues/in/release", `{"receipts":`+receipts(in[1])+`}`)).Settled)
	require.Equal(t, domain.AlreadySettled, transact(s, 409, 2, in[1]).problem().Code)
	s.poll("out", 1)
	require.Equal(t, "1..2 1=1 2=2 next 0", s.key("a"))

	s.must(422, "POST", "/v1/transactions", `{}`)
	s.must(422, "POST", "/v1/transactions", `{"commit":[{"stream":"s","point":"p"}]}`)
	s.must(409, "POST", "/v1/transactions", `{"commit":[{"stream":"s","point":"p","offset":1,"lease":"0:7"}]}`)
	s.must(409, "POST", "/v1/transactions", `{"commit":[{"stream":"s","point":"p","offset":1,"epoch":999999}]}`)
	problem = s.must(400, "POST", "/v1/transactions", `{"publish":[{"channel":"s","messages":[{"payload":1,"key":""}]}]}`).problem()
	require.Equal(t, "publish[0].key", problem.Errors[0].Field)
}

func TestTransactionKeepsItsOrderAcrossLinks(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("x", `{"kind":"exchange","type":"fanout"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"x","target":"s"}`)
	s.must(200, "POST", "/v1/transactions", `{"publish":[{"channel":"x","messages":[{"routingKey":"a","payload":1}]},
		{"channel":"s","messages":[{"routingKey":"a","payload":2,"expectedVersion":1}]}]}`)
	require.Equal(t, "1..2 1=1 2=2 next 0", s.key("a"))
}

func TestDisjointTransaction(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, name := range []string{"a", "b", "c"} {
		s.declare(name, `{}`)
	}
	const body = `{"disjoint":true,"publish":[{"channel":"a","messages":[{"payload":1}]},{"channel":"b","messages":[{"payload":1}]},
		{"channel":"a","messages":[{"payload":1}]}]}`
	s.must(201, "PUT", "/v1/links", `{"source":"a","target":"c"}`)
	s.must(200, "POST", "/v1/transactions", body)
	s.must(201, "PUT", "/v1/links", `{"source":"b","target":"c"}`)
	require.Equal(t, "disjoint", s.must(422, "POST", "/v1/transactions", body).problem().Errors[0].Field)
}

func TestDisjointTransactionSeesALinkThatIsDeclaredWhileItWaits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, name := range []string{"a", "b", "all"} {
		s.declare(name, `{"kind":"stream"}`)
	}
	s.must(201, "PUT", "/v1/links", `{"source":"a","target":"all"}`)
	holder, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = holder.Rollback(t.Context()) }()
	_, err = holder.Exec(t.Context(), `select leat.publish('a', '0'::text)`)
	require.NoError(t, err)

	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		const body = `{"disjoint":true,"publish":[{"channel":"a","messages":[{"payload":1},{"payload":3}]},{"channel":"b","messages":[{"payload":2}]}]}`
		assert.Equal(t, "disjoint", s.must(422, "POST", "/v1/transactions", body).problem().Errors[0].Field)
	})
	require.Eventually(t, func() (waits bool) {
		const waitsSQL = `select exists (select from pg_locks l where not l.granted and pg_backend_pid() = any (pg_blocking_pids(l.pid)))`
		return holder.QueryRow(t.Context(), waitsSQL).Scan(&waits) == nil && waits
	}, time.Minute, 5*time.Millisecond)
	s.must(201, "PUT", "/v1/links", `{"source":"b","target":"all"}`)
	require.NoError(t, holder.Rollback(t.Context()))
}

func TestOutboxHeadersComeOnlyFromCalls(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	transact := func(status int, headers, calls string) reply {
		return s.must(status, "POST", "/v1/transactions",
			fmt.Sprintf(`{"publish":[{"channel":"q","messages":[{"payload":1,"headers":%s}],"calls":[%s]}]}`, headers, calls))
	}
	const (
		call  = `{"client":"shop","at":"2026-01-02T04:04:05+01:00"}`
		added = `"leat-outbox-client":"shop","leat-outbox-time":"2026-01-02T03:04:05.000000Z"`
	)
	for headers, want := range map[string]string{"null": "", "{ }": "", `{"a":{} }`: `"a":{},`, `{"leat-outbox-time":1}`: ""} {
		transact(200, headers, call)
		require.JSONEq(t, "{"+want+added+"}", string(s.poll("q", 1)[0].Headers))
	}
	s.publish("q", `{"payload":1,"headers":{"a":1,`+added+`}}`)
	require.JSONEq(t, `{"a":1}`, string(s.poll("q", 1)[0].Headers), "a handler that copies headers has not used an outbox")
	s.publish("q", `{"payload":1,"headers":{"a":1,"leat-outbox-client":"shop"}}`)
	require.JSONEq(t, `{"a":1}`, string(s.poll("q", 1)[0].Headers), "nor does the name pass without the time")

	for _, calls := range []string{call + "," + call, `{"client":"shop"}`, `{"client":"a\nb","at":"2026-01-02T03:04:05Z"}`} {
		require.Equal(t, domain.InvalidField, transact(422, "{}", calls).problem().Code)
	}
}

// A group member's transaction cannot commit an offset ahead of its earlier, unfinished transaction. Only stored
// messages count against the publish rate limit.
func TestTransactionsOfALeaseKeepTheirOrder(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("out", `{"policy":{"publishRate":0.001}}`)
	s.publish("s", `{"payload":1},{"payload":2}`)
	s.must(201, "PUT", "/v1/streams/s/points/p", `{"from":"earliest","partitions":2}`)
	_, err := s.pool.Exec(t.Context(), "update leat.point_cursors set lease = 7")
	require.NoError(t, err)
	for _, step := range []struct{ offset, status int }{{1, 409}, {0, 200}, {1, 429}} {
		s.must(step.status, "POST", "/v1/transactions", fmt.Sprintf(`{"publish":[{"channel":"out","messages":[{"payload":1},{"payload":2}]}],
			"commit":[{"stream":"s","point":"p","offset":%d,"lease":"1:7"}]}`, step.offset))
	}
}
