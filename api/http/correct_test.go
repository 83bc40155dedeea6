package httpapi_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// reject dead-letters the next message of a queue.
func (s site) reject(queue string) domain.MessageID {
	d := read[api.PollResult](s.must(http.StatusOK, http.MethodPost, "/v1/queues/"+queue+"/poll", `{"max":1,"wait":"30s"}`)).Deliveries[0]
	s.must(http.StatusOK, http.MethodPost, "/v1/queues/"+queue+"/nack", `{"action":"deadLetter","receipts":`+receipts(d)+`}`)
	return d.MessageID
}

func correctPath(queue string, id domain.MessageID) string {
	return fmt.Sprintf("/v1/queues/%s/dead-letters/%d/correct", queue, id)
}

func (s site) correct(queue string, id domain.MessageID, body string) api.CorrectResult {
	return read[api.CorrectResult](s.must(http.StatusCreated, http.MethodPost, correctPath(queue, id), body))
}

func (s site) stored(id domain.MessageID) api.StoredMessage {
	return read[api.StoredMessage](s.must(http.StatusOK, http.MethodGet, "/v1/messages/"+id.String(), ""))
}

// setupShop has an exchange that feeds the queues orders and mails. The queue orders feeds the queue books.
func setupShop(t *testing.T) site {
	s := setup(t)
	s.declare("shop", `{"kind":"exchange","type":"fanout"}`)
	for _, link := range [][2]string{{"shop", "orders"}, {"shop", "mails"}, {"orders", "books"}} {
		s.declare(link[1], `{"policy":{"messageTtl":"1h"}}`)
		s.must(http.StatusCreated, http.MethodPut, "/v1/links", fmt.Sprintf(`{"source":%q,"target":%q}`, link[0], link[1]))
	}
	return s
}

// G6: a correction is a new message that inherits its unchanged fields from the dead letter. Both share one lineage.
func TestG6Correction(t *testing.T) {
	t.Parallel()
	s := setupShop(t)
	origin := s.publish("shop", `{"payload":{"price":-1},"routingKey":"ann","priority":3,"headers":{"a":1},"contentType":"application/x+json"}`)
	dead := s.reject("orders")
	id := s.correct("orders", dead, `{"payload":{"price": 19.90}}`).MessageID

	m := s.stored(id)
	require.Equal(t, fmt.Sprint(`ready orders ann 3 application/x+json {"price": 19.90} `, id),
		fmt.Sprint(m.State, " ", m.Channel, " ", m.RoutingKey, " ", m.Priority, " ", m.ContentType, " ", string(m.Payload), " ", m.OriginMessageID))
	require.JSONEq(t, `{"a":1}`, string(m.Headers))
	require.NotNil(t, m.ExpiresAt)
	require.Equal(t, `redriven {"price":-1}`, s.stored(dead).State+" "+string(s.stored(dead).Payload))
	require.Equal(t, domain.MessageNotDead, s.must(http.StatusConflict, http.MethodPost, correctPath("orders", dead), `{"payload":2}`).problem().Code)

	// A corrected dead letter is routed along links only if it is sent to a channel other than its own queue.
	again := s.correct("orders", s.reject("orders"), `{"routingKey":"bob","headers":{},"to":"shop"}`).MessageID
	require.Equal(t, `{"price": 19.90}`, string(s.stored(again).Payload))
	require.Empty(t, strings.Trim(string(s.stored(again).Headers), "{}"))
	family := func(of domain.MessageID, query string) (list []string) {
		lineage := read[api.Lineage](s.must(http.StatusOK, http.MethodGet, "/v1/messages/"+of.String()+"/lineage"+query, ""))
		require.Equal(t, origin, lineage.OriginMessageID)
		for _, m := range lineage.Messages {
			require.Equal(t, s.stored(m.MessageID).OriginMessageID, m.OriginMessageID)
			list = append(list, fmt.Sprint(m.Depth, " ", m.Channel, " ", m.Cause, strings.Repeat(" …", min(1, len(m.NextCopies)))))
		}
		return list
	}
	want := []string{
		"0 shop ", "1 orders link", "2 orders correction", "3 shop correction", "4 orders link", "4 mails link", "4 books link",
		"1 mails link", "1 books link",
	}
	for _, member := range []domain.MessageID{origin, dead, id, again} {
		require.ElementsMatch(t, want, family(member, ""))
	}
	require.ElementsMatch(t, []string{"0 shop ", "1 orders link …", "1 mails link", "1 books link"}, family(origin, "?limit=3"))
	s.viewsAgree()
}

// viewsAgree checks that the queues are as the log says, also after a rebuild.
func (s site) viewsAgree() {
	for range 2 {
		require.True(s.t, read[api.VerifyResult](s.must(http.StatusOK, http.MethodPost, "/v1/views/verify", "")).Equal)
		s.must(http.StatusOK, http.MethodPost, "/v1/views/rebuild", "")
	}
}

// The corrected version of a dead letter bypasses the circuit breaker that the original opened, so it is delivered
// before the other messages of its routing key.
func TestCorrectionPassesItsCircuit_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode":"fifo"}`)
	for _, message := range []string{`"ann","payload":1`, `"ann","payload":2`} {
		s.publish("q", `{"routingKey":`+message+`}`)
	}
	result := s.correct("q", s.reject("q"), `{"payload":10}`)
	require.True(t, result.CircuitOpen)
	require.False(t, result.DeadLettered)
	s.viewsAgree()
	d := s.poll("q", 1)[0]
	require.Equal(t, result.MessageID, d.MessageID)
	s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/ack", `{"receipts":`+receipts(d)+`}`)

	// A corrected message that moves to another routing key must not overtake that key's dead letters.
	s.publish("q", `{"routingKey":"bob","payload":3}`)
	result = s.correct("q", s.reject("q"), `{"routingKey":"ann"}`)
	require.True(t, result.DeadLettered)
	s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/circuits/ann/close", `{"recover":true}`)
	rest := s.poll("q", 2)
	require.Equal(t, "2 3", string(rest[0].Payload)+" "+string(rest[1].Payload))
	s.viewsAgree()
}

// A correction that is refused leaves the dead letter as it was, and publishes nothing.
func TestCorrectionRefusals(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("q", `{}`)
	s.declare("nowhere", `{"kind":"exchange","type":"fanout"}`)
	s.declare("stream", `{"kind":"stream"}`)
	s.declare("closed", `{"policy":{"producers":["shop"]}}`)
	s.declare("full", `{"policy":{"limit":{"messages":1}}}`)
	waiting := s.publish("full", `{"payload":1}`)
	s.publish("q", `{"payload":1}`)
	dead := s.reject("q")
	refusal := func(s site, queue string, id domain.MessageID, body string) domain.Code {
		return s.call(http.MethodPost, correctPath(queue, id), body).problem().Code
	}
	for body, code := range map[string]domain.Code{
		`{}`:                                     domain.InvalidRequest,
		`{"payload":1,"payloadBase64":""}`:       domain.InvalidField,
		`{"headers":[]}`:                         domain.InvalidField,
		`{"payload":1,"to":""}`:                  domain.InvalidField,
		`{"payload":1,"to":"stream","ttl":"1h"}`: domain.InvalidField,
		`{"payload":1,"to":"none"}`:              domain.ChannelNotFound,
		`{"payload":1,"to":"nowhere"}`:           domain.Unroutable,
		`{"payload":1,"to":"closed"}`:            domain.ProducerRefused,
		`{"payload":1,"to":"full"}`:              domain.QueueFull,
	} {
		require.Equal(t, code, refusal(s, "q", dead, body), body)
	}
	require.Equal(t, domain.PayloadTooLarge, refusal(s, "q", dead, `{"payload":"`+strings.Repeat("x", 1<<20)+`"}`))
	require.Equal(t, domain.MessageNotDead, refusal(s, "full", waiting, `{"payload":2}`))
	require.Equal(t, domain.MessageNotDead, refusal(s, "full", dead, `{"payload":2}`))
	require.Equal(t, api.Forbidden, refusal(s.user("recovers", "application", may("q", "recover")), "q", dead, `{"payload":2}`))
	both := s.user("both", "application", may("q", "recover", "publish"))
	require.Equal(t, api.Forbidden, refusal(both, "q", dead, `{"payload":2,"to":"stream"}`))
	require.Len(t, read[api.EventPage](s.must(http.StatusOK, http.MethodGet, "/v1/events?kind=message.published,message.redriven", "")).Events, 2)

	require.Empty(t, s.stored(both.correct("q", dead, `{"payloadBase64":""}`).MessageID).Bytes())
}

// The versions of a corrected message hold mostly the same data, so erasing any of them erases all.
func TestErasureReachesCorrections_Long(t *testing.T) {
	t.Parallel()
	s := setupShop(t)
	for chosen := range 3 {
		versions := []domain.MessageID{s.publish("shop", `{"payload":"Ann Müler"}`)}
		versions = append(versions, s.correct("orders", s.reject("orders"), `{"payload":"Ann Muller"}`).MessageID)
		versions = append(versions, s.correct("orders", s.reject("orders"), `{"payload":"Ann Müller"}`).MessageID)
		s.must(http.StatusOK, http.MethodPost, "/v1/erase", fmt.Sprintf(`{"messageIds":[%d]}`, versions[chosen]))
		require.NotContains(t, string(s.must(http.StatusOK, http.MethodGet, "/v1/events?limit=1000", "").body), "Ann")
		require.Equal(t, "purged", s.stored(versions[2]).State)
		require.Len(t, read[api.Lineage](s.must(http.StatusOK, http.MethodGet, "/v1/messages/"+versions[2].String()+"/lineage", "")).Messages, 6)
	}
	s.viewsAgree()
}

// A corrected message inherits the dead letter's content type, unless that is JSON and the new payload is not. An
// explicit type wins, as in a publish.
func TestContentTypeOfACorrection(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.publish("q", `{"payload":1,"contentType":"application/x+json"}`)
	for _, step := range [][2]string{
		{`{"payloadBase64":"Mg=="}`, "application/x+json"},
		{`{"payloadBase64":"ew=="}`, "application/octet-stream"},
		{`{"contentType":"text/csv"}`, "text/csv"},
		{`{"payloadBase64":"ew=="}`, "text/csv"},
		{`{"payloadBase64":"ew==","contentType":"application/json"}`, "application/json"},
	} {
		require.Equal(t, step[1], s.stored(s.correct("q", s.reject("q"), step[0]).MessageID).ContentType, step[0])
	}
	require.Equal(t, domain.MessageNotDead, s.call(http.MethodPost, correctPath("q", 1<<40), `{"payloadBase64":"ew=="}`).problem().Code)
}
