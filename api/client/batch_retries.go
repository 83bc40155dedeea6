package client

import "sync/atomic"

// retryIsolation decides which retried messages get a batch of their own, so that a message that fails its whole batch does not
// use up the attempts of the others. Once a full batch of retries has succeeded in a row, as after an outage, retries share
// batches again. A last attempt never does.
type retryIsolation struct {
	maxBatch  int
	successes atomic.Int64 // of retried messages, since the latest message that was not acked
}

func (r *retryIsolation) isolates(h *heldMessage) bool {
	return h.delivery.Attempt > 1 && (!h.delivery.MoreAttempts || r.successes.Load() < int64(r.maxBatch))
}

// record counts the result of a handler.
func (r *retryIsolation) record(h *heldMessage, result error) {
	if result != nil {
		r.successes.Store(0)
	} else if h.delivery.Attempt > 1 {
		r.successes.Add(1)
	}
}
