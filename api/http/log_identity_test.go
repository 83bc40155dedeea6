package httpapi_test

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// Two databases with the same history have the same numbers. Nothing from the first is accepted by the second.
func TestNumbersOfAnotherLog_Long(t *testing.T) {
	t.Parallel()
	a, b := setup(t), setup(t)
	var deliveries []api.Delivery
	for _, s := range []site{a, b} {
		s.declare("q", `{}`)
		s.declare("s", versionedStream)
		s.publish("s", `{"payload":1,"routingKey":"k"}`)
		id := s.publish("q", `{"payload":1}`)
		// Poll in SQL, because a broker cancels and repeats a slow delivery query, which can use up a position.
		deliveries = append(deliveries, api.Delivery{MessageID: id, Receipt: s.sql(`select receipt from leat.poll('q', 1, lease => '1 h')`)})
	}
	require.Equal(t, deliveries[0].Receipt, deliveries[1].Receipt)
	logA, logB := a.sql("select leat.log_id()"), b.sql("select leat.log_id()")
	require.NotEqual(t, logA, logB)

	requireResponsesNameTheLog(t, a, logA)
	requireForeignTokensRefused(t, a, b, deliveries, logA, logB)
	requireForeignCausesKept(t, b, deliveries[0].MessageID, logA, logB)
	requireSeparateCookies(t, a, b)
}

func requireResponsesNameTheLog(t *testing.T, a site, logA string) {
	for _, path := range []string{"/v1/channels", "/v1/channels/none", "/ds/s"} {
		require.Equal(t, logA, a.call("GET", path, "").header.Get(api.LogHeader), path)
	}
	require.EqualValues(t, logA, readFrame[api.SubscribedFrame](t, a.connect("/v1/streams/s/subscribe?log="+logA, nil)).Log)
	require.EqualValues(t, logA, readFrame[api.ConsumingFrame](t, a.connect("/v1/queues/q/consume", nil)).Log)
	a.must(200, "PATCH", "/v1/log/identity", `{"name":"production"}`)
	require.Equal(t, api.LogIdentity{ID: domain.LogID(logA), Name: "production"}, read[api.Status](a.must(200, "GET", "/v1/status", "")).Identity)
}

func requireForeignTokensRefused(t *testing.T, a, b site, deliveries []api.Delivery, logA, logB string) {
	cursor := "/v1/events?limit=1&cursor=" + url.QueryEscape(read[api.EventPage](a.must(200, "GET", "/v1/events?limit=1", "")).NextCursor)
	offset := "/ds/s?offset=" + a.must(200, "HEAD", "/ds/s", "").header.Get("Stream-Next-Offset")
	for _, path := range []string{cursor, offset, "/v1/streams/s/subscribe?from=0&log=" + logA, "/v1/events?from=1&log=" + logA} {
		require.Equal(t, domain.WrongLog, b.must(409, "GET", path, "").problem().Code, path)
	}
	for _, path := range []string{cursor, offset} {
		a.must(200, "GET", path, "")
		a.must(200, "GET", strings.NewReplacer("%40"+logA, "", "_"+logA, "").Replace(path), "") // as an earlier release gave it
	}
	b.must(409, "POST", "/v1/queues/q/ack", `{"receipts":`+receipts(deliveries[0])+`}`, header{api.LogHeader: logA})
	b.must(400, "POST", "/v1/queues/q/ack", `{"receipts":`+receipts(deliveries[0])+`}`, header{api.LogHeader: "production"})
	require.Equal(t, 1, read[api.SettleResult](b.must(200, "POST", "/v1/queues/q/ack", `{"receipts":`+receipts(deliveries[1])+`}`, header{api.LogHeader: strings.ToUpper(logB)})).Settled)
}

func requireForeignCausesKept(t *testing.T, b site, cause domain.MessageID, logA, logB string) {
	published := func(r reply) domain.MessageID { return read[api.PublishResult](r).Messages[0].MessageID }
	inSQL := func(query string, args ...any) domain.MessageID {
		id, err := domain.ParseMessageID(b.sql(fmt.Sprintf(query, args...)))
		require.NoError(t, err)
		return id
	}
	ways := map[string]func(log string) domain.MessageID{
		"request header": func(log string) domain.MessageID {
			return published(b.must(201, "POST", "/v1/channels/q/messages", fmt.Sprintf(`{"messages":[{"payload":1,"headers":{"n":1},"causedBy":[%d]}]}`, cause), header{api.LogHeader: log}))
		},
		"raw": func(log string) domain.MessageID {
			return published(b.must(201, "POST", "/v1/channels/q/messages", "x",
				header{"Content-Type": "text/plain", "Leat-Header-N": "1", "Leat-Caused-By": cause.String(), api.LogHeader: log}))
		},
		"message header": func(log string) domain.MessageID {
			return b.publish("q", fmt.Sprintf(`{"payload":1,"headers":{"n":1,"leat-log":%q},"causedBy":[%d]}`, log, cause))
		},
		"leat.publish": func(log string) domain.MessageID {
			return inSQL(`select leat.publish('q', '1', headers => '{"n":1,"leat-log":%q}', caused_by => '{%d}')`, log, cause)
		},
		"leat.publish_batch": func(log string) domain.MessageID {
			return inSQL(`select (leat.publish_batch('q', '{1}'::text[], headers => array['{"n":1,"leat-log":%q}'::jsonb], caused_by => '{%d}'))[1]`, log, cause)
		},
	}
	want, effects := &domain.ForeignCauses{Log: domain.LogID(logA), MessageIDs: ids{cause}}, ids{cause}
	for name, publish := range ways {
		local, foreign := b.stored(publish(logB)), b.stored(publish(logA))
		effects = append(effects, local.MessageID)
		require.Equal(t, ids{cause}, local.CausedBy, name)
		require.Regexp(t, `^\{"n": ?"?1"?\}$`, string(local.Headers), name)
		require.Nil(t, foreign.CausedBy, name)
		require.Contains(t, string(foreign.Headers), `"n"`, name)
		require.Equal(t, want, b.flow(foreign.MessageID, "").Messages[0].ForeignCauses, name)
		require.Equal(t, want, read[api.Lineage](b.must(200, "GET", fmt.Sprintf("/v1/messages/%d/lineage", foreign.MessageID), "")).ForeignCauses, name)
	}
	require.Equal(t, effects, b.flowIDs(cause, ""))

	const future = `{"payload":1,"dedupId":"d","headers":{"leat-log":%q},"causedBy":[%d]}`
	require.Equal(t, b.publish("q", fmt.Sprintf(future, logA, 1<<50)), b.publish("q", fmt.Sprintf(future, logA, 1<<51)), "deduplication ignores causes")
}

func requireSeparateCookies(t *testing.T, a, b site) {
	jar, err := cookiejar.New(nil) // like a browser, it ignores ports
	require.NoError(t, err)
	browser := &http.Client{Jar: jar}
	send := func(status int, s site, method, password string) []*http.Cookie {
		request, err := http.NewRequestWithContext(t.Context(), method, s.url+"/v1/session", http.NoBody)
		require.NoError(t, err)
		if password != "" {
			request.SetBasicAuth("ann", password)
		}
		response, err := browser.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		require.Equal(t, status, response.StatusCode)
		return response.Cookies()
	}
	for _, s := range []site{a, b} {
		s.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","password":"a long enough password"}`)
		cookies := send(201, s, "POST", "a long enough password")
		first := cookies[0]
		require.Equal(t, "leat_session", first.Name, "programs read it by name")
		s.must(200, "GET", "/v1/channels", "", header{"Cookie": "leat_session=" + first.Value})
		s.must(200, "GET", "/v1/channels", "", header{"Cookie": cookies[1].Name + "=ended; leat_session=" + first.Value})
	}
	send(200, a, "GET", "")
	send(204, b, "DELETE", "")
	send(401, b, "GET", "")
	send(200, a, "GET", "")
}
