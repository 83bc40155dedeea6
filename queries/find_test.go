package queries_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

func (b bench) find(f queries.FindFilter) queries.Found {
	b.t.Helper()
	found, err := b.Find(b.t.Context(), f, nil)
	require.NoError(b.t, err)
	return found
}

// payload selects messages by a text in their payload.
func payload(path, text string) queries.FindFilter {
	return queries.FindFilter{Content: queries.Content{Payload: map[string]string{path: text}}}
}

// A search finds the messages whose payload has a text in the right place, in whatever way the payload
// writes it, and no others.
func TestFindInPayloads(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	texts := []string{
		`{"order":{"id":4711}}`,
		`{"order":{"id":"4711"},"order":{"id":1}}`,
		`{"order":{"id":"\u0034711"}}`,
		`{"order.id":4711}`,
		`{"order":[{"id":1},{"id":4711}]}`,
		`[{"order":{"id":[4711]}}]`,
		// These payloads must not match the search.
		`{"order":{"id":47110}}`,
		`{"order":{"id":{"id":4711}}}`,
		`{"order":{"id":{"":4711}}}`,
		`{"order":{"number":4711}}`,
		`{"id":4711}`,
		`4711`,
		`{"order":{"id":4711}} ` + "\x00",
		`{"order":{"id":4711}}{}`,
		`{"order":{"id":4711}`,
		`order.id=4711`,
		"\xff{\"order\":{\"id\":4711}}",
		"",
	}
	messages := make([]commands.Message, len(texts))
	for i, text := range texts {
		messages[i] = commands.Message{Payload: []byte(text), ContentType: "text/plain"}
	}
	published := b.publish("q", messages...)
	found := b.find(payload("order.id", "4711"))
	require.True(t, found.Complete)
	var want []domain.MessageID
	for i := 5; i >= 0; i-- {
		want = append(want, published[i])
	}
	require.Equal(t, want, ids(found.Messages))
	require.Nil(t, found.Messages[0].Payload)

	for path, text := range map[string]string{"n": "12345678901234567890.10", "s": "Müller & Söhne", "b": "true", "z": "null", "e": ""} {
		one := b.publish("q", commands.Message{Payload: []byte(`{"n":12345678901234567890.10,"s":"M\u00fcller \u0026 Söhne","b":true,"z":null,"e":""}`)})
		require.Equal(t, one[0], b.find(payload(path, text)).Messages[0].ID, path)
	}
}

// People search for an order by whatever they know of it, and do not know the names of fields.
func TestFindText(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	texts := []string{
		`{"order":4711,"customer":{"name":"Ann M\u00fcller"}}`,
		`{"lines":[{"note":"for ORDER-4711/2"}]}`,
		`order=4711; name=Ann MÜLLER`,
		`{"order":47110,"at":1764711000,"name":"ann"}`,
		strings.Repeat(" ", 5000) + `{"order":"x4711x"}`,
		"\x89PNG\x00\x01 4711",
	}
	var messages []commands.Message
	for _, text := range texts {
		messages = append(messages, commands.Message{Payload: []byte(text), ContentType: "text/plain"})
	}
	messages = append(messages,
		commands.Message{Payload: []byte(`1`), RoutingKey: "order-4711"},
		commands.Message{Payload: []byte(`4242`), DedupID: "Order-4711"},
		commands.Message{Payload: []byte(`3`), Headers: json.RawMessage(`{"order":4711}`)},
	)
	ids := b.publish("q", messages...)
	for text, want := range map[string][]int{
		"4711":           {8, 7, 6, 5, 4, 2, 1, 0},
		" 4711\torder ":  {8, 7, 6, 4, 2, 1, 0},
		"ann müller":     {2, 0},
		"ann 4711":       {2, 0},
		"order-4711":     {7, 6, 1},
		"q 4242":         {7},
		ids[3].String():  {3},
		"\"customer\":{": {0},
		"471":            nil,
		"nobody 4711":    nil,
	} {
		var found []int
		for _, m := range b.find(queries.FindFilter{Text: text}).Messages {
			found = append(found, slices.Index(ids, m.ID))
		}
		require.Equal(t, want, found, text)
	}
	excerpts := map[int]string{}
	for _, m := range b.find(queries.FindFilter{Text: "4711"}).Messages {
		excerpts[slices.Index(ids, m.ID)] = m.Excerpt
	}
	require.Equal(t, map[int]string{
		0: `{"order":4711,"customer":{"name":"Ann Müller"}}`, 1: texts[1], 2: texts[2], 4: `…{"order":"x4711x"}`, 5: "",
		6: "1", 7: "Order-4711", 8: `{"order": 4711}`,
	}, excerpts)
}

func TestFindTextWithLettersWhoseLowerCaseIsASCII(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	for _, word := range []string{"İsmail", "\u212aelvin"} {
		want := b.publish("q",
			commands.Message{Payload: []byte(`{"name":"` + word + `"}`)},
			commands.Message{Payload: []byte(`1`), RoutingKey: word},
			commands.Message{Payload: []byte(`2`), Headers: json.RawMessage(`{"name":"` + word + `"}`)},
		)
		for _, text := range []string{word, strings.ToLower(word)} {
			require.ElementsMatch(t, want, ids(b.find(queries.FindFilter{Text: text}).Messages), text)
		}
	}
}

// A search finds copies, too, and says what became of each message.
func TestFind(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("shop", commands.ChannelSpec{Kind: spec.Exchange, Type: "topic"})
	b.declare("billing", commands.ChannelSpec{Mode: spec.FIFO})
	b.declare("audit", commands.ChannelSpec{Kind: spec.Stream})
	for _, target := range []string{"billing", "audit"} {
		_, _, err := b.broker.DeclareLink(t.Context(), "test", spec.LinkSpec{Source: "shop", Target: target, Match: spec.Match{Type: "topic", Pattern: new("#")}})
		require.NoError(t, err)
	}
	b.publish("shop", commands.Message{Payload: []byte(`1`), RoutingKey: "a"}, commands.Message{
		Payload: []byte(`{"order":4711}`), RoutingKey: "b", DedupID: "d-4711", Headers: json.RawMessage(`{"customer":42,"vip":"yes"}`),
	})
	b.nack("billing", b.poll("billing", 2), commands.DeadLetterAction, "no money")

	key := "b"
	for name, f := range map[string]queries.FindFilter{
		"payload": payload("order", "4711"),
		"dedup":   {DedupID: "d-4711"},
		"key":     {RoutingKey: &key},
		"headers": {Content: queries.Content{Headers: map[string]string{"customer": "42", "vip": "yes"}}},
		"all":     {DedupID: "d-4711", RoutingKey: &key, Content: queries.Content{Headers: map[string]string{"vip": "yes"}, Payload: map[string]string{"order": "4711"}}},
	} {
		states := map[string]queries.State{}
		for _, m := range b.find(f).Messages {
			require.Equal(t, "b", m.RoutingKey, name)
			states[m.Channel] = m.State
		}
		require.Equal(t, map[string]queries.State{"shop": queries.Routed, "billing": queries.Dead, "audit": queries.Streamed}, states, name)
	}
	require.Empty(t, b.find(queries.FindFilter{DedupID: "d-4711", Content: queries.Content{Headers: map[string]string{"vip": "no"}}}).Messages)

	channels, err := b.ChannelNames(t.Context())
	require.NoError(t, err)
	only := payload("order", "4711")
	for _, channel := range channels {
		only.Channels = []domain.ChannelID{channel.ID}
		found := b.find(only).Messages
		require.Len(t, found, 1)
		require.Equal(t, channel.Name, found[0].Channel)
	}
}

// A search goes through the log in parts, from its end, until it has found enough.
func TestFindInParts_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	first := b.publish("q", commands.Message{Payload: []byte(`{"n":1}`), DedupID: "first"})[0]
	_, err := b.pool.Exec(t.Context(), `select leat.publish_batch('q', array_fill('{"n":2}'::bytea, array[10000])) from generate_series(1, 6)`)
	require.NoError(t, err)
	large := []byte(`{"n":3,"x":"` + strings.Repeat("x", 1<<20-20) + `"}`)
	last := b.publish("q", commands.Message{Payload: large})[0]

	var parts []queries.Found
	found, err := b.Find(t.Context(), queries.FindFilter{DedupID: "first"}, func(f queries.Found) { parts = append(parts, f) })
	require.NoError(t, err)
	require.Equal(t, []domain.MessageID{first}, ids(found.Messages))
	require.Len(t, parts, 2)
	require.Empty(t, parts[0].Messages)
	require.Greater(t, parts[0].Searched, found.From)
	require.WithinDuration(t, time.Now(), parts[0].Reached, time.Hour)
	require.Zero(t, found.Since)
	require.Equal(t, domain.Position(last), found.To)
	require.Equal(t, found.From, found.Searched)

	found = b.find(queries.FindFilter{Content: queries.Content{Payload: map[string]string{"n": "2"}}, Limit: 10})
	require.Len(t, found.Messages, 10)
	require.False(t, found.Complete)
	require.Zero(t, found.Since)
	next := b.find(queries.FindFilter{Content: queries.Content{Payload: map[string]string{"n": "2"}}, Limit: 10, To: found.Searched - 1})
	require.Equal(t, found.Messages[9].ID-1, next.Messages[0].ID)

	require.Empty(t, b.find(queries.FindFilter{DedupID: "first", From: domain.Position(first) + 1}).Messages)
	require.Empty(t, b.find(queries.FindFilter{DedupID: "first", Until: time.Now().Add(-time.Hour)}).Messages)
	for _, f := range []queries.FindFilter{{}, {DedupID: "a\x00"}, {DedupID: "a", Limit: -1}, {DedupID: "a", From: 99999999}} {
		_, err := b.Find(t.Context(), f, nil)
		require.NotEmpty(t, code(err))
	}
}
