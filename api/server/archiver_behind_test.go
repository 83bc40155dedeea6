package server

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
)

// growing is an archive source that always has another page, because grow runs before each one is read.
type growing struct {
	logSource
	grow func()
}

func (s growing) Verify(ctx context.Context, after eventstore.ChainPoint) (eventstore.ChainPage, error) {
	s.grow()
	page, err := s.logSource.Verify(ctx, after)
	page.More = true
	return page, err
}

func TestRetentionAndErasuresFollowARunThatIsBehind_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	var dropped eventstore.Position
	pages, erased := 0, false
	require.NoError(t, s.archiveFrom(growing{s.source(), func() {
		pages++
		require.Less(t, pages, 12, "the run does not end for an erasure")
		s.exec(`select leat_core.append('access.denied', null, 'test')`)
		switch files := s.state().Files; {
		case files == 2:
			s.endPartition()
		case files == 4 && !erased:
			dropped, erased = s.drop(), true
			s.eraseKey("Ada")
		}
		require.NoError(t, s.store.SealAll(t.Context(), 0))
	}}))
	require.Positive(t, dropped, "retention has not followed the run")
	require.NoError(t, s.archive())
	require.Zero(t, s.state().Erasures)
	require.NotContains(t, s.archived(), "Ada")
}
