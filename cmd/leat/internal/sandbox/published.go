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
	"time"
	"unicode/utf8"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// receivedMessage is a message that a channel has received.
type receivedMessage struct {
	api.StoredMessage
	delay time.Duration // that it was published with, whatever was skipped since
}

// expectedMessage describes a message. Only the payload is required.
type expectedMessage struct {
	Payload       json.RawMessage `json:"payload"`
	PayloadBase64 []byte          `json:"payloadBase64"`
	Key           *string         `json:"key"`
	Headers       json.RawMessage `json:"headers"`
	Delay         *api.Duration   `json:"delay"`
}

// receivedMessages returns all that a channel has received, copies included, in order. It reads the log, which also has the
// messages that were consumed.
func (b broker) receivedMessages(ctx context.Context, channel string) ([]receivedMessage, error) {
	if _, err := b.Channel(ctx, channel); err != nil { // a misspelled name must not look like an empty channel
		return nil, err
	}
	all := []receivedMessage{}
	filter := client.EventsFilter{Channel: channel, Kinds: []domain.Kind{"message.published", "message.copied"}, Limit: 1000}
	for {
		page, err := b.Events(ctx, filter)
		if err != nil {
			return nil, err
		}
		for i := range page.Events {
			e := &page.Events[i]
			delay := time.Duration(0)
			if e.DueAt != nil {
				delay = max(e.DueAt.Sub(e.At), 0)
			}
			for _, id := range idsOf(e) {
				m, err := b.Message(ctx, id)
				if err != nil {
					return nil, err
				}
				all = append(all, receivedMessage{m, delay})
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

// assertReceived fails unless a channel has received exactly the expected messages, in this order.
func (b broker) assertReceived(ctx context.Context, channel string, expected []expectedMessage, withoutCancelled bool) error {
	got, err := b.receivedMessages(ctx, channel)
	got = slices.DeleteFunc(got, func(m receivedMessage) bool { return withoutCancelled && m.Cancelled })
	if err != nil || slices.EqualFunc(expected, got, matches) {
		return err
	}
	var text strings.Builder
	fmt.Fprintf(&text, "expected %s in %s", formatMessageCount(len(expected)), channel)
	for _, e := range expected {
		fmt.Fprintf(&text, "\n  %s", formatPayload(slices.Concat([]byte(e.Payload), e.PayloadBase64)))
		if e.Key != nil {
			fmt.Fprintf(&text, ", key %q", *e.Key)
		}
		text.WriteString(formatHeadersAndDelay(e.Headers, e.Delay))
	}
	fmt.Fprintf(&text, "\nbut it got %s%s", formatMessageCount(len(got)), formatList(got, func(m *receivedMessage) string {
		if m.delay == 0 {
			return formatMessage(&m.StoredMessage) + formatHeadersAndDelay(m.Headers, nil)
		}
		return formatMessage(&m.StoredMessage) + formatHeadersAndDelay(m.Headers, new(api.Duration(m.delay.Round(100*time.Millisecond))))
	}))
	// List the dead letters too, because a failed handler is the usual reason for a missing message.
	dead, err := b.deadLetters(ctx)
	if len(dead) > 0 {
		fmt.Fprintf(&text, "\ndead letters:%s", formatMessages(dead))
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

// delayTolerance is how much a delay may differ from the expected one, because a publisher may compute a due time before the
// message is stored. For short delays, the limit is a tenth.
const delayTolerance = 5 * time.Second

// matches compares JSON by value, and other payloads byte for byte. Expected text also matches a payload that is this text
// rather than a JSON string.
func matches(want expectedMessage, got receivedMessage) bool {
	switch {
	case want.Key != nil && *want.Key != got.RoutingKey:
		return false
	case want.Delay != nil && (got.delay-time.Duration(*want.Delay)).Abs() > min(time.Duration(*want.Delay)/10, delayTolerance):
		return false
	case hasHeaders(want.Headers) && !containsJSON(api.Content{Payload: got.Headers}, want.Headers):
		return false
	case want.Payload == nil:
		return bytes.Equal(want.PayloadBase64, got.Bytes())
	default:
		return containsJSON(got.Content, want.Payload)
	}
}

func hasHeaders(headers json.RawMessage) bool {
	return !slices.Contains([]string{"", "{}", "null"}, string(headers))
}

func containsJSON(got api.Content, expected json.RawMessage) bool {
	var want, have any
	return client.Decode(api.Content{Payload: expected}, &want) == nil && client.Decode(got, &have) == nil && containsJSONValue(have, want)
}

// containsJSONValue reports whether two decoded values are equal, ignoring extra object fields in have.
func containsJSONValue(have, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, ok := have.(map[string]any)
		for name, value := range want {
			if member, found := object[name]; !found || !containsJSONValue(member, value) {
				return false
			}
		}
		return ok
	case []any:
		list, ok := have.([]any)
		return ok && slices.EqualFunc(list, want, containsJSONValue)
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

func formatMessageCount(n int) string {
	if n == 1 {
		return "1 message"
	}
	return fmt.Sprintf("%d messages", n)
}

// Size limits of an assertion's failure message.
const (
	maxListedMessages    = 20
	maxShownPayloadBytes = 1000 // payloads are truncated to this many bytes
)

// formatMessages returns a line for each message.
func formatMessages(messages []api.StoredMessage) string { return formatList(messages, formatMessage) }

func formatList[T any](items []T, format func(*T) string) string {
	var text strings.Builder
	for i := range items[:min(len(items), maxListedMessages)] {
		text.WriteString("\n  " + format(&items[i]))
	}
	if len(items) > maxListedMessages {
		fmt.Fprintf(&text, "\n  and %d more", len(items)-maxListedMessages)
	}
	return text.String()
}

func formatMessage(m *api.StoredMessage) string {
	state := m.State
	if m.Cancelled {
		state = "cancelled"
	}
	if m.Attempts > 1 {
		state += fmt.Sprintf(" after %d attempts", m.Attempts)
	}
	if m.Detail != "" {
		state += ": " + m.Detail
	}
	return fmt.Sprintf("%s (message %d in %s, key %q, %s)", formatPayload(m.Bytes()), m.MessageID, m.Channel, m.RoutingKey, state)
}

func formatHeadersAndDelay(headers json.RawMessage, delay *api.Duration) (text string) {
	if hasHeaders(headers) {
		text += ", headers " + formatPayload(headers)
	}
	if delay != nil {
		text += ", delay " + time.Duration(*delay).String()
	}
	return text
}

func formatPayload(payload []byte) string {
	start := payload
	more := ""
	if len(payload) > maxShownPayloadBytes {
		start = payload[:maxShownPayloadBytes]
		more = "…"
	}
	if !utf8.Valid(payload) {
		return fmt.Sprintf("%q%s", start, more)
	}
	return strings.ToValidUTF8(string(start), "") + more
}
