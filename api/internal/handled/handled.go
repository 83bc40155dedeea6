// Package handled carries the messages of a running handler in its context. Calls that take only a message ID, such as
// those of the inbox, find the ID's log there.
package handled

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// Message identifies a message that a handler has received.
type Message struct {
	Log         domain.LogID
	ID, Origin  domain.MessageID
	Headers     json.RawMessage
	Channel     string
	Stream      bool   // the channel is a stream
	PublishedTo string // of a copy in a queue: the channel of its origin, if that is another
}

// Delivery identifies a message of a queue.
func Delivery(d *api.Delivery) Message {
	return Message{Log: d.Log, ID: d.MessageID, Origin: d.OriginMessageID, Headers: d.Headers, Channel: d.Channel, PublishedTo: d.PublishedTo}
}

// Stops reports whether a handler's error asks for a stop, with no failure joined to it. Package client, which has the
// rules for wrapped errors, sets it.
var Stops func(error) bool

type contextKey struct{}

// With returns the context for the handler of a batch.
func With[T any](ctx context.Context, batch []T, identify func(*T) Message) context.Context {
	messages := make([]Message, len(batch))
	for i := range batch {
		messages[i] = identify(&batch[i])
	}
	return context.WithValue(ctx, contextKey{}, messages)
}

// In returns the messages of the handler that got ctx, or nil outside a handler.
func In(ctx context.Context) []Message {
	messages, _ := ctx.Value(contextKey{}).([]Message)
	return messages
}

// LogOf returns the log of some causes if one of them is a handled message, or else "".
func LogOf(ctx context.Context, causes []domain.MessageID) domain.LogID {
	for _, m := range In(ctx) {
		if slices.Contains(causes, m.ID) {
			return m.Log
		}
	}
	return ""
}

// Cause gives a message without causes the default ones. If their log is known, it names that in a header, so that
// another log does not look them up.
func Cause(ctx context.Context, m *api.Message, defaults []domain.MessageID) {
	if m.CausedBy == nil {
		m.CausedBy = defaults
	}
	if log := LogOf(ctx, m.CausedBy); log != "" {
		AddHeaders(m, map[string]string{api.CauseLogHeader: string(log)}, func(name string) bool { return name == api.CauseLogHeader })
	}
}

// AddHeaders adds headers to a message, unless it has one that overrides them.
func AddHeaders(m *api.Message, added map[string]string, overrides func(name string) bool) {
	var headers map[string]json.RawMessage
	if len(added) == 0 || len(m.Headers) > 0 && json.Unmarshal(m.Headers, &headers) != nil ||
		slices.ContainsFunc(slices.Collect(maps.Keys(headers)), overrides) {
		return
	}
	rest := []byte("}")
	if len(headers) > 0 { // keep their text, which encoding the map again would change
		rest = append([]byte(","), m.Headers[bytes.IndexByte(m.Headers, '{')+1:]...)
	}
	text, _ := json.Marshal(added) // marshaling strings cannot fail
	m.Headers = slices.Concat(text[:len(text)-1], rest)
}
