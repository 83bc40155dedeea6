package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/supervise"
)

// PublishAll stores all messages or none, in this order, with a request of their own. It gives them dedup IDs and retries
// as Publish does. With NoDedupIDs, it repeats the request after a lost response only if each message has its own.
func (p *Publisher) PublishAll(ctx context.Context, messages []api.Message) ([]api.Published, error) {
	weight := int64(0)
	for i := range messages {
		if err := validateMessage(&messages[i]); err != nil {
			return nil, fmt.Errorf("message %d: %w", i, err)
		}
		weight += int64(sizeOf(&messages[i]) + messageOverheadBytes)
	}
	weight = min(weight, int64(p.config.PendingBytes))
	if err := p.pendingBytesLimit.Acquire(ctx, weight); err != nil {
		return nil, fmt.Errorf("publish: nothing was sent: %w", err)
	}
	defer p.pendingBytesLimit.Release(weight)
	if !p.beginRequest() {
		return nil, ErrClosed
	}
	defer p.requestsDone.Done()
	ctx, cancel := p.withCancelOnStop(ctx)
	defer cancel()
	return p.client.publishUntilKnown(ctx, p.channel, messages, p.config)
}

// beginRequest registers an in-flight request. It returns false after Close.
func (p *Publisher) beginRequest() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		p.requestsDone.Add(1)
	}
	return !p.closed
}

// publishUntilKnown publishes messages in one request, which it repeats by the rules of a Publisher.
func (c *Client) publishUntilKnown(ctx context.Context, channel string, messages []api.Message, config PublisherConfig) ([]api.Published, error) {
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("publish: nothing was sent: %w", err)
	}
	messages = slices.Clone(messages)
	deduplicated := true
	for i := range messages {
		config.identify(&messages[i])
		deduplicated = deduplicated && messages[i].DedupID != ""
	}
	until := time.Now().Add(config.RetryFor)
	unsure := false
	var wait backoff
	for {
		result, err := c.publishBatch(ctx, channel, Batch{Messages: messages}, nil, callUnlessStalled)
		if err == nil && len(result.Messages) != len(messages) {
			return nil, &UnansweredError{fmt.Errorf("publish %d messages: %d results", len(messages), len(result.Messages))}
		}
		if err == nil {
			return result.Messages, nil
		}
		f := classifyPublishError(err)
		unsure = unsure || f.maybeStored
		after := wait.next()
		if problem, ok := errors.AsType[*api.Problem](err); ok {
			after = max(after, problem.RetryAfter)
		}
		if retryable := f.temporary && (!f.maybeStored || deduplicated) && time.Now().Before(until); retryable && supervise.Sleep(ctx, after) {
			continue
		}
		if unsure {
			err = &UnansweredError{err}
		}
		return nil, err
	}
}
