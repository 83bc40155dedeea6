package ws

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/coder/websocket"

	"leat/api"
	"leat/commands"
	"leat/eventstore/domain"
)

const (
	// maxInProgress limits the messages that a consumer may report as being in handlers. It equals the maximum prefetch.
	maxInProgress = 65_535
	// maxNackReceipts is the maximum number of receipts per nack.
	maxNackReceipts = 1000

	consumerLostClass  = "ConsumerLost"
	consumerLostReason = "the consumer crashed or lost its connection while it handled the message"
)

// inProgressDeliveries has the messages that are in a consumer's handlers, as far as it has reported them.
type inProgressDeliveries struct {
	mu        sync.Mutex
	byReceipt map[string]startedDelivery // nil until the consumer first reports which messages it is processing
}

type startedDelivery struct {
	receipt   domain.Receipt
	startedAt time.Time
}

// handlingTimeFunc returns a function that says how long a handler has had a message. It is nil if the client does not report that.
func (w *inProgressDeliveries) handlingTimeFunc() func(domain.Receipt) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byReceipt == nil {
		return nil
	}
	return func(r domain.Receipt) time.Duration {
		w.mu.Lock()
		defer w.mu.Unlock()
		if one, ok := w.byReceipt[r.String()]; ok {
			return time.Since(one.startedAt)
		}
		return 0
	}
}

// working decodes a WorkingFrame, and records which messages the consumer has started and finished processing.
func (c *consumer) working(data []byte) error {
	var f api.WorkingFrame
	if err := decode(data, &f); err != nil {
		return err
	}
	started := make([]domain.Receipt, len(f.Started))
	for i, text := range f.Started {
		var err error
		if started[i], err = domain.ParseReceipt(text); err != nil {
			return err
		}
	}
	c.Started(started)
	c.inProgress.finish(f.Finished)
	return c.inProgress.start(f.Started, started)
}

// start adds messages, whose receipts it gets both as text and parsed.
func (w *inProgressDeliveries) start(texts []string, receipts []domain.Receipt) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byReceipt == nil {
		w.byReceipt = map[string]startedDelivery{}
	}
	if len(w.byReceipt)+len(texts) > maxInProgress {
		return invalidFieldError("started", "would make more than %d messages in handlers", maxInProgress)
	}
	now := time.Now()
	for i, text := range texts {
		if _, known := w.byReceipt[text]; !known {
			w.byReceipt[text] = startedDelivery{receipts[i], now}
		}
	}
	return nil
}

func (w *inProgressDeliveries) finish(receipts []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.byReceipt) == 0 {
		return
	}
	for _, text := range receipts {
		delete(w.byReceipt, text)
	}
}

// abandonInProgress deals with the messages in handlers at the end of a connection. If the client is gone, they have failed.
// If the broker has ended the connection, the handlers may be alive. Then the messages keep their leases, which
// the client can extend and settle on its next connection.
func (c *consumer) abandonInProgress(ctx context.Context, s *session, cause error) {
	c.inProgress.mu.Lock()
	busy := maps.Clone(c.inProgress.byReceipt)
	c.inProgress.mu.Unlock()
	gone := errors.Is(cause, errConnectionGone)
	if gone && busy != nil && websocket.CloseStatus(cause) == -1 {
		s.server.poisonSuspects.add(c.Outstanding(), false)
	}
	var handled []domain.Receipt
	for _, one := range busy {
		c.Free(one.receipt) // stop tracking the message, so that Close does not release its lease
		handled = append(handled, one.receipt)
	}
	if !gone {
		return
	}
	s.server.poisonSuspects.add(handled, true)
	for receipts := range slices.Chunk(slices.Collect(maps.Keys(busy)), maxNackReceipts) {
		nack := commands.NackRequest{SettleRequest: commands.SettleRequest{Receipts: receipts}, Reason: consumerLostReason, ErrorClass: consumerLostClass}
		if _, err := c.Nack(ctx, nack); err != nil {
			s.server.config.Logger.Warn("fail the messages of a lost consumer: they fail when their leases end", "path", s.path, "error", err)
			return
		}
	}
}
