package client

import (
	"context"

	"leat/api"
	"leat/api/internal/handled"
)

// NewMessage returns a message with a routing key, which may be empty, and a value as its payload. The value becomes
// JSON, unless it is a []byte; see [Encode]. Set further fields, such as Delay or DedupID, before you publish it.
func NewMessage(routingKey string, value any) (api.Message, error) {
	message, err := Encode(value, "")
	if err != nil {
		return api.Message{}, err
	}
	message.RoutingKey = routingKey
	return message, nil
}

// PublishValue publishes a value, such as a struct, with a routing key, which may be empty. Like [Publisher.Publish], it
// gives the message a dedup ID, and retries temporary errors and lost responses for up to a minute, or until the context
// ends. Only after an *UnansweredError is the outcome unknown. For a single request, use [NewMessage] and [Client.Publish].
func (c *Client) PublishValue(ctx context.Context, channel, routingKey string, value any) (api.Published, error) {
	message, err := NewMessage(routingKey, value)
	if err != nil {
		return api.Published{}, err
	}
	if err := validateMessage(&message); err != nil {
		return api.Published{}, err
	}
	published, err := c.publishUntilKnown(ctx, channel, []api.Message{message}, PublisherConfig{}.withDefaults())
	if err != nil {
		return api.Published{}, err
	}
	return published[0], nil
}

// Typed adapts a handler that takes the decoded payload as its last argument. Its message is an api.Delivery for
// [Client.Consume], and a [Message] for [Client.Subscribe]:
//
//	func send(ctx context.Context, d api.Delivery, mail Mail) error { … }
//
//	err := leat.Consume(ctx, "mails", client.ConsumeConfig{}, client.Typed(send))
//
// The handler is not called for a payload that [Decode] refuses. In a queue, its message is logged, and becomes a dead
// letter at once, with the error class PayloadError. In a stream, the refusal counts as a failure of the handler, and
// erased messages are skipped.
//
// As with encoding/json, unknown fields are ignored, and a missing field or null leaves the zero value, which is nil if
// T is a pointer. To validate payloads, give the type an UnmarshalJSON method, and take it by value, so that null is
// validated too. If that method returns a decision such as [Snooze] or [RetryAfter], a queue follows it. Numbers in an
// any are json.Number.
func Typed[M api.Delivery | Message, T any](handle func(ctx context.Context, message M, payload T) error) func(context.Context, M) error {
	return func(ctx context.Context, message M) error {
		var payload T
		switch m := any(message).(type) {
		case api.Delivery:
			if err := Decode(m.Content, &payload); err != nil {
				return refusePayload(err)
			}
		case Message:
			if handled.IsErased(m.Content) {
				return nil
			}
			if err := Decode(m.Content, &payload); err != nil {
				return err
			}
		}
		return handle(ctx, message, payload)
	}
}

// refusePayload turns an error of Decode into a dead letter, unless the payload's own UnmarshalJSON has decided otherwise.
func refusePayload(err error) error {
	nack := verdictOf(err).nack
	if nack == nil || nack.Action != "" || nack.Delay != nil {
		return err
	}
	return &NackError{Action: "deadLetter", Class: nack.Class, Err: refusedPayloadError{err}}
}

// refusedPayloadError is the reason of a nack that the application has not seen, so that the consumer logs it.
type refusedPayloadError struct{ error }

func (e refusedPayloadError) Unwrap() error { return e.error }

// needsLogging reports whether a failure is anything but the application's own decision to nack.
func needsLogging(err error) bool {
	nack := verdictOf(err).nack
	if nack == nil {
		return true
	}
	_, refused := nack.Err.(refusedPayloadError) //nolint:errorlint // refusePayload puts it exactly here
	return refused
}
