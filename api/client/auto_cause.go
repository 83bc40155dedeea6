package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"net/http"
	"slices"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// brokerCredentials is a broker's URL and the credentials for it. The message being handled is automatically recorded as the
// cause of a publish only if both clients have the same identity: message ids are per broker, and another user may lack
// the right to name that message as a cause.
type brokerCredentials struct {
	url, token, tokenFile string
	tls                   *tls.Config
	http                  *http.Client
}

type causesKey struct{}

// contextCauses holds the message ids to record as the causes of messages published with a context.
type contextCauses struct {
	ids        []domain.MessageID
	receivedBy *brokerCredentials // the client whose handler got the causing message; nil if set by WithCauses
}

// WithCauses returns a context that sets the given ids as the causes of messages published with it, unless they have
// their own CausedBy. In a handler, this overrides the default cause, which is the message being handled. With no ids,
// it removes that default.
func WithCauses(ctx context.Context, ids ...domain.MessageID) context.Context {
	return context.WithValue(ctx, causesKey{}, contextCauses{ids: slices.Clone(ids)})
}

// WithCausesFrom is WithCauses for messages of a known log. A broker of another log keeps them as foreign causes, and
// does not look them up. If log is "", it is the same as WithCauses.
func WithCausesFrom(ctx context.Context, log domain.LogID, ids ...domain.MessageID) context.Context {
	known := make([]handled.Message, len(ids))
	for i, id := range ids {
		known[i] = handled.Message{Log: log, ID: id}
	}
	if log != "" {
		ctx = handled.With(ctx, slices.Concat(known, handled.In(ctx)), func(m *handled.Message) handled.Message { return *m })
	}
	return WithCauses(ctx, ids...)
}

// Causes returns the default CausedBy of messages that this client publishes with ctx: the ids from WithCauses, or the
// message that Consume or Subscribe passed to a handler with ctx. The latter requires that the receiving client has the
// same URL and credentials.
func (c *Client) Causes(ctx context.Context) []domain.MessageID {
	causes, _ := ctx.Value(causesKey{}).(contextCauses)
	if causes.receivedBy != nil && (c.options.NoAutoCause || *causes.receivedBy != c.credentials) {
		return nil
	}
	return slices.Clone(causes.ids)
}

// handlerContext returns the context for the handler of a message.
func (c *Client) handlerContext(ctx context.Context, id domain.MessageID) context.Context {
	if c.options.NoAutoCause {
		return ctx
	}
	return context.WithValue(ctx, causesKey{}, contextCauses{[]domain.MessageID{id}, &c.credentials})
}

// withoutAutoCause removes a handler's automatic cause from ctx, but keeps the ids from WithCauses.
func withoutAutoCause(ctx context.Context) context.Context {
	if causes, _ := ctx.Value(causesKey{}).(contextCauses); causes.receivedBy != nil {
		return WithCauses(ctx)
	}
	return ctx
}

// withCauses returns the messages with the causes and the trace from ctx added. It does not modify the caller's slice.
func (c *Client) withCauses(ctx context.Context, messages []api.Message) []api.Message {
	causes := c.Causes(ctx)
	if len(causes) == 0 && handled.In(ctx) == nil && c.injectTrace == nil {
		return messages
	}
	messages = slices.Clone(messages)
	for i := range messages {
		handled.Cause(ctx, &messages[i], causes)
		c.AddTrace(ctx, &messages[i])
	}
	return messages
}

// linesWithCauses adds the context's cause ids as the causedBy field of each NDJSON message that has none. It leaves
// malformed lines unchanged, for the broker to reject.
func (c *Client) linesWithCauses(ctx context.Context, lines []byte) []byte {
	causes := c.Causes(ctx)
	if len(causes) == 0 {
		return lines
	}
	member := []byte(`"causedBy":[` + api.FormatCauses(causes) + "],")
	result := make([]byte, 0, len(lines))
	for line := range bytes.Lines(lines) {
		var members map[string]json.RawMessage
		if json.Unmarshal(line, &members) == nil && len(members) > 0 && members["causedBy"] == nil {
			inside := bytes.IndexByte(line, '{') + 1
			line = slices.Concat(line[:inside], member, line[inside:])
		}
		result = append(result, line...)
	}
	return result
}
