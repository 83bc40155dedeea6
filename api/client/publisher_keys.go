package client

import (
	"context"
	"slices"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// inFlightBatch is an in-flight batch. To preserve order, no other batch may contain the routing keys of its ordered messages
// until it completes.
type inFlightBatch struct {
	messages      []*pendingPublish
	postponed     []*pendingPublish // requeued when the batch completes
	postponedKeys map[string]bool   // routing keys of the messages set aside for a retry
}

// postpone sets messages aside for a retry after a backoff, during which other keys proceed.
func (f *inFlightBatch) postpone(batch []*pendingPublish) {
	for _, m := range batch {
		if f.postponedKeys == nil {
			f.postponedKeys = map[string]bool{}
		}
		f.postponedKeys[m.message.RoutingKey] = true
		f.postponed = append(f.postponed, m)
	}
}

// sendBatches sends batches until the queue has nothing to send.
func (p *Publisher) sendBatches(ctx context.Context) {
	for f := p.takeBatch(); f != nil; f = p.takeBatch() {
		p.sendWithRetries(ctx, f, f.messages, false)
		p.completeBatch(ctx, f)
	}
}

// takeBatch removes the next batch from the queue, skipping routing keys that are backing off or in another in-flight batch.
// If there is no batch, the sending goroutine ends.
func (p *Publisher) takeBatch() *inFlightBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := &inFlightBatch{}
	var (
		skipped []*pendingPublish
		bytes   int
		seen    int
	)
	for ; seen < len(p.queue) && len(f.messages) < p.config.BatchMessages; seen++ {
		m := p.queue[seen]
		key := m.message.RoutingKey
		size := sizeOf(&m.message)
		if other := p.inFlightByKey[key]; p.pausedKeys[key] || (m.ordered && other != nil && other != f) {
			skipped = append(skipped, m)
			continue
		}
		if len(f.messages) > 0 && bytes+size > p.config.BatchBytes {
			break
		}
		if m.ordered {
			p.inFlightByKey[key] = f
		}
		f.messages = append(f.messages, m)
		bytes += size
	}
	if len(f.messages) == 0 {
		p.runningSenders--
		return nil
	}
	clear(p.queue[:seen])
	p.queue = p.queue[len(f.messages):]
	copy(p.queue, skipped)
	p.queuedBytes -= bytes
	return f
}

// completeBatch completes an in-flight batch. Messages that must be retried later are requeued, and their routing keys back off.
func (p *Publisher) completeBatch(ctx context.Context, f *inFlightBatch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range f.messages {
		if m.ordered {
			delete(p.inFlightByKey, m.message.RoutingKey)
		}
	}
	back := slices.DeleteFunc(f.postponed, func(m *pendingPublish) bool { return m.state == publishCancelled })
	if len(back) == 0 {
		return
	}
	if len(p.pausedKeys) == 0 {
		p.keyBackoff = supervise.Backoff{Min: minBackoff, Max: domain.RetryFull}.Next(p.keyBackoff)
		pause := supervise.Jitter(p.keyBackoff)
		p.requestsDone.Go(func() {
			supervise.Sleep(ctx, pause)
			p.resumePausedKeys()
		})
	}
	for _, m := range back {
		m.causedKeyPause = true
		p.pausedKeys[m.message.RoutingKey] = true
		p.queuedBytes += sizeOf(&m.message)
	}
	p.queue = append(back, p.queue...)
}

// resumePausedKeys ends the retry backoff of all routing keys.
func (p *Publisher) resumePausedKeys() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.pausedKeys)
	if p.runningSenders == 0 {
		p.runningSenders++
		p.startSender()
	}
}
