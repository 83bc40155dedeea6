package replication_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
)

// After an erasure, the memory of the hub does not have the payload any more. A reader gets the
// message without it, and all others as they were.
func TestHubForgetsErased(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(5)
	earliest := eventstore.SubscribeRequest{Start: eventstore.Start{Kind: eventstore.StartEarliest}}
	read(t, s.subscribe(hub, earliest)).until(5) // this subscription keeps the stream's ring buffer in memory
	s.append(3)
	read(t, s.subscribe(hub, earliest)).until(8)
	_, err := s.pool.Exec(ctx, `select leat_core.erase_contents(array(select position from leat.events where stream_offset in (1, 6)), 'test', 'asked')`)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		sub := s.subscribe(hub, earliest)
		defer sub.Close()
		var left []eventstore.Offset
		for at := eventstore.Offset(0); at < 8; {
			batch, err := next(ctx, sub)
			require.NoError(t, err)
			for _, m := range batch.Messages {
				require.Equal(t, at, m.Offset)
				if at++; len(m.Payload) == 0 {
					require.Contains(t, string(m.Headers), "leat-erased")
					left = append(left, m.Offset)
				}
			}
		}
		return len(left) == 2 && left[0] == 1 && left[1] == 6
	}, timeout, 50*time.Millisecond)
}
