package brokerlog

import (
	"context"

	"leat/api"
	"leat/eventstore"
)

// NightlyArchives implements archive.NightlyLog.
func (l Log) NightlyArchives(ctx context.Context) (archives []eventstore.NightlyArchive, err error) {
	status, err := l.Broker.Status(ctx)
	for _, a := range status.NightlyArchives {
		archives = append(archives, eventstore.NightlyArchive{
			ID: a.ID, Location: a.Location, From: a.From, To: a.To, RanAt: a.RanAt, Erasures: a.PendingErasures, Holding: a.HoldingSeconds.Duration(),
		})
	}
	return archives, err
}

// ReportNightlyArchive implements archive.NightlyLog.
func (l Log) ReportNightlyArchive(ctx context.Context, a eventstore.NightlyArchive) error {
	return l.Broker.ReportNightlyArchive(ctx, a.ID, api.NightlyArchiveReport{Location: a.Location, From: a.From, To: a.To})
}

// AdvanceNightlyErasures implements archive.NightlyLog.
func (l Log) AdvanceNightlyErasures(ctx context.Context, id string, progress []eventstore.ErasureProgress) (pending []eventstore.NightlyErasure, err error) {
	var request api.NightlyErasuresRequest
	for _, p := range progress {
		request.Progress = append(request.Progress, api.ErasureProgress(p))
	}
	got, err := l.Broker.AdvanceNightlyErasures(ctx, id, request)
	for _, e := range got.Erasures {
		pending = append(pending, eventstore.NightlyErasure(e))
	}
	return pending, err
}
