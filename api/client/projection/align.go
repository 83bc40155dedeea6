package projection

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/apptx"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	offsetCheckInterval = 5 * time.Second
	alignTimeout        = 15 * time.Second
)

// connectionID identifies the connection on which a message arrived. Within one connection and partition lease, the broker
// skips no message.
type connectionID struct {
	epoch, generation domain.Position
	readerID          domain.Reader
}

func connectionIDOf(m client.Message) connectionID {
	return connectionID{m.Epoch, m.Generation, m.Reader}
}

// partitionState is a partition's state after the last batch: its connection, lease and stored offset. While it is unchanged,
// the next batch can be applied without having the broker check the offsets.
type partitionState struct {
	connection     connectionID
	lease          domain.Lease
	appliedOffset  domain.StoredOffset
	partitionCount domain.MessageID
}

func partitionStateOf(m client.Message, stored offsetRows) partitionState {
	return partitionState{connectionIDOf(m), m.Lease, stored[m.Lease.Partition], stored[-1].MessageID}
}

// offsetMismatchError is the broker's reason for ErrOffsetMismatch.
type offsetMismatchError string

func (e offsetMismatchError) Error() string { return string(e) }
func (offsetMismatchError) Unwrap() error   { return ErrOffsetMismatch }

// checkOffsetsLoop checks the stored offsets periodically, to detect that the read model was restored from a backup even if no
// message arrives.
func (r *projector) checkOffsetsLoop(ctx context.Context) error {
	for {
		if _, err := r.alignOffsets(ctx, ctx, nil, nil); err != nil || !supervise.Sleep(ctx, offsetCheckInterval) {
			return err
		}
	}
}

// alignOffsets asks the broker to verify the offsets stored in the read model, and that firsts, the next message of each
// partition, continues from them. It returns the verified offset rows, or nil if the messages must be discarded.
// With the offset of a parked message instead of firsts, nil means that this message has to wait.
func (r *projector) alignOffsets(running, working context.Context, firsts map[int]client.Message, parked *domain.Offset) (stored offsetRows, err error) {
	request := domain.AlignRequest{Parked: parked}
	for partition, m := range firsts {
		request.Generation = m.Generation
		request.Next = append(request.Next, domain.StoredOffset{Partition: partition, Offset: m.Offset, MessageID: m.MessageID})
	}
	for {
		var result domain.Alignment
		err := r.transactWithRetry(running, working, request.Locked, func(tx *apptx.Tx) error {
			held, err := r.offsets.lock(running, tx, request.Locked)
			if err == nil {
				err = r.bindOffsetsToLog(running, tx, firsts)
			}
			if err != nil {
				return err
			}
			stored = held.rows
			request.Offsets = slices.Collect(maps.Values(held.rows))
			if result, err = r.requestAlignment(running, request); err != nil {
				return err
			}
			r.expectsRepeats = r.expectsRepeats || result.Repeats
			for _, row := range result.Store {
				stored[row.Partition] = row
			}
			return r.offsets.save(running, tx, held)
		})
		if result.Warning != "" {
			r.log.Warn(result.Warning)
		}
		switch {
		case err != nil || result.Discard:
			return nil, err
		case result.Mismatch != "":
			return nil, offsetMismatchError(result.Mismatch)
		case len(result.Lock) == 0:
			return stored, nil
		}
		request.Locked = result.Lock
	}
}

// bindOffsetsToLog records to which log the offsets belong: that of the messages or, without any, that of the broker.
func (r *projector) bindOffsetsToLog(ctx context.Context, tx *apptx.Tx, firsts map[int]client.Message) error {
	for _, m := range firsts {
		return r.offsets.bindToLog(ctx, tx, m.Log)
	}
	limited, cancel := context.WithTimeout(ctx, alignTimeout)
	defer cancel()
	log, err := r.leat.LogIdentity(limited)
	if err != nil {
		return newBrokerOutage(err)
	}
	return r.offsets.bindToLog(ctx, tx, log.ID)
}

func (r *projector) requestAlignment(ctx context.Context, request domain.AlignRequest) (domain.Alignment, error) {
	ctx, cancel := context.WithTimeout(ctx, alignTimeout)
	defer cancel()
	result, err := r.leat.AlignPoint(ctx, r.offsets.stream, r.offsets.point, request)
	if problem, ok := errors.AsType[*api.Problem](err); ok && (problem.Code == domain.PointNotFound || problem.Code == domain.ChannelNotFound) {
		return domain.Alignment{Discard: true}, nil // the subscription handles a missing point or stream
	}
	if err != nil {
		return result, newBrokerOutage(err)
	}
	return result, nil
}
