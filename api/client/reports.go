package client

import (
	"maps"
	"slices"
	"time"

	"leat/api"
)

const (
	// reportBurst is the burst size of the rate limit on WorkingFrames, which tell the server which messages are in
	// handlers.
	reportBurst = 100
	// reportInterval is how often a busy consumer tells the server which messages are being handled. It is the refill
	// interval of the rate limit on those reports.
	reportInterval = 100 * time.Millisecond
)

// reports tells the server which messages are being handled, so that a consumer crash counts as a failed attempt only
// for those. Sending a frame before every handler call would halve the throughput of fast handlers, so a busy consumer
// skips most reports. If an unreported message crashes the consumer, the server marks its next delivery as Suspect, and
// such deliveries are always reported.
//
// The consumer's mu protects the fields.
type reports struct {
	sock     *socket // nil without a connection, or if the server takes no reports
	credit   int
	finished []string // receipts reported as in progress whose handlers have since returned; may be unsettled
	watching bool
}

// finish notes that the handler of a message has returned.
func (r *reports) finish(h *heldMessage) {
	if h.reported {
		h.reported = false
		r.finished = append(r.finished, h.delivery.Receipt)
	}
}

// reportDue reports whether the server must be told, with a WorkingFrame, before a handler starts on the batch. The
// caller holds mu.
func (k *consumer) reportDue(batch []*heldMessage) bool {
	if k.reports.sock == nil {
		return false
	}
	k.watch()
	return k.reports.credit > 0 || len(k.reports.finished) > 0 || slices.ContainsFunc(batch, isPoisonSuspect)
}

func isPoisonSuspect(h *heldMessage) bool { return h.delivery.Suspect || h.delivery.Attempt > 1 }

// report tells the server that a handler is about to start on the batch. If the rate limit is exhausted, it only
// reports the messages whose handlers have finished.
func (k *consumer) report(batch []*heldMessage) {
	k.sendReport(func() []*heldMessage {
		if k.reports.credit == 0 && !slices.ContainsFunc(batch, isPoisonSuspect) {
			return nil
		}
		k.reports.credit = max(k.reports.credit-1, 0)
		return batch
	})
}

// watch schedules a report of the handlers that are still running after a short delay. The caller holds mu.
func (k *consumer) watch() {
	if k.reports.watching {
		return
	}
	k.reports.watching = true
	time.AfterFunc(reportInterval, func() {
		k.sendReport(func() []*heldMessage {
			k.reports.watching, k.reports.credit = false, min(k.reports.credit+1, reportBurst)
			return slices.Collect(maps.Values(k.held))
		})
	})
}

// sendReport sends a WorkingFrame, which tells the server which messages handlers have started and finished. The
// candidates callback lists the messages that may have started, and is called with mu held.
func (k *consumer) sendReport(candidates func() []*heldMessage) {
	k.reportMu.Lock()
	defer k.reportMu.Unlock()
	k.mu.Lock()
	sock, frame := k.reports.sock, api.WorkingFrame{Type: api.FrameWorking, Finished: k.reports.finished}
	k.reports.finished = nil
	for _, h := range candidates() {
		if sock != nil && h.cancel != nil && !h.reported && !h.leaseLost {
			h.reported = true
			frame.Started = append(frame.Started, h.delivery.Receipt)
		}
	}
	k.mu.Unlock()
	if sock != nil && len(frame.Started)+len(frame.Finished) > 0 {
		_ = sock.write(frame) // the reader notices a broken connection
	}
}
