package client

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestTurnsComeInOrderWhileTheLineMoves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const turn = turnPatience * 3 / 4
		turns, began := keyTurns{lines: map[entityName]*keyLine{}}, time.Now()
		var updates sync.WaitGroup
		for n := range 5 {
			updates.Go(func() {
				mine := turns.of(entityName{"accounts", "ann"})
				defer mine.leave()
				assert.NoError(t, mine.wait(t.Context()))
				assert.Equal(t, time.Duration(n)*turn, time.Since(began))
				<-time.After(turn)
			})
			synctest.Wait()
		}
		updates.Wait()
		require.Empty(t, turns.lines)
	})
}

func TestUpdatesThatGiveUpDoNotProlongTheWaitForATurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		turns, name, began := keyTurns{lines: map[entityName]*keyLine{}}, entityName{"accounts", "ann"}, time.Now()
		outer, hasty, inner := turns.of(name), turns.of(name), turns.of(name)
		require.NoError(t, outer.wait(t.Context()))
		impatient, cancel := context.WithTimeout(t.Context(), turnPatience/2)
		defer cancel()
		require.ErrorIs(t, hasty.wait(impatient), context.DeadlineExceeded)
		hasty.leave()
		require.NoError(t, inner.wait(t.Context()))
		require.Equal(t, turnPatience, time.Since(began))
		inner.leave()
		outer.leave()
		require.Empty(t, turns.lines)
	})
}

func TestALongTurnPassesToTheNextUpdateAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const turn = turnPatience / 4
		turns, name, began := keyTurns{lines: map[entityName]*keyLine{}}, entityName{"accounts", "ann"}, time.Now()
		slow := turns.of(name)
		require.NoError(t, slow.wait(t.Context()))
		var updates sync.WaitGroup
		for n := range 3 {
			updates.Go(func() {
				mine := turns.of(name)
				defer mine.leave()
				assert.NoError(t, mine.wait(t.Context()))
				assert.Equal(t, turnPatience+time.Duration(n)*turn, time.Since(began))
				<-time.After(turn)
			})
			synctest.Wait()
		}
		<-time.After(turnPatience + turn/2)
		require.NoError(t, slow.wait(t.Context()))
		require.Equal(t, turnPatience+3*turn, time.Since(began), "it starts over at the end of the line")
		slow.leave()
		updates.Wait()
		require.Empty(t, turns.lines)
	})
}
