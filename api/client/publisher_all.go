package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/eventstore/supervise"
)

// PublishAll stores all messages or none, in this order, with a request of their own. Like
// Publish, it repeats the request after a lost response only if each message has a dedupId.
func (p *Publisher) PublishAll(ctx context.Context, messages []api.Message) ([]api.Published, error) {
	weight := int64(0)
	deduplicated := true
	for i := range messages {
		if err := validateMessage(&messages[i]); err != nil {
			return nil, fmt.Errorf("message %d: %w", i, err)
		}
		weight += int64(sizeOf(&messages[i]) + messageOverheadBytes)
		deduplicated = deduplicated && messages[i].DedupID != ""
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
	return p.publishAllWithRetries(ctx, messages, deduplicated)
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

func (p *Publisher) publishAllWithRetries(ctx context.Context, messages []api.Message, deduplicated bool) ([]api.Published, error) {
	until := time.Now().Add(p.config.RetryFor)
	unsure := false
	var wait backoff
	for {
		result, err := p.client.publishBatch(ctx, p.channel, Batch{Messages: messages}, nil, callUnlessStalled)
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
