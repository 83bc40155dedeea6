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
				leave, err := turns.take(t.Context(), entityName{"accounts", "ann"})
				assert.NoError(t, err)
				defer leave()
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
		leaveOuter, err := turns.take(t.Context(), name)
		require.NoError(t, err)
		impatient, cancel := context.WithTimeout(t.Context(), turnPatience/2)
		defer cancel()
		_, err = turns.take(impatient, name)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		leaveInner, err := turns.take(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, turnPatience, time.Since(began))
		leaveInner()
		leaveOuter()
		require.Empty(t, turns.lines)
	})
}
