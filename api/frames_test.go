package api_test

import (
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// The JSON that all subscribers share equals the output of encoding/json, but keeps the
// bytes of the payload.
func TestMessagesFrameIsExact(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 2, 3, 4, 5, 6, 7000, time.FixedZone("", 3600))
	payloads := []string{`{"n":1234567890123456789, "m":1e400,"k":1,"k":2,"h":"<&>"}`, "", "\xff\x00", " 7", "{\n}"}
	var messages []*domain.StreamMessage
	for i, payload := range payloads {
		messages = append(messages, &domain.StreamMessage{
			Offset: domain.Offset(i), MessageID: 7, OriginMessageID: 5, RoutingKey: "k\"", Payload: []byte(payload),
			ContentType: api.ContentJSON, PublishedAt: at,
		})
	}
	messages[0].Headers = json.RawMessage(`{"a": "<b>"}`)
	data := api.AppendMessagesFrame(nil, messages, nil, 9)
	require.Contains(t, string(data), payloads[0])
	require.Contains(t, string(data), `"headers":{"a": "<b>"}`)
	require.Contains(t, string(data), `"publishedAt":"2026-02-03T03:05:06.000007Z"`)

	var frame api.MessagesFrame
	require.NoError(t, json.Unmarshal(data, &frame))
	require.Equal(t, api.FrameMessages, frame.Type)
	require.Equal(t, domain.Offset(9), frame.Next)
	require.Len(t, frame.Messages, len(payloads))
	for i, m := range frame.Messages {
		require.Equal(t, domain.Offset(i), m.Offset)
		require.Equal(t, payloads[i], string(m.Bytes()))
	}
	require.JSONEq(t, `{}`, string(frame.Messages[1].Headers))
	again, err := api.Marshal(frame)
	require.NoError(t, err)
	require.Equal(t, string(data), string(again))
	leases := slices.Repeat([]domain.Lease{{Partition: 3, Generation: 90211}}, len(messages))
	data = api.AppendMessagesFrame(nil, messages, leases, 9)
	require.NoError(t, json.Unmarshal(data, &frame))
	require.Equal(t, leases[0], frame.Messages[1].Lease)
	again, err = api.Marshal(frame)
	require.NoError(t, err)
	require.Equal(t, string(data), string(again))
	require.JSONEq(t, `{"type":"messages","messages":[],"next":0}`, string(api.AppendMessagesFrame(nil, nil, nil, 0)))
}

// A message in NDJSON or in an event stream has no line breaks.
func TestStreamLineIsOneLine(t *testing.T) {
	t.Parallel()
	for _, payload := range []string{"{\n}", "[1,\r2]", `{"a":"\n"}`, "a\nb"} {
		m := &domain.StreamMessage{Payload: []byte(payload), ContentType: api.ContentJSON}
		line := string(api.AppendStreamLine([]byte("data: "), m, domain.Lease{Partition: 1, Generation: 2}))
		require.NotContains(t, line, "\n")
		require.NotContains(t, line, "\r")
		var wire api.StreamMessage
		require.NoError(t, json.Unmarshal([]byte(strings.TrimPrefix(line, "data: ")), &wire))
		require.Equal(t, payload, string(wire.Bytes()))
		require.Equal(t, "1:2", wire.Lease.String())
	}
	m := &domain.StreamMessage{Payload: []byte(`{"a":1}`), ContentType: "text/plain"}
	require.Contains(t, string(api.AppendStreamLine(nil, m, domain.Lease{})), base64.StdEncoding.EncodeToString(m.Payload))
}

// A script reads indented JSON from payload, and a client its exact bytes from payloadBase64.
func TestStreamLineOfIndentedJSON(t *testing.T) {
	t.Parallel()
	large := "[\n\"" + strings.Repeat("x", 1<<20) + "\"]"
	for payload, value := range map[string]string{"{\r\n  \"a <\": 1.10\n}": `{"a <":1.10}`, "[\n1]\n": "[1]", large: ""} {
		m := &domain.StreamMessage{Payload: []byte(payload), ContentType: api.ContentJSON}
		var wire api.StreamMessage
		require.NoError(t, json.Unmarshal(api.AppendStreamLine(nil, m, domain.Lease{}), &wire))
		require.Equal(t, value, string(wire.Payload))
		require.Equal(t, payload, string(wire.Bytes()))
	}
}

// Every close code has a meaning, and every problem has a close code.
func TestCloseCodes(t *testing.T) {
	t.Parallel()
	var known []api.CloseCode
	for _, c := range api.CloseCodes() {
		known = append(known, c.Code)
		require.NotEmpty(t, c.Meaning)
		require.Equal(t, c.Code < 4500, c.Code.Reconnect(), c.Code)
	}
	require.True(t, slices.IsSorted(known))
	require.Len(t, slices.Compact(slices.Clone(known)), len(known))
	for code := range api.Codes() {
		require.Contains(t, known, api.CloseCodeOf(code), code)
	}
	for code, want := range map[domain.Code]api.CloseCode{
		domain.ShuttingDown: 1001, domain.DatabaseUnavailable: 4000, api.NoPong: 4001, api.TooSlow: 4002,
		domain.InvalidField: 4500, domain.UnknownField: 4500, domain.PointConflict: 4500, domain.PointTaken: 4501,
		domain.ChannelNotFound: 4502, domain.EpochChanged: 4503, domain.OffsetGone: 4504, domain.OffsetAhead: 4505,
		domain.PointNotFound: 4506, domain.Internal: 4507, "never heard of": 4507,
	} {
		require.Equal(t, want, api.CloseCodeOf(code), code)
	}
	require.True(t, api.CloseCode(1006).Reconnect(), "the connection broke")
	require.False(t, api.CloseCode(1000).Reconnect())
}

// A problem has the position from which a client can continue.
func TestProblemTellsResume(t *testing.T) {
	t.Parallel()
	e := domain.NewError(domain.OffsetGone, "Offset 3 is gone.")
	e.Resume = &domain.StreamPosition{Epoch: 4, Offset: 17}
	p, _ := api.ProblemOf(e)
	require.Equal(t, &api.StreamPosition{Epoch: 4, Offset: 17}, p.Resume)
}

// A member of a group may have no partitions yet.
func TestSubscribedWithoutPartitions(t *testing.T) {
	t.Parallel()
	for _, leases := range [][]domain.Lease{nil, {}, {{Partition: 3, Generation: 1}}} {
		data, err := json.Marshal(api.SubscribedFrame{Type: api.FrameSubscribed, Leases: leases})
		require.NoError(t, err)
		var frame api.SubscribedFrame
		require.NoError(t, json.Unmarshal(data, &frame))
		require.Equal(t, leases, frame.Leases)
	}
}
