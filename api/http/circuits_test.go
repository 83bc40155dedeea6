package httpapi_test

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// G5: the HTTP routes for circuit breakers accept unusual routing keys, both in the path and in the query.
func TestG5Circuits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("f", `{"mode":"fifo"}`)
	s.declare("q", `{}`)
	keys := []string{"", "a/b c%2F?+", "open", "ключ"}
	for _, key := range keys {
		query := "?routingKey=" + url.QueryEscape(key)
		s.must(http.StatusCreated, http.MethodPost, "/v1/channels/f/messages"+query, "1", header{"Content-Type": "text/plain"})
		s.must(http.StatusCreated, http.MethodPost, "/v1/channels/f/messages"+query, "2", header{"Content-Type": "text/plain"})
		path := "/v1/queues/f/circuits/" + url.PathEscape(key) + "/open"
		if key == "" {
			path = "/v1/queues/f/circuits/open?routingKey="
		}
		require.Equal(t, api.CircuitResult{Changed: true, Messages: 2}, read[api.CircuitResult](s.must(200, http.MethodPost, path, "")))
		require.Equal(t, api.CircuitResult{}, read[api.CircuitResult](s.must(200, http.MethodPost, path, "{}")))
	}
	var seen []string
	cursor := ""
	for {
		page := read[api.CircuitPage](s.must(200, http.MethodGet, "/v1/circuits?channel=f&state=open&limit=2&cursor="+cursor, ""))
		for _, c := range page.Circuits {
			require.Equal(t, "by hand", c.Reason)
			require.EqualValues(t, 2, *c.DeadLetters)
			seen = append(seen, c.RoutingKey)
		}
		if cursor = page.NextCursor; cursor == "" {
			break
		}
	}
	require.ElementsMatch(t, keys, seen)
	require.Empty(t, read[api.CircuitPage](s.must(200, http.MethodGet, "/v1/circuits?state=closing", "")).Circuits)
	require.Len(t, read[api.CircuitPage](s.must(200, http.MethodGet, "/v1/circuits?routingKey=", "")).Circuits, 1)

	published := read[api.PublishResult](s.must(201, http.MethodPost, "/v1/channels/f/messages", `{"messages":[{"routingKey":"open","payload":3}]}`))
	require.True(t, published.Messages[0].DeadLettered)
	broker, err := client.New(s.url, client.Options{})
	require.NoError(t, err)
	defer broker.Close()
	for _, key := range keys {
		result, err := broker.CloseCircuit(t.Context(), "f", key, api.CloseCircuitRequest{Abandon: key != "open"})
		require.NoError(t, err)
		require.True(t, result.Changed)
		require.Equal(t, key == "open", result.Messages == 3)
		require.Equal(t, key != "open", result.Remaining == 2)
	}
	shut := func() (ofChannel, ofAll int64) {
		return read[api.Channel](s.must(200, http.MethodGet, "/v1/channels/f", "")).Counts.OpenCircuits,
			read[api.Status](s.must(200, http.MethodGet, "/v1/status", "")).OpenCircuits
	}
	ofChannel, ofAll := shut()
	require.Zero(t, ofChannel+ofAll)
	result, err := broker.OpenCircuit(t.Context(), "f", "new")
	require.NoError(t, err)
	ofChannel, ofAll = shut()
	require.EqualValues(t, 1, ofChannel)
	require.EqualValues(t, 1, ofAll)
	require.Equal(t, api.CircuitResult{Changed: true}, result)
	page, err := broker.Circuits(t.Context(), client.CircuitsFilter{Channel: "f", RoutingKey: new("new"), State: "open"})
	require.NoError(t, err)
	require.Len(t, page.Circuits, 1)

	for path, want := range map[string]struct {
		code  domain.Code
		field string
	}{
		"/v1/queues/q/circuits/k/open":             {domain.InvalidField, "name"},
		"/v1/queues/nope/circuits/k/close":         {domain.ChannelNotFound, ""},
		"/v1/queues/f/circuits/open":               {domain.InvalidField, "routingKey"},
		"/v1/queues/f/circuits/%ff/open":           {domain.InvalidField, "routingKey"},
		"/v1/queues/f/circuits/k/open?routingKey=": {domain.UnknownField, "routingKey"},
	} {
		p := s.call(http.MethodPost, path, "").problem()
		require.Equal(t, want.code, p.Code, path)
		if want.field != "" {
			require.Equal(t, want.field, p.Errors[0].Field, path)
		}
	}
	for query, field := range map[string]string{
		"state=closed": "state", "channel=": "channel", "cursor=x": "cursor", "cursor=azE": "cursor", "routingKey=%00": "routingKey", "limit=0": "limit",
	} {
		p := s.call(http.MethodGet, "/v1/circuits?"+query, "").problem()
		require.Equal(t, domain.InvalidField, p.Code, query)
		require.Equal(t, field, p.Errors[0].Field, query)
	}
	require.Equal(t, domain.ChannelNotFound, s.call(http.MethodGet, "/v1/circuits?channel=nope", "").problem().Code)
}

// Only a caller who asks for it abandons a key's messages, or replays its skipped ones.
func TestCloseCircuitDefaults(t *testing.T) {
	t.Parallel()
	s := setup(t)
	broker, err := client.New(s.url, client.Options{})
	require.NoError(t, err)
	defer broker.Close()
	// Each call leaves a new queue with one skipped and two held messages, and returns its name.
	queues := 0
	block := func() string {
		queues++
		queue := "q" + strconv.Itoa(queues)
		s.declare(queue, `{"mode": "fifo"}`)
		s.sql(strings.ReplaceAll(`select (leat.open_circuit('@', 'k'), leat.publish('@', '1', 'k'), leat.close_circuit('@', 'k', false),
			leat.open_circuit('@', 'k'), leat.publish('@', '2', 'k'), leat.publish('@', '3', 'k'))::text`, "@", queue))
		return queue
	}
	for body, recovered := range map[string]int64{``: 2, `{"recover": null}`: 2, `{"recover": true}`: 2, `{"recover": false}`: 0, `{"exceptSkipped": false}`: 3} {
		for _, path := range []string{"k/close", "close-all"} {
			result := read[api.CloseCircuitsResult](s.must(200, "POST", "/v1/queues/"+block()+"/circuits/"+path, body))
			require.Equal(t, []int64{recovered, 3 - recovered}, []int64{result.Messages, result.Remaining}, "%s %s", path, body)
		}
	}
	for request, recovered := range map[api.CloseCircuitRequest]int64{{}: 2, {Recover: true}: 2, {Abandon: true}: 0, {ReplaySkipped: true}: 3} {
		result, err := broker.CloseCircuit(t.Context(), block(), "k", request)
		require.NoError(t, err)
		require.Equal(t, recovered, result.Messages, "%+v", request)
	}
	_, err = broker.CloseCircuit(t.Context(), "q1", "k", api.CloseCircuitRequest{Abandon: true, Recover: true})
	require.ErrorContains(t, err, "Abandon excludes Recover")
}
