package core_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands/internal/core"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func TestAlarmRingsOnlyForShortTimers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const short, plain domain.ChannelID = 1, 2
		a := core.NewAlarm()
		rings := func() bool {
			select {
			case <-a.Rings():
				return true
			case <-time.After(2 * core.SweepAtMost):
				return false
			}
		}
		require.False(t, rings(), "idle")
		a.Set()
		a.Set()
		require.True(t, rings())
		require.False(t, rings(), "calls share a sweep")

		a.Arrived(short, plain)
		require.True(t, rings())
		unknown, learn := a.Unknown()
		require.ElementsMatch(t, []domain.ChannelID{short, plain}, unknown)
		learn([]domain.ChannelID{short})
		a.Arrived(plain)
		require.False(t, rings())
		a.Arrived(short)
		require.True(t, rings())

		a.Arrived(eventstore.AnyChannel, plain)
		require.True(t, rings())
		_, learn = a.Unknown()
		a.Arrived(eventstore.AnyChannel)
		require.True(t, rings())
		learn(nil)
		a.Arrived(plain)
		require.True(t, rings(), "the policy may have changed after the sweep read it")
	})
}
