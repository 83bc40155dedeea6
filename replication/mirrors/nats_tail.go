package mirrors

import (
	"context"
	"errors"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"leat/eventstore/domain"
)

const (
	// natsDeleteMarkerHeader is the header of the message that NATS adds to a stream with subject_delete_marker_ttl, when the last
	// message of a subject expires.
	natsDeleteMarkerHeader = "Nats-Marker-Reason"
	// natsSearchLimit limits how far back the mirror searches for its last message. Beyond that, it relies on the
	// checkpoint.
	natsSearchLimit     = 100
	natsReadConcurrency = 16 // concurrent requests for single messages
)

func (n *natsTarget) endOffsets(ctx context.Context) ([]int64, error) {
	info, err := n.stream.Info(ctx)
	if err != nil {
		return nil, err
	}
	return []int64{int64(info.State.LastSeq)}, nil
}

// inspectTail finds the last mirrored message. Delete markers at the end of the stream are ignored, because they would hide
// the loss of recent messages.
func (n *natsTarget) inspectTail(ctx context.Context) (found targetTail, err error) {
	found = targetTail{hasSequence: true, noMirroredMessages: true}
	if found.endOffsets, err = n.endOffsets(ctx); err != nil { // the client limits each request to natsAckTimeout
		return found, err
	}
	n.lastSequence = found.endOffsets[0]
	first := max(1, int64(n.stream.CachedInfo().State.FirstSeq))
	for sequence := n.lastSequence; sequence >= max(first, found.endOffsets[0]-natsSearchLimit); sequence-- {
		m, err := n.stream.GetMsg(ctx, uint64(sequence))
		switch {
		case errors.Is(err, jetstream.ErrMsgNotFound):
		case err != nil:
			return found, err
		case m.Header.Get(natsDeleteMarkerHeader) != "":
			if sequence == found.endOffsets[0] {
				found.endOffsets[0]--
			}
		default:
			if found.lastPosition, err = parsePosition(m.Header.Get(positionHeader)); err == nil {
				found.noMirroredMessages = false
				found.lastMirroredSequence = sequence
				found.logID = domain.LogID(m.Header.Get(logIDHeader))
			} else if sequence == n.lastSequence {
				return found, err
			}
			return found, nil
		}
	}
	return found, nil
}

// rewindBeforeForeignWrite searches the unconfirmed part of the last batch for a message from another writer. Such a message may have
// displaced a mirrored one, so the resume position is moved back to the mirrored message before it.
func (n *natsTarget) rewindBeforeForeignWrite(ctx context.Context, found *targetTail, confirmed int64) error {
	if n.stream.CachedInfo().Config.SubjectDeleteMarkerTTL > 0 {
		return nil // a stream with delete markers is written one message at a time, so it has no gaps
	}
	messages, err := n.readHeaders(ctx, max(confirmed+1, found.lastMirroredSequence-maxBatchMessages), found.lastMirroredSequence)
	if err != nil {
		return err
	}
	var last *domain.StreamPosition // last mirrored position; nil falls back to the checkpoint
	for _, m := range messages {
		position, _ := parsePosition(m.Header.Get(positionHeader))
		if position == nil {
			found.lastPosition = last
			break
		}
		last = position
	}
	return nil
}

// readHeaders returns the messages that the stream has from the sequence first up to end, without their payloads.
func (n *natsTarget) readHeaders(ctx context.Context, first, end int64) ([]*jetstream.RawStreamMsg, error) {
	messages := make([]*jetstream.RawStreamMsg, max(end-first, 0))
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(natsReadConcurrency)
	for i := range messages {
		readers.Go(func() error {
			m, err := n.stream.GetMsg(ctx, uint64(first+int64(i)))
			if err == nil {
				messages[i] = m
				m.Data = nil
			} else if !errors.Is(err, jetstream.ErrMsgNotFound) {
				return err
			}
			return nil
		})
	}
	err := readers.Wait()
	return slices.DeleteFunc(messages, func(m *jetstream.RawStreamMsg) bool { return m == nil }), err
}

// skipDeleteMarkers advances the expected sequence past the delete markers that NATS has written since the mirrored message
// with this sequence. It returns false if the stream has changed in another way, and the mirror must find its resume
// position again.
func (n *natsTarget) skipDeleteMarkers(ctx context.Context, copied int64) bool {
	before := n.lastSequence
	found, err := n.inspectTail(ctx)
	if err != nil || n.lastSequence <= before || found.endOffsets[0] < copied || found.lastMirroredSequence > copied {
		n.lastSequence = before
		return false
	}
	return true
}
