package server

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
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

// It is not parallel, because it points the settings of the process at its own bucket.
func TestASearchByActorDownloadsEachFileOnce_Long(t *testing.T) {
	var (
		mu        sync.Mutex
		downloads = map[string]int{}
	)
	serveBucketsThrough(t, func(bucket http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, ".zst") {
				mu.Lock()
				downloads[r.URL.Path]++
				mu.Unlock()
			}
			bucket.ServeHTTP(w, r)
		})
	})
	s := &tiers{T: t}
	s.start(dbtest.NewYoung(t), "s3://bucket/")
	s.exec(`select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test')`)
	const files = 3
	for range files {
		s.exec(`select leat.publish_batch('q', array['1'], actor => 'importer')`)
		require.NoError(t, s.archive())
	}
	for _, actor := range []string{"*/importer", "*/imp*"} { // the filters can test only the first
		mu.Lock()
		clear(downloads)
		mu.Unlock()
		found := 0
		require.NoError(t, archive.Search(t.Context(), s.dir, archive.Filter{Actor: actor}, func(e *wire.Event, _ []byte) (bool, error) {
			if strings.HasSuffix(e.Actor, "/importer") {
				found++
			}
			return true, nil
		}))
		require.Equal(t, files, found, actor)
		require.Equal(t, slices.Repeat([]int{1}, files), slices.Collect(maps.Values(downloads)), actor)
	}
}

func TestAnErasureOverHTTPHandsItsSearchToTheArchiver_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	ada := s.id(`select leat.publish('q', '"Ada wrote"', 'Ada')`)
	s.add("Bob")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	handler := httpapi.New(httpapi.Config{Commands: s.commands, Queries: s.queries, Logger: s.logger})
	erase := func(body string) (searchedTo domain.Position, selected []domain.MessageID) {
		request, response := httptest.NewRequest(http.MethodPost, "http://localhost/v1/erase", strings.NewReader(body)), httptest.NewRecorder()
		request.Header.Set("Content-Type", "application/json")
		handler.ServeHTTP(response, request)
		require.Equal(t, http.StatusOK, response.Code, response.Body)
		row := s.pool.QueryRow(t.Context(), `select searched_to, array(select distinct unnest(selected)) from leat.archive_erasures order by id desc limit 1`)
		require.NoError(t, row.Scan(&searchedTo, &selected))
		return searchedTo, selected
	}
	searchedTo, selected := erase(`{"routingKey": "Ada"}`)
	require.Equal(t, s.state().To, searchedTo)
	require.Equal(t, []domain.MessageID{ada}, selected)

	// A client's matches may be those of another archive, so they spare the archiver nothing.
	searchedTo, _ = erase(fmt.Sprintf(`{"routingKey": "Bob", "archived": [{"messageId": %d}]}`, ada))
	require.Zero(t, searchedTo)
	require.NoError(t, s.archive())
	require.NotRegexp(t, "Ada|Bob", s.archived())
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
