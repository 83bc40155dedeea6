package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	replyToHeader     = "reply-to"
	correlationHeader = "correlation-id"
	// replyTTL removes replies for which nobody waits any more.
	replyTTL = 10 * time.Minute
	// replyLease is how soon a reply is redelivered if the response to its poll was lost.
	replyLease       = 2 * time.Second
	replyPollTimeout = 20 * time.Second
)

// RequestConfig configures a request. The zero value is valid.
type RequestConfig struct {
	// Timeout is how long to wait for the reply. A request that no consumer has taken by then expires. Default: 30 s.
	Timeout time.Duration
	// ReplyTo is the queue for the reply, which any number of requesters can share. The client declares it.
	// Default: the channel's name with the suffix ".replies".
	ReplyTo string
}

// Request publishes a message and waits for its Reply. After the timeout, the error is
// context.DeadlineExceeded, and the request may or may not have been handled. A message with a DedupID of its own
// is sent only once, so a repeated call gets no reply.
func (c *Client) Request(ctx context.Context, channel string, m api.Message, config RequestConfig) (api.Delivery, error) {
	ctx, cancel := context.WithTimeout(ctx, positiveOr(config.Timeout, 30*time.Second))
	defer cancel()
	deadline, _ := ctx.Deadline()
	queue := cmp.Or(config.ReplyTo, channel+".replies")
	id := rand.Text()
	var err error
	if m.Headers, err = withHeaders(m.Headers, map[string]string{replyToHeader: queue, correlationHeader: id}); err != nil {
		return api.Delivery{}, err
	}
	m.DedupID = cmp.Or(m.DedupID, newDedupID())
	if m.TTL == 0 && m.ExpiresAt == nil {
		m.TTL = api.Duration(max(time.Until(deadline), time.Millisecond))
	}
	if err := validateMessage(&m); err != nil {
		return api.Delivery{}, err
	}
	if err := retryTemporary(ctx, func() error { return c.declareReplyQueue(ctx, queue) }); err != nil {
		return api.Delivery{}, err
	}
	err = retryTemporary(ctx, func() error {
		_, err := c.Publish(ctx, channel, m)
		return err
	})
	if err != nil {
		return api.Delivery{}, err
	}
	return c.awaitReply(ctx, queue, id)
}

// declareReplyQueue declares a reply queue, once per client. It ignores a permission error, because a user who may not
// declare the queue may still use an existing one.
func (c *Client) declareReplyQueue(ctx context.Context, queue string) error {
	if _, known := c.declaredReplyQueues.Load(queue); known {
		return nil
	}
	if _, err := c.DeclareChannel(ctx, queue, api.ChannelSpec{}); err != nil && !hasErrorCode(err, api.Forbidden) {
		return err
	}
	c.declaredReplyQueues.Store(queue, true)
	return nil
}

func (c *Client) awaitReply(ctx context.Context, queue, id string) (api.Delivery, error) {
	poll := api.PollRequest{Max: 1, Wait: api.Duration(replyPollTimeout), Lease: api.Duration(replyLease), RoutingKeys: []string{id}}
	var replies []api.Delivery
	for len(replies) == 0 {
		err := retryTemporary(ctx, func() (err error) {
			replies, err = c.Poll(ctx, queue, poll)
			return err
		})
		if hasErrorCode(err, domain.ChannelNotFound) {
			c.declaredReplyQueues.Delete(queue)
		}
		if err != nil {
			return api.Delivery{}, err
		}
	}
	_, _ = c.Ack(ctx, queue, replies[0].Receipt) // if the ack fails, the reply expires anyway
	return replies[0], nil
}

// Reply responds to a message that Request has published. Only the first reply to a request is stored.
func (c *Client) Reply(ctx context.Context, request api.Delivery, m api.Message) error {
	queue, _ := headerOf(request.Content, replyToHeader).(string)
	id, _ := headerOf(request.Content, correlationHeader).(string)
	if queue == "" || id == "" {
		return errors.New("reply: the message is not a request: it lacks the header reply-to or correlation-id")
	}
	m.RoutingKey = id
	m.DedupID = generatedIDPrefix + id
	m.TTL = api.Duration(replyTTL)
	if err := validateMessage(&m); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return retryTemporary(ctx, func() error {
		if _, err := c.Publish(ctx, queue, m); !hasErrorCode(err, domain.DedupConflict) {
			return err
		}
		return nil
	})
}

// retryTemporary repeats an idempotent call after temporary errors, until the context ends.
func retryTemporary(ctx context.Context, call func() error) error {
	for wait := (backoff{}); ; {
		err := call()
		if err == nil || !classifyPublishError(err).temporary {
			return err
		}
		if !supervise.Sleep(ctx, wait.next()) {
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}
