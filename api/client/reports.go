package client

import (
	"maps"
	"slices"
	"time"

	"leat/api"
)

const (
	// workingReportBurst is the burst size of the rate limit on WorkingFrames, which tell the server which messages are in
	// handlers.
	workingReportBurst = 100
	// workingReportInterval is how often a busy consumer tells the server which messages are being handled. It is the refill
	// interval of the rate limit on those reports.
	workingReportInterval = 100 * time.Millisecond
)

// workingReporter tells the server which messages are being handled, so that a consumer crash counts as a failed attempt only
// for those. Sending a frame before every handler call would halve the throughput of fast handlers, so a busy consumer
// skips most reports. If an unreported message crashes the consumer, the server marks its next delivery as Suspect, and
// such deliveries are always reported.
//
// The consumer's mu protects the fields.
type workingReporter struct {
	sock             *socket // nil without a connection, or if the server takes no reports
	rateLimitTokens  int
	finishedReceipts []string // receipts reported as in progress whose handlers have since returned; may be unsettled
	reportScheduled  bool
}

// recordHandlerDone notes that the handler of a message has returned.
func (r *workingReporter) recordHandlerDone(h *heldMessage) {
	if h.startReported {
		h.startReported = false
		r.finishedReceipts = append(r.finishedReceipts, h.delivery.Receipt)
	}
}

// isWorkingReportDue reports whether the server must be told, with a WorkingFrame, before a handler starts on the batch. The
// caller holds mu.
func (k *consumer) isWorkingReportDue(batch []*heldMessage) bool {
	if k.reporter.sock == nil {
		return false
	}
	k.scheduleWorkingReport()
	return k.reporter.rateLimitTokens > 0 || len(k.reporter.finishedReceipts) > 0 || slices.ContainsFunc(batch, isPoisonSuspect)
}

func isPoisonSuspect(h *heldMessage) bool { return h.delivery.Suspect || h.delivery.Attempt > 1 }

// reportHandlerStart tells the server that a handler is about to start on the batch. If the rate limit is exhausted, it only
// reports the messages whose handlers have finished.
func (k *consumer) reportHandlerStart(batch []*heldMessage) {
	k.sendWorkingReport(func() []*heldMessage {
		if k.reporter.rateLimitTokens == 0 && !slices.ContainsFunc(batch, isPoisonSuspect) {
			return nil
		}
		k.reporter.rateLimitTokens = max(k.reporter.rateLimitTokens-1, 0)
		return batch
	})
}

// scheduleWorkingReport schedules a report of the handlers that are still running after a short delay. The caller holds mu.
func (k *consumer) scheduleWorkingReport() {
	if k.reporter.reportScheduled {
		return
	}
	k.reporter.reportScheduled = true
	time.AfterFunc(workingReportInterval, func() {
		k.sendWorkingReport(func() []*heldMessage {
			k.reporter.reportScheduled, k.reporter.rateLimitTokens = false, min(k.reporter.rateLimitTokens+1, workingReportBurst)
			return slices.Collect(maps.Values(k.heldByReceipt))
		})
	})
}

// sendWorkingReport sends a WorkingFrame, which tells the server which messages handlers have started and finished. The
// candidates callback lists the messages that may have started, and is called with mu held.
func (k *consumer) sendWorkingReport(candidates func() []*heldMessage) {
	k.reportMu.Lock()
	defer k.reportMu.Unlock()
	k.mu.Lock()
	sock, frame := k.reporter.sock, api.WorkingFrame{Type: api.FrameWorking, Finished: k.reporter.finishedReceipts}
	k.reporter.finishedReceipts = nil
	for _, h := range candidates() {
		if sock != nil && h.cancel != nil && !h.startReported && !h.leaseLost {
			h.startReported = true
			frame.Started = append(frame.Started, h.delivery.Receipt)
		}
	}
	k.mu.Unlock()
	if sock != nil && len(frame.Started)+len(frame.Finished) > 0 {
		_ = sock.write(frame) // the reader notices a broken connection
	}
}
