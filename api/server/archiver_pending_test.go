package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/queries"
)

// interrupted is an archive source that runs a callback before its first Seal call, when the archiver has already read
// the pending erasures.
type interrupted struct {
	logSource
	by func()
}

func (s *interrupted) Seal(ctx context.Context) (domain.Position, error) {
	if by := s.by; by != nil {
		s.by = nil
		by()
	}
	return s.logSource.Seal(ctx)
}

// forgetful is an archive source that fails to record that a file was rewritten.
type forgetful struct{ logSource }

func (s forgetful) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	if r.Erased > 0 {
		return errors.New("the rewrite has failed")
	}
	return s.logSource.Note(ctx, r)
}

func (s *tiers) source() logSource { return logSource{s.store, s.queries, s.commands} }

func (s *tiers) archiveFrom(source archive.ErasingSource) error {
	follower, err := archive.Follow(s.Context(), s.pool, source, s.dir, time.Microsecond)
	require.NoError(s, err)
	return follower.Run(s.Context())
}

func (s *tiers) id(sql string, args ...any) (id domain.MessageID) {
	require.NoError(s, s.pool.QueryRow(s.Context(), sql, args...).Scan(&id))
	return id
}

func (s *tiers) mustErase(request commands.EraseRequest) {
	_, err := s.commands.Erase(s.Context(), request)
	require.NoError(s, err)
}

func TestErasureIsPendingUntilTheFilesHaveIt_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	finish := func(name string) {
		t.Helper()
		require.Equal(t, 1, s.state().Erasures, name)
		require.NoError(t, s.archive())
		require.Zero(t, s.state().Erasures, name)
		require.NotContains(t, s.archived(), name)
	}

	// Case: the last step of rewriting an archive file fails, which may leave the unerased file behind.
	s.add("Ada")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	s.eraseKey("Ada")
	// Meanwhile the log withholds only the archived events that the erasure may change.
	acks, _, err := s.queries.Events(t.Context(), queries.EventsFilter{Kinds: []domain.Kind{eventstore.MessageAcked}, WithArchive: true})
	require.NoError(t, err)
	require.Len(t, acks, 1)
	patience, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	withheld, _, err := s.queries.Events(patience, queries.EventsFilter{RoutingKey: new("Ada"), WithArchive: true})
	require.Error(t, err)
	require.Empty(t, withheld)
	require.ErrorContains(t, s.archiveFrom(forgetful{s.source()}), "the rewrite has failed")
	finish("Ada")

	// Case: an open transaction keeps the archiver from seeing the erasure's event in the log.
	s.exec(`select leat_core.declare_channel('other', 'queue', 'fifo', '{}', 'test')`)
	_, err = s.commands.OpenCircuit(t.Context(), commands.CircuitRequest{Queue: "q", RoutingKey: "Bob"})
	require.NoError(t, err)
	require.NoError(t, s.archive())
	bob := s.id(`select leat.publish('q', '1', 'Bob')`)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('other', '1')`)
	require.NoError(t, err)
	s.mustErase(commands.EraseRequest{IDs: []domain.MessageID{bob}})
	require.ErrorIs(t, s.archive(), &domain.Error{Code: domain.Busy})
	require.NoError(t, tx.Commit(t.Context()))
	finish("Bob")

	// Case: the archiver mistakes a slow erasure for an interrupted one, and deletes its pending record.
	s.add("Cem")
	s.mustErase(commands.EraseRequest{RoutingKey: new("Cem"), Progress: func(e commands.Erasure) {
		if !e.Finished() {
			s.exec(`delete from leat.archive_erasures`)
		}
	}})
	finish("Cem")

	// Case: a killed "leat archive" command left a stray file, and the broker has since archived a longer range.
	s.add("Dan")
	m, err := archivetest.Manifest(s.dir)
	require.NoError(t, err)
	last := m.Files[len(m.Files)-1]
	left := filepath.Join(s.dir, fmt.Sprintf("events-%019d-%019d.ndjson.zst", last.From, last.To-1))
	require.NoError(t, os.Link(filepath.Join(s.dir, last.Name), left))
	s.eraseKey("Dan")
	finish("Dan")
	require.NoFileExists(t, left)
}

// An erasure that overlaps an archiver run must still complete. That run applies the log's part of the erasure, so the
// next run can no longer find those messages by routing key.
func TestErasureDuringARun_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel('waiting', 'queue', 'fifo', '{}', 'test')`)
	order := s.id(`select leat.publish('waiting', '"order"', 'Ada')`)
	invoice := s.id(`select leat.publish('q', '"invoice of Ada"', caused_by => array[$1::bigint])`, order)
	s.add("Bob")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())

	logOnly := queries.New(s.pool) // queries that cannot read the archive, as on a broker without --archive
	_, unread, err := logOnly.PlanErasure(t.Context(), archive.Selection{RoutingKey: new("Ada")})
	require.NoError(t, err)
	require.Equal(t, s.dir, unread)
	require.NoError(t, s.archiveFrom(&interrupted{s.source(), func() {
		s.mustErase(commands.EraseRequest{RoutingKey: new("Ada"), WithEffects: true, FindEffects: logOnly.Effects})
	}}))
	s.id(`select leat.publish('q', '"later message"', caused_by => array[$1::bigint])`, invoice)
	require.NoError(t, s.archive())
	require.NotContains(t, s.archived(), "Ada")
	require.Contains(t, s.archived(), "later message", "no dry run could list it")
}
