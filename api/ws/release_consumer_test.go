package ws_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// An operator can release hung consumers through a different broker than the one they are connected to.
func TestHungConsumers(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	f, operator := newFarm(t, pool, ws.Config{}), newFarm(t, pool, ws.Config{})
	hang := func(queue, query string) (*puller, []api.Delivery) {
		f.declare(queue, spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
		f.publish(queue, "1", "2")
		p := f.consume("/" + queue + "?consumer=worker" + query)
		return p, p.take(2)
	}
	relieve := func(req commands.RelieveRequest) commands.RelieveResult {
		req.Actor, req.Consumer = "ann", "worker"
		result, err := operator.broker.Relieve(t.Context(), req)
		require.NoError(t, err)
		return result
	}
	poll := func(queue string) (n int) {
		for n < 2 {
			got, err := f.broker.Poll(t.Context(), commands.PollRequest{Queue: queue, Max: 2, Wait: timeout})
			require.NoError(t, err)
			require.NotEmpty(t, got)
			require.Equal(t, 1, got[0].Attempt)
			n += len(got)
		}
		return n
	}

	t.Run("a pause leaves messages to others", func(t *testing.T) {
		p, held := hang("paused", "")
		p.send(`{"type":"flow","paused":true}`)
		p.settle("release", "", held...)
		require.Equal(t, 2, poll("paused"))
		p.send(`{"type":"flow","paused":false}`)
		f.publish("paused", "3")
		require.Equal(t, []string{"3"}, payloads(p.take(1)))
	})

	t.Run("a pause of the queue through either broker is announced after each delivery", func(t *testing.T) {
		p, held := hang("announced", "")
		for reason, broker := range map[string]*commands.Broker{"here": f.broker, "there": operator.broker} {
			_, err := broker.AlterChannel(t.Context(), "ann", "announced", commands.PolicyPatch{Paused: &reason})
			require.NoError(t, err)
			require.Equal(t, reason, p.expect(api.FrameHeartbeat).Paused)
			require.Equal(t, 2, p.settle("release", "", held...).Settled)
			_, err = broker.AlterChannel(t.Context(), "ann", "announced", commands.PolicyPatch{Paused: new("")})
			require.NoError(t, err)
			held = p.take(2)
			require.Equal(t, []int{1, 1}, []int{held[0].Attempt, held[1].Attempt})
		}
	})

	t.Run("messages that were taken do not return to a client that sends no working frames", func(t *testing.T) {
		p, held := hang("taken", "")
		_, err := operator.broker.Release(t.Context(), commands.SettleRequest{Queue: "taken", Receipts: []string{held[0].Receipt, held[1].Receipt}})
		require.NoError(t, err)
		require.Equal(t, 2, poll("taken"))
		require.Len(t, p.settle("ack", "", held...).Failed, 2)
		f.publish("taken", "3")
		require.Equal(t, []string{"3"}, payloads(p.take(1)), "the ack has shown that it works")
	})

	t.Run("a release revokes all messages", func(t *testing.T) {
		p, held := hang("released", "")
		p.send(`{"type":"flow","paused":false}`)
		p.work(held[:1], nil)
		require.Equal(t, commands.RelieveResult{Connections: 1, Released: 2}, relieve(commands.RelieveRequest{Queue: "released"}))
		require.ElementsMatch(t, []string{held[0].Receipt, held[1].Receipt}, p.expect(api.FrameRevoked).Receipts)
		require.Equal(t, 2, poll("released"))
	})

	t.Run("a cancellation through either broker revokes one message", func(t *testing.T) {
		p, held := hang("cancelled", "")
		p.send(`{"type":"flow","paused":false}`)
		p.work(held, nil)
		require.NoError(t, operator.broker.CancelInFlight(t.Context(), "ann", "cancelled", held[0].MessageID))
		require.Equal(t, []string{held[0].Receipt}, p.expect(api.FrameRevoked).Receipts)
		require.NoError(t, f.broker.CancelInFlight(t.Context(), "ann", "cancelled", held[1].MessageID))
		require.Equal(t, []string{held[1].Receipt}, p.expect(api.FrameRevoked).Receipts)
		f.publish("cancelled", "3")
		require.Equal(t, []string{"3"}, payloads(p.take(1)))
	})

	t.Run("one connection of a name is found and disconnected", func(t *testing.T) {
		p, held := hang("shared", "&address=a")
		p.work(held[:1], nil)
		twin := f.consume("/shared?consumer=worker&address=b")
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			list, err := queries.New(pool).Consumers(t.Context(), "shared", 10)
			require.NoError(c, err)
			require.Len(c, list[0].Connections, 2)
			hung, idle := list[0].Connections[0], list[0].Connections[1]
			require.Equal(c, []any{"a", 2, 0, held[0].MessageID}, []any{hung.Client, hung.InFlight, idle.InFlight, list[0].OldestMessageID})
			require.True(c, list[0].HeldSince.Equal(*hung.HeldSince))
			require.Nil(c, idle.HeldSince)
		}, timeout, 200*time.Millisecond)
		result := relieve(commands.RelieveRequest{Queue: "shared", Address: "a", Disconnect: true})
		require.Equal(t, commands.RelieveResult{Connections: 1, Released: 2}, result)
		p.closed(api.CloseDisconnected, domain.ConsumerDisconnected)
		require.False(t, api.CloseDisconnected.Reconnect())
		require.Equal(t, 1, twin.take(2)[0].Attempt)
	})

	t.Run("a timeout that shortens the lease makes clients reconnect", func(t *testing.T) {
		f.declare("altered", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
		quick := newFarm(t, pool, ws.Config{Heartbeat: 50 * time.Millisecond})
		p := quick.consume("/altered")
		_, err := operator.broker.AlterChannel(t.Context(), "ann", "altered", commands.PolicyPatch{ProcessingTimeout: new(time.Minute)})
		require.NoError(t, err)
		require.True(t, p.expect(api.FrameError).Close.Reconnect())
		again := &puller{client: (&site{t: t, url: quick.url}).dial("/altered")}
		require.Equal(t, "1m0s", again.expect(api.FrameConsuming).Lease)
	})
}
