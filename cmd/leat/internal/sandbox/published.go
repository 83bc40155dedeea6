package sandbox

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"unicode/utf8"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// published returns all that a channel has received, copies included, in order. It reads the log, which also has the
// messages that were consumed.
func (b broker) published(ctx context.Context, channel string) ([]api.StoredMessage, error) {
	if _, err := b.Channel(ctx, channel); err != nil { // a misspelled name must not look like an empty channel
		return nil, err
	}
	all := []api.StoredMessage{}
	filter := client.EventsFilter{Channel: channel, Kinds: []domain.Kind{"message.published", "message.copied"}, Limit: 1000}
	for {
		page, err := b.Events(ctx, filter)
		if err != nil {
			return nil, err
		}
		for i := range page.Events {
			for _, id := range idsOf(&page.Events[i]) {
				m, err := b.Message(ctx, id)
				if err != nil {
					return nil, err
				}
				all = append(all, m)
			}
		}
		if filter.Cursor = page.NextCursor; filter.Cursor == "" {
			return all, nil
		}
	}
}

func idsOf(e *api.Event) []domain.MessageID {
	if e.Kind == "message.published" {
		return []domain.MessageID{domain.MessageID(e.Position)}
	}
	ids := slices.Clone(e.Messages)
	for _, r := range e.Ranges {
		for id := r[0]; id <= r[1]; id++ {
			ids = append(ids, id)
		}
	}
	return ids
}

// assert fails unless a channel has received exactly the expected payloads, in this order.
func (b broker) assert(ctx context.Context, channel string, expected []api.Message) error {
	got, err := b.published(ctx, channel)
	if err != nil || slices.EqualFunc(expected, got, matches) {
		return err
	}
	var text strings.Builder
	fmt.Fprintf(&text, "expected %s in %s", count(len(expected)), channel)
	for i := range expected {
		fmt.Fprintf(&text, "\n  %s", show(payloadOf(&expected[i])))
	}
	fmt.Fprintf(&text, "\nbut it got %s%s", count(len(got)), describe(got))
	// List the dead letters too, because a failed handler is the usual reason for a missing message.
	dead, err := b.deadLetters(ctx)
	if len(dead) > 0 {
		fmt.Fprintf(&text, "\ndead letters:%s", describe(dead))
	}
	return errors.Join(errors.New(text.String()), err)
}

func (b broker) deadLetters(ctx context.Context) (all []api.StoredMessage, err error) {
	channels, err := b.Channels(ctx)
	for i := range channels {
		if c := &channels[i]; c.Counts != nil && c.Counts.Dead > 0 {
			dead, err := b.messages(ctx, c.Name, "dead")
			if err != nil {
				return all, err
			}
			all = append(all, dead...)
		}
	}
	return all, err
}

func payloadOf(m *api.Message) []byte {
	if m.Payload != nil {
		return m.Payload
	}
	return m.PayloadBase64
}

// matches compares JSON by value, and other payloads byte for byte. Expected text also matches a payload that is this text
// rather than a JSON string.
func matches(expected api.Message, got api.StoredMessage) bool {
	if expected.Payload == nil {
		return bytes.Equal(expected.PayloadBase64, got.Bytes())
	}
	var want, have any
	return client.Decode(api.Content{Payload: expected.Payload}, &want) == nil && client.Decode(got.Content, &have) == nil && contains(have, want)
}

// contains reports whether two decoded values are equal, ignoring extra object fields in have.
func contains(have, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, ok := have.(map[string]any)
		for name, value := range want {
			if member, found := object[name]; !found || !contains(member, value) {
				return false
			}
		}
		return ok
	case []any:
		list, ok := have.([]any)
		return ok && slices.EqualFunc(list, want, contains)
	case json.Number: // 30 equals 30.0, and large integers keep all their digits
		number, _ := have.(json.Number)
		x, okX := new(big.Rat).SetString(string(number))
		y, okY := new(big.Rat).SetString(string(want))
		return number == want || okX && okY && x.Cmp(y) == 0
	case string:
		text, isText := have.([]byte)
		return have == want || isText && string(text) == want
	default:
		return have == want
	}
}

func count(n int) string {
	if n == 1 {
		return "1 message"
	}
	return fmt.Sprintf("%d messages", n)
}

// Size limits of an assertion's failure message.
const (
	maxListed = 20
	maxShown  = 1000 // payloads are truncated to this many bytes
)

// describe returns a line for each message.
func describe(messages []api.StoredMessage) string {
	var text strings.Builder
	for i := range messages[:min(len(messages), maxListed)] {
		m := &messages[i]
		fmt.Fprintf(&text, "\n  %s (message %d in %s, key %q, %s", show(m.Bytes()), m.MessageID, m.Channel, m.RoutingKey, m.State)
		if m.Attempts > 1 {
			fmt.Fprintf(&text, " after %d attempts", m.Attempts)
		}
		if m.Detail != "" {
			text.WriteString(": " + m.Detail)
		}
		text.WriteString(")")
	}
	if len(messages) > maxListed {
		fmt.Fprintf(&text, "\n  and %d more", len(messages)-maxListed)
	}
	return text.String()
}

func show(payload []byte) string {
	start, more := payload, ""
	if len(payload) > maxShown {
		start, more = payload[:maxShown], "…"
	}
	if !utf8.Valid(payload) {
		return fmt.Sprintf("%q%s", start, more)
	}
	return strings.ToValidUTF8(string(start), "") + more
}
