package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// growing is an archive source that always has another page, because grow runs before each one is read.
type growing struct {
	logSource
	grow func()
}

func (s growing) Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	s.grow()
	page, err := s.logSource.Verify(ctx, after)
	page.More = true
	return page, err
}

func TestRetentionAndErasuresFollowARunThatIsBehind_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	var dropped domain.Position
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

// longLog is an archive source whose log has a number of pages to go. each runs before a page is sealed and read.
type longLog struct {
	logSource
	pages *int
	each  func() error
}

// endOfLongLog lies beyond all pages.
const endOfLongLog = 1 << 40

func (s *tiers) backlog(pages int, each func(left int) error) longLog {
	return longLog{s.source(), &pages, func() error {
		s.exec(`select leat_core.append('access.denied', null, 'test')`)
		return errors.Join(s.store.SealAll(s.Context(), 0), each(pages))
	}}
}

func (s longLog) Seal(ctx context.Context) (domain.Position, error) {
	sealed, err := s.logSource.Seal(ctx)
	if *s.pages > 0 {
		return endOfLongLog, err
	}
	return sealed, err
}

func (s longLog) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	if from > endOfLongLog {
		return nil
	}
	return s.logSource.Copy(ctx, w, from, to, kept)
}

func (s longLog) Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	if *s.pages > 0 {
		*s.pages--
		if err := s.each(); err != nil {
			return domain.ChainPage{}, err
		}
	}
	page, err := s.logSource.Verify(ctx, after)
	page.More = *s.pages > 0
	return page, err
}

func TestRetentionPassesAnErasureEarlyInABacklog_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.endPartition()
	s.add("Bob")
	require.Positive(t, s.drop())
	s.eraseKey("Ada")
	s.eraseKey("Bob")
	erasure := domain.Position(s.id(`select min(position) from leat.events where kind = 'message.erased'`))
	s.endPartition()
	var dropped domain.Position
	require.NoError(t, s.archiveFrom(s.backlog(20, func(left int) error {
		switch left {
		case 15:
			require.Equal(t, erasure-1, s.state().To)
		case 0:
			dropped = s.drop()
		}
		return nil
	})))
	require.Greater(t, dropped, erasure)
	require.Zero(t, s.state().Erasures)
	require.NotRegexp(t, "Ada|Bob", s.archived())
}

func TestANewFileEndsTheFailureOfTheLastRun(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	require.Error(t, s.archiveFrom(s.backlog(1, func(int) error { return io.ErrUnexpectedEOF })))
	before := s.state()
	require.NotEmpty(t, before.Failure)
	require.NoError(t, s.archiveFrom(s.backlog(3, func(left int) error {
		if left == 0 {
			require.Empty(t, s.state().Failure)
			require.Greater(t, s.state().To, before.To)
		}
		return nil
	})))
}

// erasing is an archive source that runs a callback after it has copied the events of a file.
type erasing struct {
	logSource
	erase func()
}

func (s erasing) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	defer s.erase()
	return s.logSource.Copy(ctx, w, from, to, kept)
}

func TestAnErasureDuringACopyFailsNoRun(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat.publish('q', '"Ada wrote"', 'Ada')`)
	require.NoError(t, s.archiveFrom(erasing{s.source(), sync.OnceFunc(func() { s.eraseKey("Ada") })}))
	require.NotContains(t, s.archived(), "Ada")
}

// The lines of a broker's own archive come from the read that verifies them.
func TestExportIsTheLogOfTheAPI(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`insert into leat.events (kind, channel_id, payload, content_type, headers, priority, routing_key, due_at, expires_at, message_ranges, origin_ids)
		select k, 1, case when k = 'message.published' then p end, case when k = 'message.published' then c end, h, o.*
		from unnest('{message.published,message.copied}'::leat.event_kind[]) k,
			unnest(array[null, '', '{"a": "<ö>"}', E'[\n1]', ' 1', '\xff']::bytea[]) p,
			unnest(array[null, '', 'text/plain', 'application/x+json']) c,
			unnest(array[null, '{"b": 1.50}']::jsonb[]) h,
			(values (3, 'k', now(), now(), '{[1,5)}'::int8multirange, '{7}'::bigint[]), (null, '', null, null, null, null)) o`)
	sealed, err := s.source().Seal(t.Context())
	require.NoError(t, err)
	var want, got strings.Builder
	require.NoError(t, s.source().Copy(t.Context(), &want, 1, sealed, false))
	_, export, err := s.store.PlanExport(t.Context(), domain.ChainPoint{})
	require.NoError(t, err)
	_, faults, err := export(t.Context(), &got)
	require.NoError(t, err)
	require.Empty(t, faults)
	require.Equal(t, want.String(), got.String())

	s.exec(`set local session_replication_role = replica; update leat.events set payload = '2' where payload = ' 1'`)
	require.ErrorContains(t, s.archive(), "the log differs from its seals")
	for name := range s.files() {
		require.NotContains(t, name, "events-")
	}
}

// lostLog is an archive source whose database is lost after a first file.
type lostLog struct{ erasing }

func (lostLog) Note(context.Context, eventstore.ArchivedRange) error { return io.ErrUnexpectedEOF }

func TestArchiveThatEndsBeforeAnErasure_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat.publish('q', '"Ada wrote"', 'Ada'), leat.publish('q', '"Bob wrote"', 'Bob')`)
	source := lostLog{erasing{s.source(), sync.OnceFunc(func() { s.eraseKey("Ada") })}}
	_, _, err := archive.Write(t.Context(), source, s.dir, archive.NDJSON, func(_, _ domain.Position) {})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	cause := fmt.Sprint("before the erasure at position ", s.id(`select position from leat.events where kind = 'message.erased'`))
	_, err = archive.Verify(t.Context(), archive.VerifyConfig{Dir: s.dir})
	require.ErrorContains(t, err, cause)

	empty := dbtest.NewEmpty(t)
	config := Config{DatabaseURL: dbtest.URL(empty), Logger: s.logger}
	_, err = Restore(t.Context(), config, archive.RestoreConfig{Dir: s.dir})
	require.ErrorContains(t, err, cause)
	restored, err := Restore(t.Context(), config, archive.RestoreConfig{Dir: s.dir, Reseal: true})
	require.NoError(t, err)
	require.Contains(t, strings.Join(restored.Notes, " "), "Repeat that erasure")
	var delivered []string
	require.NoError(t, empty.QueryRow(t.Context(), `select array(select routing_key from leat.poll('q', 10))`).Scan(&delivered))
	require.Equal(t, []string{"Bob"}, delivered)
	require.NoError(t, eventstore.New(empty).SealAll(t.Context(), 0))
	fault, err := firstChainFault(t.Context(), eventstore.New(empty))
	require.NoError(t, err)
	require.Nil(t, fault)

	require.NoError(t, s.archive())
	require.NotContains(t, s.archived(), "Ada")
}

// The run blanks the selected correction before it searches for the earlier versions, which only the archive has.
func TestErasureEarlyInABacklogReachesEarlierVersions_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	id := s.id(`select leat.publish('q', '"Ada wrote"', 'first')`)
	correct := func(key string) {
		s.exec(`select leat.nack('q', array(select receipt from leat.poll('q', 10)), 'deadLetter')`)
		corrected, err := s.commands.Correct(t.Context(), commands.CorrectRequest{Queue: "q", ID: id, RoutingKey: &key})
		require.NoError(t, err)
		id = corrected.MessageID
	}
	correct("second")
	correct("third")
	s.endPartition()
	correct("Ada")
	s.add("Bob")
	require.Positive(t, s.drop())
	require.Zero(t, s.id(`select count(*) from leat.events where kind = 'message.published' and routing_key = 'first'`))
	s.eraseKey("Ada")
	require.NoError(t, s.archiveFrom(s.backlog(20, func(int) error { return nil })))
	require.Zero(t, s.state().Erasures)
	require.NotContains(t, s.archived(), "Ada")
}

// watched is an archive source that runs a callback before each read of the erasures or drops in the log.
type watched struct {
	logSource
	beforeRead func()
}

func (s watched) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[api.Event, error] {
	if kind == eventstore.MessageErased || kind == eventstore.LogDropped {
		s.beforeRead()
	}
	return s.logSource.Events(ctx, kind, from)
}

// overtaken is an archive source whose every other read of the drops is overtaken by retention.
type overtaken struct {
	logSource
	reads *int
}

func (s overtaken) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[api.Event, error] {
	if kind != eventstore.LogDropped {
		return s.logSource.Events(ctx, kind, from)
	}
	*s.reads++
	if *s.reads%2 == 0 {
		return s.logSource.Events(ctx, kind, from)
	}
	return func(yield func(api.Event, error) bool) {
		yield(api.Event{}, domain.NewError(domain.EventsGone, "Retention has dropped these events."))
	}
}

func TestADropDuringAnErasureFailsNoRun_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.eraseKey("Ada")
	require.NoError(t, s.archiveFrom(overtaken{s.source(), new(0)}))
	require.NotContains(t, s.archived(), "Ada")
}

// quoteInPauseReason stops a point at a message with an error text, ends the partition, and returns the trimmed message.
func (s *tiers) quoteInPauseReason(stream, text string) domain.MessageID {
	s.exec(fmt.Sprintf(`select leat_core.declare_channel('%s', 'stream', 'stream', '{"retention_messages": 1}', 'test')`, stream))
	s.exec(fmt.Sprintf(`select leat.create_point('%s', 'p'), leat_core.set_failure_policy('%[1]s', 'p', 1, null, null, 'test')`, stream))
	id := s.id(`select leat.publish($1, '1')`, stream)
	s.exec(fmt.Sprintf(`select leat.fail_point('%s', 'p', 0, '%s')`, stream, text))
	s.endPartition()
	s.exec(fmt.Sprintf(`select leat.publish('%s', '2')`, stream))
	s.exec(`select leat_core.trim_streams(100)`)
	return id
}

// At each step of a run that erases Bob, retention drops Ada's messages, and then those are erased too.
func TestErasureOfAMessageThatIsDroppedDuringARun_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	for step, reached := 1, true; reached; step++ {
		s.add("Ada")
		ada := s.id(`select position from leat.events where kind = 'message.published' and routing_key = 'Ada'`)
		quoted := s.quoteInPauseReason(fmt.Sprint("s", step), "Ada")
		s.add("Bob")
		s.eraseKey("Bob")
		dropAndErase := sync.OnceFunc(func() {
			require.Greater(t, s.drop(), domain.Position(ada))
			s.mustErase(commands.EraseRequest{IDs: []domain.MessageID{ada, quoted}})
		})
		reads := 0
		require.NoError(t, s.archiveFrom(watched{s.source(), func() {
			reads++
			if reads == step {
				dropAndErase()
			}
		}}))
		reached = reads >= step
		dropAndErase()
		require.NoError(t, s.archive())
		require.Zero(t, s.state().Erasures)
		require.Empty(t, regexp.MustCompile(`.*(Ada|Bob).*`).FindString(s.archived()), "step %d", step)
		s.exec(fmt.Sprintf(`select leat_core.delete_channel('s%d', true, 'test')`, step))
	}
}
