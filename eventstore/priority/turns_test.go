package priority_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/priority"
)

// takeAll takes turns until one has to wait, and gives that one up.
func takeAll(t *testing.T, turns *priority.Turns, class priority.Class) (releases []func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	for {
		release := turns.Take(priority.With(ctx, class))
		if release == nil {
			return releases
		}
		releases = append(releases, release)
	}
}

func TestLowerClassesLeaveConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for size, want := range map[int]struct{ scans, verifications int }{2: {1, 1}, 3: {2, 1}, 8: {2, 1}, 16: {4, 2}, 64: {16, 8}} {
			turns := priority.NewTurns(size)
			scans := takeAll(t, turns, priority.Scan)
			require.Len(t, scans, want.scans)
			require.Empty(t, takeAll(t, turns, priority.Verification))
			for _, release := range scans {
				release()
			}
			require.Len(t, takeAll(t, turns, priority.Verification), want.verifications)
			require.Len(t, takeAll(t, turns, priority.Scan), want.scans-want.verifications)
			require.Len(t, takeAll(t, turns, priority.PublishCheck), size-1)
		}
	})
}

func TestListsHaveTurnsOfTheirOwn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for size, lists := range map[int]int{6: 1, 8: 2, 16: 2, 64: 8} {
			turns := priority.NewTurns(size)
			scans := takeAll(t, turns, priority.Scan)
			require.Len(t, takeAll(t, turns, priority.Listing), lists)
			require.LessOrEqual(t, len(scans)+lists, size/2)
		}
	})
}

func TestListsShareTheTurnsOfScansInASmallPool(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for size, shared := range map[int]int{2: 1, 3: 2, 5: 2} {
			turns := priority.NewTurns(size)
			require.Len(t, takeAll(t, turns, priority.Listing), shared)
			require.Empty(t, takeAll(t, turns, priority.Scan))
		}
	})
}

func TestWorkNeverWaitsForItsOwnTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		turns := priority.NewTurns(2)
		ctx := priority.With(t.Context(), priority.Scan)
		outer := turns.Take(ctx)
		turns.Take(priority.With(ctx, priority.Scan))()
		require.Empty(t, takeAll(t, turns, priority.Scan))
		outer()
		require.Len(t, takeAll(t, turns, priority.Scan), 1)

		exempt := priority.With(t.Context(), priority.Ordinary)
		require.Nil(t, turns.Take(priority.With(exempt, priority.Scan)))
	})
}
