package client

import (
	"context"
	"errors"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Poll takes messages from a queue, with a lease. To learn what became of the receipts in r.Ack, use [Client.AckAndPoll].
func (c *Client) Poll(ctx context.Context, queue string, r api.PollRequest) ([]api.Delivery, error) {
	result, err := c.AckAndPoll(ctx, queue, r)
	return result.Deliveries, err
}

// AckAndPoll acks the receipts in r.Ack and takes the next messages, in one request. With a broker before 1.3.0, it
// needs two requests.
//
// If the poll fails after the acks, the result has Acked in spite of the error. After any other error, send the
// receipts again.
func (c *Client) AckAndPoll(ctx context.Context, queue string, r api.PollRequest) (api.PollResult, error) {
	if len(r.Ack) > 0 && time.Now().Unix() < c.acksApartUntil.Load() {
		return c.ackThenPoll(ctx, queue, r)
	}
	result, err := call[api.PollResult](ctx, c, post(queue, "poll", r))
	if len(r.Ack) > 0 && refusedWith(err, domain.UnknownField) {
		c.acksApartUntil.Store(time.Now().Add(time.Minute).Unix()) // send acks separately for a minute only, since the broker may be upgraded
		return c.ackThenPoll(ctx, queue, r)
	}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		result.Acked = p.Acked
	}
	return result, err
}

func (c *Client) ackThenPoll(ctx context.Context, queue string, r api.PollRequest) (api.PollResult, error) {
	acked, err := c.Ack(ctx, queue, r.Ack...)
	if err != nil {
		return api.PollResult{}, err
	}
	r.Ack = nil
	result, err := call[api.PollResult](ctx, c, post(queue, "poll", r))
	result.Acked = &acked
	return result, err
}
