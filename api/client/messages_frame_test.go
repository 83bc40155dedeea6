package client_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/migrations/fuzztest"
)

// The fast parser in decodeMessages reads the frames that the server writes, with the same result as encoding/json.
func TestDecodeMessages(t *testing.T) {
	t.Parallel()
	var messages []*domain.StreamMessage
	for i, payload := range []string{
		`1`, `-1.5e7`, `"text"`, `"a \"quoted\\\" one\\"`, `{}`, `[]`, `{"a":[1,{"b":"]}\\"}],"c":null}`, `true`, "not JSON", "", `{"ü":"\u00e9"}`, ` 1 `,
		"\x00\xff binary", strings.Repeat("\xfe", 1000),
	} {
		messages = append(messages, &domain.StreamMessage{
			Offset: domain.Offset(i), MessageID: 7, OriginMessageID: 5, RoutingKey: []string{"", "eu.fr", `a"b`, "ü"}[i%4],
			Payload: []byte(payload), ContentType: []string{api.ContentJSON, "text/plain"}[i/9%2],
			Headers: []byte([]string{``, `{"a":"b, c"}`}[i%2]), PublishedAt: time.Now(),
		})
	}
	for n, m := range messages {
		for _, leases := range [][]domain.Lease{nil, {{Partition: 3, Generation: 90211}}} {
			one := api.AppendMessagesFrame(nil, messages[n:n+1], leases, 20)
			requireSame(t, one)
			require.Equal(t, m.RoutingKey != `a"b`, client.ReadsByHand(one), "%s", one)
		}
	}
	for n := range len(messages) + 1 {
		requireSame(t, api.AppendMessagesFrame(nil, messages[:n], nil, domain.Offset(n)))
	}
	frame := string(api.AppendMessagesFrame(nil, messages, slices.Repeat([]domain.Lease{{Partition: 3, Generation: 90211}}, len(messages)), 20))
	for n := range len(frame) {
		requireSame(t, []byte(frame[:n]))
	}
	requireSame(t, []byte(strings.ReplaceAll(frame, `,"`, `, "`)))
	requireSame(t, []byte(strings.ReplaceAll(frame, `AP8g`, `A*8g`)))
	requireSame(t, []byte(strings.ReplaceAll(frame, `AP8g`, `AP8\u0067`)))
	requireSame(t, []byte(`{"next":3,"later":true,"type":"messages","messages":[]}`))
}

// The fast parser reads the usual pages of a key. All pages, whole or cut off, have the same result as with encoding/json.
func TestDecodeKeyPage(t *testing.T) {
	t.Parallel()
	message := func(key, payload, contentType string, causes ...domain.MessageID) api.StreamMessage {
		return api.StreamMessageOf(&domain.StreamMessage{
			Offset: 3, MessageID: 7, OriginMessageID: 5, Version: 2, RoutingKey: key, Payload: []byte(payload), ContentType: contentType,
			PublishedAt: time.Now(), CausedBy: causes,
		})
	}
	messages := []api.StreamMessage{message("ü", `{"a": [1, "]"]}`, api.ContentJSON), message("", "\xff", "a/b", 1, 2), message("k", " 1 ", api.ContentJSON)}
	for _, test := range []struct {
		page api.KeyPage
		fast bool
	}{
		{api.KeyPage{First: 1}, true},
		{api.KeyPage{Version: 9, First: 2, Messages: messages, Next: 5}, true},
		{api.KeyPage{Version: 9, First: 1, Messages: messages, Next: 5, Basis: "a.1.0.-1"}, true},
		{api.KeyPage{Version: 3, First: 1, Messages: messages, Basis: "a.1.0.-1", SnapshotValid: true}, true},
		{api.KeyPage{Messages: messages, Gaps: []api.KeyGap{{From: 1, To: 1, Cause: "erasure"}}}, false},
		{api.KeyPage{Messages: messages, Basis: "b", Appended: []api.Published{{MessageID: 7}}}, false},
		{api.KeyPage{Messages: []api.StreamMessage{message(`a"b`, "1", api.ContentJSON)}}, false},
		{api.KeyPage{Messages: []api.StreamMessage{message("k", "1", `text/plain; charset="utf-8"`)}}, false},
	} {
		data, err := api.Marshal(test.page)
		require.NoError(t, err)
		data = append(data, '\n')
		require.Equal(t, test.fast, client.ScansKeyPage(data), "%s", data)
		for n := range len(data) + 1 {
			var want api.KeyPage
			wantErr := json.Unmarshal(data[:n], &want)
			got, err := client.DecodeKeyPage(data[:n])
			if require.Equal(t, wantErr == nil, err == nil, "%s: %v", data[:n], err); err == nil {
				require.Equal(t, want, got)
			}
		}
	}
}

func requireSame(t *testing.T, data []byte) {
	t.Helper()
	var want api.MessagesFrame
	wantErr := json.Unmarshal(data, &want)
	got, err := client.DecodeMessages(data)
	require.Equal(t, wantErr == nil, err == nil, "%s: %v", data, err)
	if err == nil {
		require.Len(t, got.Messages, len(want.Messages))
		got.Messages, want.Messages = append([]api.StreamMessage{}, got.Messages...), append([]api.StreamMessage{}, want.Messages...)
		require.Equal(t, want, got, "%s", data)
	}
}

func FuzzDecodeMessages(f *testing.F) {
	f.Add([]byte(`{"type":"messages","messages":[{"offset":1,"messageId":2,"originMessageId":2,"routingKey":"k","payload":{"a":1},"contentType":"a/b","headers":{},"publishedAt":"2026-01-02T03:04:05Z"}],"next":2}`))
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, data []byte) {
		if json.Valid(data) {
			var want api.MessagesFrame
			if json.Unmarshal(data, &want) == nil {
				requireSame(t, data)
			}
			return
		}
		_, _ = client.DecodeMessages(data) // must not panic
	}))
}

func BenchmarkDecodeMessages(b *testing.B) {
	var messages []*domain.StreamMessage
	for i := range 100 {
		messages = append(messages, &domain.StreamMessage{
			Offset: domain.Offset(i), MessageID: 7, OriginMessageID: 7, RoutingKey: "key-0", Payload: []byte(`"` + strings.Repeat("x", 254) + `"`),
			ContentType: api.ContentJSON, PublishedAt: time.Now(),
		})
	}
	data := api.AppendMessagesFrame(nil, messages, nil, 100)
	b.Run("hand", func(b *testing.B) {
		for b.Loop() {
			if _, err := client.DecodeMessages(data); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("json", func(b *testing.B) {
		for b.Loop() {
			var frame api.MessagesFrame
			if err := json.Unmarshal(data, &frame); err != nil {
				b.Fatal(err)
			}
		}
	})
}
