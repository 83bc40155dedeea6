package httpapi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// listenForNotices returns a function that runs a statement, and returns its notices.
func (s site) listenForNotices() func(query string) string {
	var notices strings.Builder
	config := s.pool.Config().ConnConfig
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notices.WriteString(n.Message) }
	conn, err := pgx.ConnectConfig(s.t.Context(), config)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close(s.t.Context()) })
	return func(query string) string {
		notices.Reset()
		_, err := conn.Exec(s.t.Context(), "set client_min_messages = notice; "+query)
		require.NoError(s.t, err)
		return notices.String()
	}
}

func TestWarningOfMessagesInFlight(t *testing.T) {
	t.Parallel()
	s := setup(t)
	cancel := func() api.CancelResult {
		return read[api.CancelResult](s.must(200, "POST", "/v1/queues/q/cancel", `{"routingKey": "ann"}`))
	}
	s.declare("q", `{}`)
	require.Zero(t, cancel())
	s.publish("q", `{"routingKey": "ann", "payload": 1}`)
	s.publish("q", `{"routingKey": "bob", "payload": 2}`)
	s.must(200, "POST", "/v1/queues/q/poll", `{"max": 2}`)

	ann := cancel()
	require.EqualValues(t, 1, ann.InFlight)
	require.Regexp(t, `^1 message was in flight.* pause`, ann.Warning)
	purge := read[api.PurgeResult](s.must(200, "POST", "/v1/queues/q/purge", ""))
	require.EqualValues(t, 2, purge.InFlight)
	require.Regexp(t, `^2 messages were in flight.* pause`, purge.Warning)
	both := s.must(200, "POST", "/v1/transactions", `{"cancel": [{"queue": "q", "routingKey": "cy"}, {"queue": "q", "routingKey": "ann"}]}`)
	require.Equal(t, []api.CancelResult{{}, ann}, read[api.TransactionResult](both).Cancel)
	replace := s.must(200, "POST", "/v1/transactions",
		`{"cancel": [{"queue": "q", "routingKey": "ann"}], "publish": [{"channel": "q", "messages": [{"routingKey": "ann", "payload": 3}]}]}`)
	require.Equal(t, []api.CancelResult{{}}, read[api.TransactionResult](replace).Cancel, "that is normal for a replacement")
}

func TestWarningsOfSettings(t *testing.T) {
	t.Parallel()
	s := setup(t)
	alter := func(queue, policy string) string {
		return read[api.Channel](s.must(200, "PATCH", "/v1/channels/"+queue, `{"policy": `+policy+`}`)).Warning
	}
	plan := func(channel string) string {
		return read[api.Plan](s.must(200, "POST", "/v1/config/plan", `{"channels": {`+channel+`}}`)).Changes[0].Warning
	}
	const off = `{"circuit": {"enabled": false}}`
	s.declare("q", `{"mode": "fifo", "policy": {"circuit": {"enabled": true}}}`)
	s.makeDead("ann", 1)
	require.Empty(t, alter("q", `{"lease": "1h"}`))
	require.Contains(t, plan(`"q": {"mode": "fifo", "policy": `+off+`}`), "still open")
	require.Contains(t, alter("q", off), "still open")
	s.must(200, "POST", "/v1/queues/q/circuits/ann/close", "{}")
	require.Empty(t, alter("q", off))

	require.Contains(t, plan(`"renders": {"policy": {"priorityAgeing": "1s", "keyConcurrency": 2}}`), "priorityAgeing")
	s.declare("renders", `{}`)
	require.Empty(t, alter("renders", `{"priorityAgeing": "1s"}`))
	require.Contains(t, alter("renders", `{"keyConcurrency": 2}`), "priorityAgeing")
}

func TestRecoveryOvertakesOnlyOnRequest(t *testing.T) {
	t.Parallel()
	s := setup(t)
	notices := s.listenForNotices()
	s.declare("q", `{"mode": "fifo"}`)
	held := func(key string) string {
		s.must(200, "POST", "/v1/queues/q/circuits/"+key+"/open", "{}")
		return s.publish("q", `{"routingKey": "`+key+`", "payload": 1}`).String()
	}
	const route = "/v1/queues/q/dead-letters/recover"
	recoverByID := func(ids ...string) string {
		return read[api.RecoverResult](s.must(200, "POST", route, `{"ids": [`+strings.Join(ids, ",")+`]}`)).Warning
	}
	overtake := func(ids ...string) string {
		list := `"ids": [` + strings.Join(ids, ",") + `]`
		require.Equal(t, domain.WouldOvertake, read[api.Problem](s.must(409, "POST", route, `{`+list+`}`)).Code)
		result := read[api.RecoverResult](s.must(200, "POST", route, `{`+list+`, "overtake": true}`))
		require.EqualValues(t, len(ids), result.Recovered, "the refusal has recovered none")
		return result.Warning
	}
	first, second, third, fourth := held("ann"), held("ann"), held("ann"), held("ann")
	require.Contains(t, overtake(fourth), "beginning with "+first+". ")
	require.Empty(t, recoverByID(first), "it passes nothing, although an admitted message does")
	s.raises("LE025", `select leat.recover('q', '{`+third+`}')`)
	require.Contains(t, notices(`select leat.recover('q', '{`+third+`}', overtake => true)`), "beginning with "+second+". ")
	require.Empty(t, notices(`select leat.recover('q', '{`+second+`}')`))

	require.Empty(t, recoverByID(held("bob"), held("bob")), "they come in order")
	first = held("cy")
	held("di")
	require.Contains(t, overtake(held("cy"), held("di")), "beginning with "+first+" (2 keys")

	held("eve")
	s.must(200, "POST", "/v1/queues/q/circuits/eve/close", `{"recover": false}`)
	require.Empty(t, recoverByID(held("eve")), "the earlier one was skipped")
}

func TestWarningOfRetentionAfterSkipping(t *testing.T) {
	t.Parallel()
	s := setup(t)
	notices := s.listenForNotices()
	hold := func(keys ...string) {
		for _, key := range keys {
			s.must(200, "POST", "/v1/queues/q/circuits/"+key+"/open", "{}")
			s.publish("q", `{"routingKey": "`+key+`", "payload": 1}`)
		}
	}
	closeAnn := func(body string) string {
		return read[api.CircuitResult](s.must(200, "POST", "/v1/queues/q/circuits/ann/close", body)).Warning
	}
	s.declare("q", `{"mode": "fifo"}`)
	hold("ann")
	require.Empty(t, closeAnn(`{"recover": false}`), "the dead letters stay for ever")

	s.must(200, "PATCH", "/v1/channels/q", `{"policy": {"deadLetterRetention": "48h"}}`)
	require.Empty(t, closeAnn(`{"recover": false}`), "it was closed before")
	hold("ann")
	require.Empty(t, closeAnn(`{}`), "nothing more is skipped")
	hold("ann")
	warning := closeAnn(`{"recover": false}`)
	require.Contains(t, warning, "deadLetterRetention (2 days) counts from")

	hold("ann", "bob")
	require.Equal(t, warning, read[api.CloseCircuitsResult](s.must(200, "POST", "/v1/queues/q/circuits/close-all", `{"recover": false}`)).Warning)
	hold("ann", "bob", "cy")
	require.Equal(t, warning, notices(`select leat.close_circuit('q', 'ann', false)`))
	require.Equal(t, warning, notices(`select leat.close_circuits('q', false)`), "once for all keys")
}

func TestWarningOfHeldMessagesThatExpireInSQL(t *testing.T) {
	t.Parallel()
	s := setup(t)
	notices := s.listenForNotices()
	s.declare("q", `{"mode": "fifo"}`)
	for key, ttl := range map[string]string{"late": "1ms", "timely": "1h"} {
		s.must(200, "POST", "/v1/queues/q/circuits/"+key+"/open", "{}")
		s.publish("q", `{"routingKey": "`+key+`", "payload": 1, "ttl": "`+ttl+`"}`)
	}
	require.Eventually(t, func() bool {
		return s.sql(`select count(*)::text from leat.fifo_dead_letters where expires_at < clock_timestamp()`) == "1"
	}, timeout, time.Millisecond)
	require.Empty(t, notices(`select leat.close_circuit('q', 'timely', true)`))
	require.Regexp(t, `TTL of 1 held message.* leat\.recover_circuit `, notices(`select leat.close_circuit('q', 'late', true)`))
}
