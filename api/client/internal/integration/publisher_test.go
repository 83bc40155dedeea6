package integration_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// timeout is the longest wait for an expected event, on a machine with other load.
const timeout = time.Minute

func message(n int) api.Message { return api.Message{Payload: fmt.Appendf(nil, "%d", n)} }

// An invalid message fails only for its own caller.
func TestPublisherBadMessages(t *testing.T) {
	t.Parallel()
	c := setup(t)
	_, err := c.DeclareChannel(t.Context(), "q", api.ChannelSpec{})
	require.NoError(t, err)
	p := client.NewPublisher(c, "q", client.PublisherConfig{Flights: 1})
	bad := map[int]api.Message{
		3:  {Payload: []byte(`1`), Priority: 77},
		4:  {Payload: []byte(`{`)},
		5:  {Payload: []byte(`1`), Headers: []byte(`[]`)},
		6:  {Payload: []byte(`1`), RoutingKey: "\xff"},
		50: {Payload: []byte(`"` + strings.Repeat("x", 1<<20) + `"`)},
		99: {},
	}
	var group sync.WaitGroup
	for n := range 200 {
		group.Go(func() {
			m, isBad := bad[n]
			if !isBad {
				m = message(n)
			}
			_, err := p.Publish(t.Context(), m)
			if _, refused := errors.AsType[*api.Problem](err); refused != isBad {
				t.Errorf("message %d: %v", n, err)
			}
		})
	}
	group.Wait()
	require.NoError(t, p.Close(t.Context()))
	channel, err := c.Channel(t.Context(), "q")
	require.NoError(t, err)
	require.EqualValues(t, 200-len(bad), channel.Counts.Ready)
}

// A full queue slows publishers down, and refuses none of their messages permanently.
func TestPublishersWaitForRoom(t *testing.T) {
	t.Parallel()
	c := setup(t)
	_, err := c.DeclareChannel(t.Context(), "q", api.ChannelSpec{Policy: api.PolicyPatch{Limit: api.LimitPatch{Messages: new(int64(10))}}})
	require.NoError(t, err)
	p := client.NewPublisher(c, "q", client.PublisherConfig{})
	var publishes sync.WaitGroup
	for n := range 25 {
		publishes.Go(func() {
			if _, err := p.Publish(t.Context(), message(n)); err != nil {
				t.Errorf("publish message %d: %v", n, err)
			}
		})
	}
	full := func() bool {
		channel, err := c.Channel(t.Context(), "q")
		return err == nil && *channel.Counts.Full == 1
	}
	require.Eventually(t, full, timeout, 10*time.Millisecond, "what fits is stored at once")
	_, err = c.Publish(t.Context(), "q", message(25))
	var refused *api.Problem
	require.ErrorAs(t, err, &refused)
	require.Equal(t, domain.QueueFull, refused.Code)

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	publishes.Go(func() {
		if _, err := c.Publish(ctx, "q", message(25)); err != nil {
			t.Errorf("publish with a deadline: %v", err)
		}
	})
	got := map[string]bool{}
	for len(got) < 26 {
		deliveries, err := c.Poll(ctx, "q", api.PollRequest{Max: 10, Wait: api.Duration(5 * time.Second)})
		require.NoError(t, err)
		for _, d := range deliveries {
			got[string(d.Payload)] = true
			_, err := c.Ack(ctx, "q", d.Receipt)
			require.NoError(t, err)
		}
	}
	publishes.Wait()
	require.NoError(t, p.Close(ctx))
}
