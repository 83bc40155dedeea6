package httpapi_test

import (
	"net/http"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// A channel with limits refuses publishes with 429 or 403. It shows how much of the limit is used.
func TestLimits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy":{"limit":{"messages":4},"producers":["shop"],"publishRate":1000}}`)
	shop := header{"Leat-Client": "shop/web-1"}
	publish := func(status int, query, body string, headers ...header) reply {
		return s.must(status, http.MethodPost, "/v1/channels/q/messages"+query, body, headers...)
	}
	require.Equal(t, domain.ProducerRefused, publish(http.StatusForbidden, "", `{"messages":[{"payload":1}]}`).problem().Code)
	publish(http.StatusCreated, "", `{"messages":[{"payload":1},{"payload":2},{"payload":3}]}`, shop)
	got := read[api.Channel](s.must(http.StatusOK, http.MethodGet, "/v1/channels/q", ""))
	require.InDelta(t, 0.75, *got.Counts.Full, 0.001)
	require.Equal(t, api.Limit{Messages: 4, Overflow: "reject"}, got.Policy.Limit)
	require.Zero(t, read[api.Status](s.must(http.StatusOK, http.MethodGet, "/v1/status", "")).FullQueues)

	r := publish(http.StatusTooManyRequests, "", `{"messages":[{"payload":4},{"payload":5}]}`, shop)
	require.Equal(t, "The queue q is full.", r.problem().Detail)
	require.Equal(t, domain.QueueFull, r.problem().Code)
	require.Equal(t, "1", r.header.Get("Retry-After"))
	results := read[api.PublishResult](publish(http.StatusCreated, "?partial=true", `{"messages":[{"payload":4},{"payload":5}]}`, shop))
	require.Nil(t, results.Messages[0].Error)
	require.Equal(t, domain.QueueFull, results.Messages[1].Error.Code)
	require.EqualValues(t, 1, read[api.Status](s.must(http.StatusOK, http.MethodGet, "/v1/status", "")).FullQueues)

	s.must(http.StatusOK, http.MethodPatch, "/v1/channels/q", `{"policy":{"publishRate":0.001,"limit":{"messages":0}}}`)
	publish(http.StatusCreated, "", `{"messages":[{"payload":6}]}`, shop)
	r = publish(http.StatusTooManyRequests, "", `{"messages":[{"payload":7}]}`, shop)
	require.Equal(t, domain.RateExceeded, r.problem().Code)
	seconds, err := strconv.Atoi(r.header.Get("Retry-After"))
	require.NoError(t, err)
	require.Positive(t, seconds)

	for body, field := range map[string]string{
		`{"limit":{"messages":-1}}`:                              "policy.limit.messages",
		`{"limit":{"overflow":"drop"}}`:                          "policy.limit.overflow",
		`{"producers":["a/b"]}`:                                  "policy.producers",
		`{"deliveryRate":1e9}`:                                   "policy.deliveryRate",
		`{"keyConcurrency":-1}`:                                  "policy.keyConcurrency",
		`{"limit":{"messages":1,"overflow":"deadLetterOldest"}}`: "policy.limit.overflow", // invalid for a FIFO queue
	} {
		p := s.must(http.StatusUnprocessableEntity, http.MethodPut, "/v1/channels/f", `{"mode":"fifo","policy":`+body+`}`).problem()
		require.Equal(t, field, p.Errors[0].Field, body)
	}
	s.must(http.StatusNotFound, http.MethodGet, "/v1/channels/f", "")
}
