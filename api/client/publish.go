package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"time"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/eventstore/wire"
)

// Publish stores one message. A Publisher is faster if many goroutines publish.
//
// Unlike a Publisher and PublishValue, it adds no dedup ID, and does not retry during an outage. After an error the message may
// be stored, so repeat the call only with a DedupID.
func (c *Client) Publish(ctx context.Context, channel string, message api.Message) (api.Published, error) {
	result, err := c.PublishBatch(ctx, channel, Batch{Messages: []api.Message{message}})
	if err != nil {
		return api.Published{}, err
	}
	if len(result.Messages) != 1 {
		return api.Published{}, fmt.Errorf("publish one message: %d results", len(result.Messages))
	}
	return result.Messages[0], nil
}

// Batch is up to 10,000 messages that are stored together. It has Messages or Lines.
type Batch struct {
	Messages []api.Message
	Lines    []byte // NDJSON: a JSON object for each message
	Partial  bool   // store the valid messages, even if others are refused
}

// PublishBatch stores all messages or none, unless the batch is Partial. The result has one
// element for each message.
//
// If a queue is full, or the client publishes too fast, PublishBatch tries again when the server says,
// as long as the context has a deadline that leaves time for it. Without a deadline, it returns the
// refusal at once.
func (c *Client) PublishBatch(ctx context.Context, channel string, batch Batch) (api.PublishResult, error) {
	if err := validateMessageJSON(batch.Messages...); err != nil {
		return api.PublishResult{}, err
	}
	return c.publishBatch(ctx, channel, batch, nil, call)
}

// validateMessageJSON refuses a payload or headers that are not one JSON value. Their bytes go into the request as they are, where
// text such as 1,"priority":9 would become a field of the message.
func validateMessageJSON(messages ...api.Message) error {
	for i := range messages {
		m := &messages[i]
		if len(m.Payload) > 0 && !wire.Valid(m.Payload) {
			return api.NewProblem(domain.InvalidRequest, fmt.Sprintf("The Payload of message %d is not JSON. Put other bytes in PayloadBase64.", i))
		}
		if len(m.Headers) > 0 && !wire.Valid(m.Headers) {
			return api.NewProblem(domain.InvalidRequest, fmt.Sprintf("The Headers of message %d are not JSON.", i))
		}
	}
	return nil
}

func (c *Client) publishBatch(ctx context.Context, channel string, batch Batch, headers http.Header, attempt attemptFunc[api.PublishResult],
) (api.PublishResult, error) {
	r := request{headers: headers}
	if batch.Lines != nil {
		r.rawBody = c.linesWithCauses(ctx, batch.Lines)
		r.contentType = "application/x-ndjson"
		c = c.withLogID(handled.LogOf(ctx, c.Causes(ctx)))
	} else {
		r.body = api.PublishRequest{Messages: c.withCauses(ctx, batch.Messages)}
	}
	if batch.Partial {
		r.query = url.Values{"partial": {"true"}}
	}
	return c.publishWithRetries(ctx, r, channel, attempt)
}

// publishWithRetries sends a publish, and retries on backpressure while the context's deadline allows.
func (c *Client) publishWithRetries(ctx context.Context, r request, channel string, attempt attemptFunc[api.PublishResult],
) (api.PublishResult, error) {
	r.method = http.MethodPost
	r.path = []string{"v1", "channels", channel, "messages"}
	for {
		result, err := attempt(ctx, c, r)
		problem, refused := errors.AsType[*api.Problem](err)
		deadline, bounded := ctx.Deadline()
		if !refused || !isThrottled(problem) || !bounded || time.Until(deadline) <= problem.RetryAfter {
			return result, err
		}
		supervise.Sleep(ctx, max(problem.RetryAfter, minBackoff))
	}
}

// hasErrorCode reports whether err is a server error with this code.
func hasErrorCode(err error, code domain.Code) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Code == code
}

// isThrottled reports whether the server wants the client to publish more slowly.
func isThrottled(problem *api.Problem) bool {
	return problem.Code == domain.QueueFull || problem.Code == domain.RateExceeded
}

// PublishRaw stores one message whose payload is the body. Its fields are query parameters:
// routingKey, priority, delay, deliverAt, ttl, expiresAt, dedupId and causedBy. Its headers are
// HTTP headers: Leat-Header-<name>, ce-* and traceparent.
func (c *Client) PublishRaw(ctx context.Context, channel string, payload []byte, contentType string,
	fields url.Values, headers http.Header,
) (api.PublishResult, error) {
	if contentType == "" {
		contentType = "application/octet-stream"
	}
	if causes := c.Causes(ctx); len(causes) > 0 && !fields.Has("causedBy") && headers.Get(api.CausedByHeader) == "" {
		given := fields
		fields = url.Values{"causedBy": {api.FormatCauses(causes)}}
		maps.Copy(fields, given)
		if log := handled.LogOf(ctx, causes); log != "" {
			named := http.Header{"Leat-Header-Leat-Log": {string(log)}}
			maps.Copy(named, headers)
			headers = named
		}
	}
	return call[api.PublishResult](ctx, c, request{
		method: http.MethodPost, path: []string{"v1", "channels", channel, "messages"},
		rawBody: payload, contentType: contentType, query: fields, headers: headers,
	})
}
