package ws

import (
	"context"

	"leat/api"
	"leat/eventstore"
)

// maxHandovers limits the concurrent handovers of a connection. It allows several per partition.
const maxHandovers = 1000

// handOver passes a revoked partition to the next member. It does not block, because the goroutine that reads frames
// must also read pongs.
func (h *subscriber) handOver(ctx context.Context, s *session, frame []byte) error {
	var f api.HandoverFrame
	if err := decode(frame, &f); err != nil {
		return err
	}
	subscription := h.begun.Load()
	if subscription == nil {
		return errEarly
	}
	handOver := subscription.Subscribed().HandOver
	switch {
	case handOver == nil:
		return nil // this subscription does not use handovers
	case f.Lease == eventstore.Lease{}:
		return invalid("lease", "is missing")
	case f.Offset != nil && *f.Offset < 0:
		return invalid("offset", "must not be negative")
	case h.leaving.Add(1) > maxHandovers:
		return eventstore.NewError(eventstore.Busy, "%d handovers wait for the database.", maxHandovers)
	}
	s.parts.Go(func() {
		defer h.leaving.Add(-1)
		if err := recoverPanic(func() error { return handOver(ctx, f.Lease, f.Offset) }); err != nil {
			s.server.config.Logger.Debug("commit at a handover: the next member gets the messages again", "path", s.path, "error", err)
		}
	})
	return nil
}
