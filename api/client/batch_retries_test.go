package client

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// settleBatch settles a batch of a FIFO queue that has a message for each key. Their receipts are their indexes.
func settleBatch(config ConsumeConfig, keys []string, result error) *settlementWriter {
	k := newConsumer("q", config.withDefaults(), nil)
	k.fifo = true
	batch := make([]*heldMessage, len(keys))
	for i, key := range keys {
		batch[i] = &heldMessage{delivery: api.Delivery{Receipt: strconv.Itoa(i), RoutingKey: key}}
	}
	k.queueBatchSettlements(batch, result, false)
	return newSettlementWriter(k, nil, 0, time.Hour)
}

// sendableNacks takes all frames that may be sent now, and returns the receipts of each nack among them.
func sendableNacks(w *settlementWriter) (receipts [][]string) {
	for frame := w.nextFrame(); frame != nil; frame = w.nextFrame() {
		if nack, ok := frame.(api.NackFrame); ok {
			receipts = append(receipts, nack.Receipts)
		}
	}
	return receipts
}

func TestNacksOfABatch(t *testing.T) {
	t.Parallel()
	full := ConsumeConfig{FullRetryBatches: true}
	down := &NackError{Err: errors.New("down")}

	t.Run("are separate by default", func(t *testing.T) {
		t.Parallel()
		w := settleBatch(ConsumeConfig{}, []string{"a", "b"}, down)
		require.Equal(t, [][]string{{"0"}, {"1"}}, sendableNacks(w))
	})
	t.Run("share a frame only if they are equal", func(t *testing.T) {
		t.Parallel()
		results := BatchError{
			down, RetryAfter(0, down), down, RetryAfter(0, down),
			RetryAfter(time.Second, down), DeadLetter(down), WithClass("http", down), &NackError{Err: errors.New("busy")},
		}
		w := settleBatch(full, make([]string, len(results)), results)
		require.Equal(t, [][]string{{"0", "2"}, {"1", "3"}, {"4"}, {"5"}, {"6"}, {"7"}}, sendableNacks(w))
	})
	t.Run("do not overfill a frame", func(t *testing.T) {
		t.Parallel()
		frames := sendableNacks(settleBatch(full, make([]string, maxReceiptsPerFrame+2), down))
		require.Len(t, frames, 2)
		require.Len(t, frames[0], maxReceiptsPerFrame)
		require.Len(t, frames[1], 2)
	})
	t.Run("wait for the acks of all their keys", func(t *testing.T) {
		t.Parallel()
		w := settleBatch(full, []string{"a", "b", "b", "c"}, BatchError{down, nil, down, down})
		require.Empty(t, sendableNacks(w))
		w.onSettled(api.SettledFrame{ID: 1})
		require.Equal(t, [][]string{{"0", "2", "3"}}, sendableNacks(w))
	})
}

func TestTheOldestSuspectIsForgotten(t *testing.T) {
	t.Parallel()
	retry := func(id domain.MessageID) *heldMessage {
		return &heldMessage{delivery: api.Delivery{MessageID: id, Attempt: poisonFromAttempt, MoreAttempts: true}}
	}
	r := newRetryBatches("q", ConsumeConfig{}.withDefaults())
	for id := range domain.MessageID(maxSuspects + 1) {
		r.failed([]*heldMessage{retry(id)})
	}
	r.succeeded(nil)
	require.False(t, r.suspects.isKnownPoison(retry(0)))
	require.True(t, r.suspects.isKnownPoison(retry(1)))
}
