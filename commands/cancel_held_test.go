package commands_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// blockKey leaves the key k with a skipped, a failed and three held messages, and returns the IDs of the held ones.
func (b broker) blockKey() []domain.MessageID {
	b.t.Helper()
	b.publishTexts("f", "k", "old")
	b.reject(b.take("f", "k"))
	b.shut("k", false)
	ids := b.publish("f", keyed("k", "create", "1", "2")...)
	b.reject(b.take("f", "k"))
	return append(ids[1:], b.publish("f", keyed("k", "3")...)...)
}

// G5: whatever removes waiting messages removes the held ones too, and leaves the other dead letters.
func TestG5RemovalsTakeHeldMessages(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		remove    func(b broker, held []domain.MessageID)
		delivered []string
	}{
		"cancel": {func(b broker, _ []domain.MessageID) { require.Equal(b.t, 3, b.cancelKey("f", "k")) }, []string{"create"}},
		"SQL": {func(b broker, _ []domain.MessageID) {
			require.Equal(b.t, []string{"3"}, texts(b.t.(*testing.T), b.pool, `select leat.cancel('f', 'k')::text`))
		}, []string{"create"}},
		"replace": {func(b broker, _ []domain.MessageID) {
			result, err := b.Transact(ctx, replacement("f", commands.Message{RoutingKey: "k", Payload: []byte("new")}))
			require.NoError(b.t, err)
			require.Equal(b.t, []commands.Removal{{Removed: 3, Event: b.lastPurge()}}, result.Cancel)
		}, []string{"create", "new"}},
		"purge": {func(b broker, _ []domain.MessageID) {
			result, err := b.Purge(ctx, commands.PurgeRequest{Queue: "f", Actor: "ann"})
			require.NoError(b.t, err)
			require.Equal(b.t, commands.Removal{Removed: 3, Event: b.lastPurge()}, result)
		}, []string{"create"}},
		"by ID": {func(b broker, held []domain.MessageID) {
			require.NoError(b.t, b.CancelMessage(ctx, "ann", "f", held[1]))
			require.NoError(b.t, b.CancelInFlight(ctx, "ann", "f", held[2]))
			for _, id := range []domain.MessageID{held[0] - 1, held[1]} { // the failed one, and one that is gone
				require.ErrorIs(b.t, b.CancelMessage(ctx, "ann", "f", id), &domain.Error{Code: domain.MessageNotWaiting})
			}
		}, []string{"create", "1"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := orders(t, `{}`)
			c.remove(b, b.blockKey())
			require.Equal(t, []string{"0"}, texts(t, b.pool, `select total::text from leat_core.held_change((leat_core.live_channel('f')).id, 0, 0)`),
				"by the log, nothing waits")
			b.verify()
			b.execute(`select leat_core.lose_views()`)
			b.execute(`select leat_core.rebuild_views()`)
			require.Equal(t, c.delivered, b.work())
			require.Equal(t, []string{"old skipped"}, b.deadKinds())
			require.Empty(t, b.circuit())
			b.verify()
		})
	}
}

// Messages that were held, and then abandoned, are skipped ones, also behind the key's next circuit.
func TestRemovalsLeaveAbandonedMessages(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	held := b.blockKey()
	b.shut("k", false)
	b.execute(`select leat.open_circuit('f', 'k')`)
	require.Zero(t, b.cancelKey("f", "k"))
	require.ErrorIs(t, b.CancelMessage(ctx, "ann", "f", held[0]), &domain.Error{Code: domain.MessageNotWaiting})
	result, err := b.Purge(ctx, commands.PurgeRequest{Queue: "f", Actor: "ann"})
	require.NoError(t, err)
	require.Zero(t, result)
	require.Equal(t, "dead:5", b.states("f"))
	b.verify()
}

// G5: a circuit whose probe is cancelled with its other held messages closes, without waiting for a consumer.
func TestG5CancellingAHeldProbe(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	held := b.blockKey()
	_, err := b.PurgeDeadLetters(ctx, commands.DeadLetters{Queue: "f", IDs: []domain.MessageID{held[0] - 1}})
	require.NoError(t, err)
	b.coolDown()
	require.Equal(t, []string{"k half_open"}, b.circuit())
	require.Equal(t, 3, b.cancelKey("f", "k"))
	b.verify()
	b.waitCircuit()
	b.verify()
}

func TestRemovalsCountWhatIsInFlight(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{})
		b.publish(mode, append(keyed("k", "1", "2"), keyed("other", "3")...)...)
		b.publishTexts(mode, "k", "4")
		require.Len(t, b.poll(commands.PollRequest{Queue: mode, Max: 10}), 4)
		b.publishTexts(mode, "k", "5")
		b.publishTexts(mode, "idle", "6", "7")
		for key, want := range map[string]commands.Removal{"k": {Removed: 1, InFlight: 3}, "other": {InFlight: 1}, "unknown": {}} {
			result, err := b.Cancel(ctx, commands.CancelRequest{Queue: mode, RoutingKey: key})
			require.NoError(t, err)
			if want.Removed > 0 {
				want.Event = b.lastPurge()
			}
			require.Equal(t, want, result, "%s: %s", mode, key)
		}
		result, err := b.Purge(ctx, commands.PurgeRequest{Queue: mode, Actor: "ann"})
		require.NoError(t, err)
		require.Equal(t, commands.Removal{Removed: 2, InFlight: 4, Event: b.lastPurge()}, result, mode)
	}
}

// lastPurge returns the position of the last message.purged event.
func (b broker) lastPurge() (event domain.Position) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(b.t.Context(), `select max(position) from leat.events where kind = 'message.purged'`).Scan(&event))
	return event
}
