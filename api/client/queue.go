package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Ack confirms that messages were processed.
func (c *Client) Ack(ctx context.Context, queue string, receipts ...string) (api.SettleResult, error) {
	return call[api.SettleResult](ctx, c, queueActionRequest(queue, "ack", api.SettleRequest{Receipts: receipts}))
}

// Nack reports that messages were not processed.
func (c *Client) Nack(ctx context.Context, queue string, r api.NackRequest) (api.SettleResult, error) {
	r.Reason = truncateReason(r.Reason)
	r.Stack = truncateStack(r.Stack)
	return call[api.SettleResult](ctx, c, queueActionRequest(queue, "nack", r))
}

// Extend extends leases.
func (c *Client) Extend(ctx context.Context, queue string, r api.ExtendRequest) (api.SettleResult, error) {
	return call[api.SettleResult](ctx, c, queueActionRequest(queue, "extend", r))
}

// Release returns messages to the queue. The attempt does not count.
func (c *Client) Release(ctx context.Context, queue string, receipts ...string) (api.SettleResult, error) {
	return call[api.SettleResult](ctx, c, queueActionRequest(queue, "release", api.SettleRequest{Receipts: receipts}))
}

// Snooze releases messages, and keeps them from being delivered until the delay is over. The attempt does not count.
func (c *Client) Snooze(ctx context.Context, queue string, delay time.Duration, receipts ...string) (api.SettleResult, error) {
	return call[api.SettleResult](ctx, c, queueActionRequest(queue, "release", api.ReleaseRequest{Receipts: receipts, Delay: api.Duration(delay)}))
}

// ReleaseConsumer releases all messages of a consumer, so that other consumers get them.
func (c *Client) ReleaseConsumer(ctx context.Context, queue string, r api.RelieveRequest) (api.RelieveResult, error) {
	return c.postConsumerAction(ctx, queue, "release", r)
}

// DisconnectConsumer ends the connections of a consumer at all brokers, and releases its messages. It also takes a stream
// and a member of its points.
func (c *Client) DisconnectConsumer(ctx context.Context, queue string, r api.RelieveRequest) (api.RelieveResult, error) {
	return c.postConsumerAction(ctx, queue, "disconnect", r)
}

func (c *Client) postConsumerAction(ctx context.Context, queue, verb string, r api.RelieveRequest) (api.RelieveResult, error) {
	return call[api.RelieveResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "queues", queue, "consumers", verb}, body: r})
}

// Purge deletes the ready and delayed messages, and those that circuits hold, and returns their number. Messages in flight
// stay, and a warning counts them: see OnWarning.
func (c *Client) Purge(ctx context.Context, queue string) (int64, error) {
	result, err := c.PurgeWithResult(ctx, queue)
	return result.Purged, err
}

// PurgeWithResult is Purge, but also returns how many messages were in flight.
func (c *Client) PurgeWithResult(ctx context.Context, queue string) (api.PurgeResult, error) {
	return call[api.PurgeResult](ctx, c, queueActionRequest(queue, "purge", nil))
}

// PurgeSelected is PurgeWithResult, but can also count the messages only, or leave those that have come after such a count.
func (c *Client) PurgeSelected(ctx context.Context, queue string, r api.PurgeRequest) (api.PurgeResult, error) {
	return call[api.PurgeResult](ctx, c, queueActionRequest(queue, "purge", r))
}

// AlterMessage changes when a waiting message is delivered, or its priority.
func (c *Client) AlterMessage(ctx context.Context, queue string, id domain.MessageID, patch api.MessagePatch) (api.WaitingMessage, error) {
	return call[api.WaitingMessage](ctx, c, request{method: http.MethodPatch, path: messagePath(queue, id), body: patch})
}

// CancelMessage removes a message that waits in its queue, or that a circuit holds.
func (c *Client) CancelMessage(ctx context.Context, queue string, id domain.MessageID) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: messagePath(queue, id)})
	return err
}

// CancelInFlight is CancelMessage, but also removes a message that a consumer has. That cancels its handler. No retry or
// dead letter follows.
func (c *Client) CancelInFlight(ctx context.Context, queue string, id domain.MessageID) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: messagePath(queue, id), query: url.Values{"inFlight": {"true"}}})
	return err
}

// Cancel removes the ready and delayed messages of a routing key, and those that its circuit holds, and returns their number,
// which may be 0. Other dead letters stay. So do messages in flight, and a warning counts them: see OnWarning. See also Replace.
func (c *Client) Cancel(ctx context.Context, queue, key string) (int64, error) {
	result, err := c.CancelWithResult(ctx, queue, key)
	return result.Cancelled, err
}

// CancelWithResult is Cancel, but also returns how many messages of the key were in flight.
func (c *Client) CancelWithResult(ctx context.Context, queue, key string) (api.CancelResult, error) {
	return call[api.CancelResult](ctx, c, queueActionRequest(queue, "cancel", api.CancelRequest{RoutingKey: key}))
}

// RetryNow ends the backoff of a queue's failed messages. They keep their attempts, and delayed or snoozed messages stay as
// they are. If progress is not nil, it is called after each step with the count so far.
func (c *Client) RetryNow(ctx context.Context, queue string, r api.RetryNowRequest, progress func(api.RetryNowResult)) (api.RetryNowResult, error) {
	return callWithProgress(ctx, c, queueActionRequest(queue, "retry", r), progress)
}

// Replace cancels the waiting messages of the message's routing key, and publishes the message, atomically. With a Delay,
// that debounces the key. A message that a consumer has received or prefetched is in flight, and stays. Replace needs the right
// cancel or recover besides publish.
//
// A message without a DedupID gets one, and if the response is lost, Replace repeats the request for up to a minute. Only after
// an *UnansweredError is the outcome unknown.
func (c *Client) Replace(ctx context.Context, queue string, message api.Message) (api.Published, error) {
	message.DedupID = cmp.Or(message.DedupID, newDedupID())
	t := api.Transaction{
		Cancel:  []api.TransactionCancel{{Queue: queue, RoutingKey: message.RoutingKey}},
		Publish: []api.TransactionPublish{{Channel: queue, PublishRequest: api.PublishRequest{Messages: []api.Message{message}}}},
	}
	result, lost, err := retryUnknownOutcome(ctx, func() (api.TransactionResult, error) {
		return c.transact(ctx, t, callUnlessStalled)
	})
	switch {
	case err == nil:
		return result.Publish[0].Messages[0], nil
	case lost != nil:
		return api.Published{}, &UnansweredError{err}
	default:
		return api.Published{}, err
	}
}

func messagePath(queue string, id domain.MessageID) []string {
	return []string{"v1", "queues", queue, "messages", id.String()}
}

func queueActionRequest(queue, verb string, body any) request {
	return request{method: http.MethodPost, path: []string{"v1", "queues", queue, verb}, body: body}
}

// MessagesFilter selects messages of a queue. The zero value selects the first page of all
// messages.
type MessagesFilter struct {
	State      string  // ready, delayed, inFlight or dead; "" is all; not for dead letters
	Reason     string  // for dead letters only; "" is all
	RoutingKey *string // nil matches every routing key
	Cursor     string  // NextCursor of the previous page
	Limit      int     // page size, 1 to 1000; 0 is the server's default
	NoPayload  bool
}

func (f MessagesFilter) values() url.Values {
	v := url.Values{}
	setIfNotEmpty(v, "state", f.State)
	setIfNotEmpty(v, "reason", f.Reason)
	setIfNotNil(v, "routingKey", f.RoutingKey)
	setIfNotEmpty(v, "cursor", f.Cursor)
	setIfNotZero(v, "limit", int64(f.Limit))
	if f.NoPayload {
		v.Set("payload", "false")
	}
	return v
}

// Messages returns a page of a queue's messages without taking them.
func (c *Client) Messages(ctx context.Context, queue string, f MessagesFilter) (api.MessagePage, error) {
	return call[api.MessagePage](ctx, c, request{
		method: http.MethodGet, path: []string{"v1", "queues", queue, "messages"}, query: f.values(),
	})
}

// setIfNotEmpty sets a query parameter, unless the value is empty.
func setIfNotEmpty(v url.Values, name, value string) {
	if value != "" {
		v.Set(name, value)
	}
}

// setIfNotNil sets a query parameter, unless the value is nil.
func setIfNotNil(v url.Values, name string, value *string) {
	if value != nil {
		v.Set(name, *value)
	}
}

func setIfNotZero(v url.Values, name string, value int64) {
	if value != 0 {
		v.Set(name, strconv.FormatInt(value, 10))
	}
}

// Poll takes messages from a queue, with a lease. To learn what became of the receipts in r.Ack, use [Client.AckAndPoll].
func (c *Client) Poll(ctx context.Context, queue string, r api.PollRequest) ([]api.Delivery, error) {
	result, err := c.AckAndPoll(ctx, queue, r)
	return result.Deliveries, err
}

// AckAndPoll acks the receipts in r.Ack and takes the next messages, in one request.
//
// If the poll fails after the acks, the result has Acked in spite of the error. After any other error, send the
// receipts again.
func (c *Client) AckAndPoll(ctx context.Context, queue string, r api.PollRequest) (api.PollResult, error) {
	if err := checkRoutingKeys(r.RoutingKeys); err != nil {
		return api.PollResult{}, err
	}
	result, err := call[api.PollResult](ctx, c, queueActionRequest(queue, "poll", r))
	if p, ok := errors.AsType[*api.Problem](err); ok {
		result.Acked = p.Acked
	}
	return result, err
}
