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
	if k.workingReporter.sock == nil {
		return false
	}
	k.scheduleWorkingReport()
	return k.workingReporter.rateLimitTokens > 0 || len(k.workingReporter.finishedReceipts) > 0 || slices.ContainsFunc(batch, isPoisonSuspect)
}

func isPoisonSuspect(h *heldMessage) bool { return h.delivery.Suspect || h.delivery.Attempt > 1 }

// reportHandlerStart tells the server that a handler is about to start on the batch. If the rate limit is exhausted, it only
// reports the messages whose handlers have finished.
func (k *consumer) reportHandlerStart(batch []*heldMessage) {
	k.sendWorkingReport(func() []*heldMessage {
		if k.workingReporter.rateLimitTokens == 0 && !slices.ContainsFunc(batch, isPoisonSuspect) {
			return nil
		}
		k.workingReporter.rateLimitTokens = max(k.workingReporter.rateLimitTokens-1, 0)
		return batch
	})
}

// scheduleWorkingReport schedules a report of the handlers that are still running after a short delay. The caller holds mu.
func (k *consumer) scheduleWorkingReport() {
	if k.workingReporter.reportScheduled {
		return
	}
	k.workingReporter.reportScheduled = true
	time.AfterFunc(workingReportInterval, func() {
		k.sendWorkingReport(func() []*heldMessage {
			k.workingReporter.reportScheduled = false
			k.workingReporter.rateLimitTokens = min(k.workingReporter.rateLimitTokens+1, workingReportBurst)
			return slices.Collect(maps.Values(k.heldByReceipt))
		})
	})
}

// sendWorkingReport sends a WorkingFrame, which tells the server which messages handlers have started and finished. The
// candidates callback lists the messages that may have started, and is called with mu held.
func (k *consumer) sendWorkingReport(candidates func() []*heldMessage) {
	k.workingReportMu.Lock()
	defer k.workingReportMu.Unlock()
	k.mu.Lock()
	sock := k.workingReporter.sock
	frame := api.WorkingFrame{Type: api.FrameWorking, Finished: k.workingReporter.finishedReceipts}
	k.workingReporter.finishedReceipts = nil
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
