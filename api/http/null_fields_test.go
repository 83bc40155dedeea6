package httpapi_test

import (
	"encoding/json"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// The JSON libraries of Java and C# write null for each field that is not set. Every route responds as if these fields were missing.
func TestEveryOptionalFieldTakesNull_Long(t *testing.T) {
	t.Parallel()
	callAllRoutes(t, func(c *contract, method, route, body string) string {
		schema := memberAt(c.doc, "paths", c.find(route), strings.ToLower(method), "requestBody", "content", "application/json", "schema")
		decoder := json.NewDecoder(strings.NewReader(body))
		decoder.UseNumber()
		var value any
		if schema == nil || decoder.Decode(&value) != nil {
			return body
		}
		c.addNulls(schema, "", value)
		filled, err := json.Marshal(value)
		require.NoError(t, err)
		return string(filled)
	})
}

// nullIsAValue lists the optional fields in which null does not mean that they are missing.
var nullIsAValue = []string{"CorrectRequest.payload", "LinkPatch.rewriteKey", "RepublishRequest.ids"}

// addNulls sets the optional fields that a value lacks to null, at all levels.
func (c *contract) addNulls(schema map[string]any, name string, value any) {
	if ref, ok := schema["$ref"].(string); ok {
		c.addNulls(memberAt(c.doc, "components", "schemas", path.Base(ref)), path.Base(ref), value)
		return
	}
	choices, _ := schema["anyOf"].([]any)
	for _, choice := range choices {
		c.addNulls(choice.(map[string]any), name, value)
	}
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			c.addNulls(memberAt(schema, "items"), "", item)
		}
	case map[string]any:
		for field, member := range value {
			c.addNulls(memberAt(schema, "properties", field), "", member)
			c.addNulls(memberAt(schema, "additionalProperties"), "", member)
		}
		for field := range memberAt(schema, "properties") {
			if _, given := value[field]; !given && !slices.Contains(nullIsAValue, name+"."+field) {
				value[field] = nil
			}
		}
	}
}

// memberAt returns a nested object, or nil if there is none.
func memberAt(object map[string]any, names ...string) map[string]any {
	for _, name := range names {
		object, _ = object[name].(map[string]any)
	}
	return object
}

func TestNullMeansTheDefault(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy":{"lease":"1h"}}`)
	s.publish("q", `{"payload":null,"payloadBase64":"eA=="},{"payload":null,"payloadBase64":null}`)
	for _, zero := range []string{`{"max":0}`, `{"lease":"0s"}`} {
		s.must(http.StatusUnprocessableEntity, http.MethodPost, "/v1/queues/q/poll", zero)
	}
	deliveries := read[api.PollResult](s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/poll", `{"max":null,"lease":null}`)).Deliveries
	require.Len(t, deliveries, 2)
	require.Equal(t, []string{"x", "null"}, []string{string(deliveries[0].Bytes()), string(deliveries[1].Bytes())})
	require.Equal(t, "application/octet-stream", deliveries[0].ContentType)

	extended := s.must(http.StatusOK, http.MethodPost, "/v1/queues/q/extend", `{"lease":null,"receipts":`+receipts(deliveries...)+`}`)
	require.WithinDuration(t, time.Now().Add(time.Hour), *read[api.SettleResult](extended).LeaseUntil, timeout)

	s.declare("pushed", `{"policy":{"lease":"1h"}}`)
	s.publish("pushed", `{"payload":1}`)
	consumer := s.dial("/v1/queues/pushed/consume")
	expect[api.ConsumingFrame](consumer, api.FrameConsuming)
	pushed := expect[api.DeliveriesFrame](consumer, api.FrameDeliveries).Deliveries
	consumer.send(`{"type":"extend","id":1,"lease":null,"receipts":` + receipts(pushed...) + `}`)
	require.Equal(t, 1, expect[api.SettledFrame](consumer, api.FrameSettled).Settled)

	const configuration = `{"schedules":{"s":{"channel":"q","cron":"0 0 1 1 *","payload":null,"payloadBase64":"eA==","headers":null}}}`
	s.must(http.StatusOK, http.MethodPost, "/v1/config/apply", configuration)
	require.Empty(t, read[api.Plan](s.must(http.StatusOK, http.MethodPost, "/v1/config/apply", configuration)).Changes)
}
