package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// DeadLettersFilter selects dead letters of a queue. The zero value selects the first page
// of all dead letters.
type DeadLettersFilter struct {
	MessagesFilter         // its State field is ignored for dead letters
	Detail         *string // reason that the last consumer gave, or "" for none; nil is all
	ErrorClass     *string // matches the error class of the last failure
	DiedAfter      time.Time
	DiedBefore     time.Time
}

func (f DeadLettersFilter) values() url.Values {
	v := f.MessagesFilter.values()
	setIfNotNil(v, "detail", f.Detail)
	setIfNotNil(v, "errorClass", f.ErrorClass)
	setTime(v, "diedAfter", f.DiedAfter)
	setTime(v, "diedBefore", f.DiedBefore)
	return v
}

// DeadLetters returns a page of a queue's dead letters.
func (c *Client) DeadLetters(ctx context.Context, queue string, f DeadLettersFilter) (api.DeadLetterPage, error) {
	return call[api.DeadLetterPage](ctx, c, request{
		method: http.MethodGet, path: []string{"v1", "queues", queue, "dead-letters"}, query: f.values(),
	})
}

// DeadLetterGroupsFilter selects dead letters to count. The zero value selects those of all queues.
type DeadLetterGroupsFilter struct {
	DeadLettersFilter // its NoPayload field is ignored
	Queue             string
	ByKey             bool // whether to divide the groups by routing key
	ByClass           bool // merge the groups that have the same error class; ignored if ByKey is set
	ByCause           bool // divide the groups by values that repeat, such as status codes; ignored if ByKey or ByClass is set

	Like domain.MessageID // only the group of this dead letter; 0 is all
}

// DeadLetterGroups counts the dead letters of all queues by queue and reason, the largest
// groups first.
func (c *Client) DeadLetterGroups(ctx context.Context, f DeadLetterGroupsFilter) (api.DeadLetterGroups, error) {
	query := f.values()
	setIfNotEmpty(query, "channel", f.Queue)
	if f.Like != 0 {
		query.Set("like", f.Like.String())
	}
	if f.ByCause {
		query.Set("by", "cause")
	}
	if f.ByClass {
		query.Set("by", "errorClass")
	}
	if f.ByKey {
		query.Set("by", "routingKey")
	}
	return call[api.DeadLetterGroups](ctx, c, request{method: http.MethodGet, path: []string{"v1", "dead-letters"}, query: query})
}

// Recover returns dead letters to their queue, or sends them to another channel. If
// progress is not nil, Recover calls it after each step with the counts so far.
func (c *Client) Recover(
	ctx context.Context, queue string, r api.RecoverRequest, progress func(api.RecoverResult),
) (api.RecoverResult, error) {
	result, err := callWithProgress(ctx, c, deadLettersRequest(queue, "recover", r), progress)
	c.warn(queue, result.Warning)
	return result, err
}

// Return moves messages of an error queue back to the queues that forwarded them as dead letters, or to the queue r.To. The
// result counts those that cannot return, with their reasons. If progress is not nil, Return calls it after each step with the counts so far.
func (c *Client) Return(ctx context.Context, errorQueue string, r api.ReturnRequest, progress func(api.ReturnResult)) (api.ReturnResult, error) {
	return callWithProgress(ctx, c, deadLettersRequest(errorQueue, "return", r), progress)
}

// Correct replaces a dead letter with a corrected message. The log keeps both, and their lineage joins them.
func (c *Client) Correct(ctx context.Context, queue string, id domain.MessageID, r api.CorrectRequest) (api.CorrectResult, error) {
	if err := validateMessageJSON(api.Message{Payload: r.Payload, Headers: r.Headers}); err != nil {
		return api.CorrectResult{}, err
	}
	path := []string{"v1", "queues", queue, "dead-letters", id.String(), "correct"}
	return call[api.CorrectResult](ctx, c, request{method: http.MethodPost, path: path, body: r})
}

// PurgeDeadLetters removes dead letters; the log keeps them. If progress is not nil, it is called
// after each step with the counts so far.
func (c *Client) PurgeDeadLetters(
	ctx context.Context, queue string, r api.PurgeDeadLettersRequest, progress func(api.PurgeDeadLettersResult),
) (api.PurgeDeadLettersResult, error) {
	return callWithProgress(ctx, c, deadLettersRequest(queue, "purge", r), progress)
}

func deadLettersRequest(queue, verb string, body any) request {
	return request{method: http.MethodPost, path: []string{"v1", "queues", queue, "dead-letters", verb}, body: body}
}

// interruptionOr returns the problem with which the broker has interrupted a response, given the rest of that response.
// If there is none, it returns err.
func interruptionOr(rest io.Reader, err error) error {
	text, _ := io.ReadAll(io.LimitReader(rest, 1<<20)) // the broker breaks the connection after the problem
	var p api.Problem
	if line, found := bytes.CutPrefix(bytes.TrimSpace(text), []byte("error: ")); found && json.Unmarshal(line, &p) == nil {
		return &p
	}
	// Callers may test for the error types of encoding/json.
	if syntax, ok := errors.AsType[*json.SyntaxError](json.NewDecoder(bytes.NewReader(text)).Decode(new(any))); ok {
		return syntax
	}
	return err
}

// callWithProgress reads a streamed response with one progress line per step. The last line is the result.
func callWithProgress[T any](ctx context.Context, c *Client, r request, progress func(T)) (result T, err error) {
	if progress == nil {
		return call[T](ctx, c, r)
	}
	r.accept = "application/x-ndjson"
	response, err := c.send(ctx, r)
	if err != nil {
		return result, err
	}
	defer drainBody(response)
	decoder := jsontext.NewDecoder(response.Body, wire.Any) // faster than encoding/json for the long lines of an export
	for {
		var (
			step T
			last struct{ Error *api.Problem }
		)
		line, err := decoder.ReadValue()
		switch {
		case errors.Is(err, io.EOF):
			return result, nil
		case err != nil:
			err = interruptionOr(io.MultiReader(bytes.NewReader(decoder.UnreadBuffer()), response.Body), unwrapReadError(err))
		case c.onDamagedData != nil && bytes.HasPrefix(line, []byte(`{"error":`)) && json.Unmarshal(line, &last) == nil && last.Error != nil:
			c.onDamagedData(last.Error)
			continue
		case jsonv2.Unmarshal(line, &step, wire.Any) != nil:
			step = *new(T)
			err = json.Unmarshal(line, &step) // for its error type
		}
		if err != nil {
			return result, fmt.Errorf("read response of %s: %w", r.methodAndPath(), err)
		}
		result = step
		progress(step)
	}
}

// unwrapReadError returns the failure of a connection without the decoder's wrapping, as encoding/json does.
func unwrapReadError(err error) error { return cmp.Or(errors.Unwrap(err), err) }
