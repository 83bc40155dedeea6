package server

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// gate holds up one download of an event file, as a long search would.
type gate struct {
	armed            atomic.Bool
	reached, release chan struct{}
}

func (g *gate) before(bucket http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, ".zst") && g.armed.CompareAndSwap(true, false) {
			g.reached <- struct{}{}
			select {
			case <-g.release:
			case <-r.Context().Done():
				return
			}
		}
		bucket.ServeHTTP(w, r)
	})
}

// It is not parallel, because it points the settings of the process at its own bucket.
func TestArchivingGoesOnWhileAnErasureSearches_Long(t *testing.T) {
	g := &gate{reached: make(chan struct{}, 1), release: make(chan struct{})}
	serveBucketsThrough(t, g.before)
	s := &tiers{T: t}
	s.start(dbtest.NewYoung(t), "s3://bucket/")
	s.exec(`select leat_core.declare_channel(name, 'queue', 'fifo', '{}', 'test') from unnest('{q,waiting}'::text[]) name`)
	ada := s.id(`select leat.publish('q', '"Ada wrote"', 'Ada', headers => '{"customer": 1}')`)
	bob := s.id(`select leat.publish('q', '"Bob wrote"', 'Bob', headers => '{"customer": 2}')`)
	s.exec(`select leat.nack('q', array[receipt], 'discard', reason => 'no mail for ' || routing_key) from leat.poll('q', 10)`)
	s.endPartition()
	s.id(`select leat.publish('waiting', '"invoice of Ada"', caused_by => array[$1::bigint])`, ada)
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	s.mustErase(commands.EraseRequest{Headers: []byte(`{"customer": 1}`), WithEffects: true, FindEffects: s.queries.Effects})

	search := func(ctx context.Context) <-chan error {
		ended := make(chan error, 1)
		g.armed.Store(true)
		go func() { ended <- s.archiver.follower.Run(ctx) }()
		select {
		case <-g.reached:
		case err := <-ended:
			require.Fail(t, "the run has read no file", err)
		}
		return ended
	}
	awaitArchived := func() domain.Position {
		end := domain.Position(s.id(`select leat_core.append('access.denied', null, 'test')`))
		require.Eventually(t, func() bool { return s.state().To >= end }, time.Minute, 20*time.Millisecond)
		return end
	}
	killable, kill := context.WithCancel(t.Context())
	defer kill()
	ended := search(killable)
	before := s.state().To
	s.endPartition()
	awaitArchived()
	s.requireOnlyWithheld(ada, "Ada", bob, "Bob")

	// Retention does not pass the new files, even if the archiver is killed.
	kill()
	require.Error(t, <-ended)
	s.drop()
	require.LessOrEqual(t, domain.Position(s.id(`select first_position - 1 from leat.log_begin`)), before)
	s.start(s.pool, s.dir)
	s.requireOnlyWithheld(ada, "Ada", bob, "Bob")

	// The erasure has yet to find the invoice, whose failure now goes into a new file.
	ended = search(t.Context())
	s.exec(`select leat.nack('waiting', array[receipt], 'discard', reason => 'Ada has not paid') from leat.poll('waiting', 10)`)
	end := awaitArchived()
	close(g.release)
	require.NoError(t, <-ended)
	require.Zero(t, s.state().Erasures)
	require.NotContains(t, s.archived(), "Ada")
	require.Contains(t, s.archived(), "no mail for Bob")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Greater(t, s.drop(), end)
}

// requireOnlyWithheld checks that questions about one archived message are answered, and those about another are not.
func (s *tiers) requireOnlyWithheld(erased domain.MessageID, erasedKey string, other domain.MessageID, otherKey string) {
	events, _, err := s.queries.Events(s.Context(), queries.EventsFilter{RoutingKey: &otherKey, WithArchive: true})
	require.NoError(s, err)
	require.NotEmpty(s, events)
	_, err = s.queries.Message(s.Context(), other)
	require.NoError(s, err)

	_, err = s.queries.Message(s.Context(), erased)
	require.ErrorIs(s, err, &domain.Error{Code: domain.Busy})
	found, err := s.queries.Find(s.Context(), queries.FindFilter{RoutingKey: &erasedKey}, nil)
	require.NoError(s, err)
	require.Empty(s, found.Messages)
	patience, cancel := context.WithTimeout(s.Context(), 300*time.Millisecond)
	defer cancel()
	events, _, err = s.queries.Events(patience, queries.EventsFilter{RoutingKey: &erasedKey, WithArchive: true})
	require.Error(s, err)
	require.Empty(s, events)
}

func TestArchiverGoesOnFromTheCommandsSearch_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	reached := s.state().To
	s.exec(`select leat.publish('q', '"Ada again"', 'Ada')`)
	s.mustErase(commands.EraseRequest{RoutingKey: new("Ada"), FindArchived: func(ctx context.Context, end domain.Position) (found commands.ArchiveSearch, err error) {
		plan, _, err := s.queries.PlanErasure(ctx, archive.Selection{RoutingKey: new("Ada"), To: end})
		found.Selected, found.To = plan.Searched() // and no messages, as after a timeout
		return found, err
	}})
	require.Equal(t, reached, domain.Position(s.id(`select searched_to from leat.archive_erasures`)))
	require.NoError(t, s.archive())
	require.NotContains(t, s.archived(), "Ada")
}
