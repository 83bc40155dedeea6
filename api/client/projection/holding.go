package projection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/supervise"
)

const repairCheckInterval = 500 * time.Millisecond

// prepareHolding creates the inbox of the parking queue, and has the broker declare what is missing there.
func (r *projector) prepareHolding(ctx context.Context, config Config) (*apptx.Inbox, error) {
	inbox, err := apptx.NewInbox(cmp.Or(config.Inbox, config.HoldKeysIn), config.InboxTable)
	if err != nil {
		return nil, err
	}
	if err := r.transactWithRetry(ctx, ctx, nil, func(tx *apptx.Tx) error { return inbox.CreateIn(ctx, tx) }); err != nil {
		return nil, fmt.Errorf("prepare the inbox of %s: %w", config.HoldKeysIn, err)
	}
	return inbox, r.retry(ctx, ctx, nil, func() error {
		limited, cancel := context.WithTimeout(ctx, alignTimeout)
		defer cancel()
		spec := api.PointSpec{Partitions: max(config.Partitions, 0), HoldKeysIn: config.HoldKeysIn}
		_, err := r.leat.DeclarePoint(limited, config.Stream, config.Point, spec)
		if problem, ok := errors.AsType[*api.Problem](err); err == nil || ok && problem.Status < http.StatusInternalServerError && !problem.Code.Temporary() {
			return err
		}
		return &outageError{component: "the broker to declare the parking queue", err: err}
	})
}

// consumeParked applies the messages of the parking queue until the projector ends.
func (r *projector) consumeParked(running context.Context, inbox *apptx.Inbox, config Config) error {
	// As in the stream, a batch gives what the handler publishes no automatic cause.
	consumer := client.ConsumeConfig{MaxBatch: 1, Logger: config.Logger}
	return r.leat.ConsumeBatches(running, config.HoldKeysIn, consumer, func(working context.Context, one []api.Delivery) error {
		if !r.awaitRepair(running, working, &one[0]) {
			return client.ErrRelease
		}
		err := r.applyParked(running, working, inbox, &one[0])
		if errors.Is(err, errInterrupted) {
			return client.ErrRelease
		}
		return err
	})
}

// awaitRepair waits until the read model has all that precedes a parked message, which it may have lost in a restore. It returns
// false if the projector or the delivery ends first.
func (r *projector) awaitRepair(running, working context.Context, parked *api.Delivery) bool {
	for waits := 0; working.Err() == nil; waits++ {
		stored, err := r.alignOffsets(running, running, nil, parked.Offset)
		if err != nil {
			r.stopWithError(err)
			return false
		} else if stored != nil {
			return true
		}
		if waits == 0 {
			r.log.Warn("a parked message waits until the point has passed it again", "message", parked.MessageID)
		}
		if !supervise.Sleep(running, repairCheckInterval) {
			break
		}
	}
	return false
}

// applyParked calls the handler for a parked message, unless the inbox has it. It locks the stored offset of partition 0, because
// outside a group, a handler may rely on running alone, and standbys get parked messages too.
func (r *projector) applyParked(running, working context.Context, inbox *apptx.Inbox, parked *api.Delivery) error {
	entry := apptx.MessageEntry(apptx.MessageID, handled.Delivery(parked)).WithOrigin()
	var stop error
	rows := []int{0}
	err := r.transactWithRetry(running, working, rows, func(tx *apptx.Tx) error {
		stop = nil
		if _, err := r.offsets.lock(running, tx, rows); err != nil {
			return err
		}
		if first, err := inbox.Enter(working, tx.Query, entry); err != nil || !first {
			return err
		}
		r.grantShutdownGrace()
		err := r.handle(working, tx, []client.Message{originalOf(parked)})
		if handled.Stops(err) {
			stop, err = err, nil
		}
		return err
	})
	return cmp.Or(err, stop)
}

// originalOf returns a parked message as the stream has it, but with the content of the copy, which an operator may have corrected.
func originalOf(parked *api.Delivery) client.Message {
	original, _ := handled.ParkedOriginal(parked.Headers)
	m := api.StreamMessage{
		MessageID: cmp.Or(original.MessageID, parked.OriginMessageID), OriginMessageID: parked.OriginMessageID, RoutingKey: parked.RoutingKey,
		Content: parked.Content, PublishedAt: cmp.Or(original.PublishedAt, parked.PublishedAt), Version: parked.Version, CausedBy: parked.CausedBy,
	}
	if parked.Offset != nil {
		m.Offset = *parked.Offset
	}
	return client.Message{StreamMessage: m, Log: parked.Log}
}
