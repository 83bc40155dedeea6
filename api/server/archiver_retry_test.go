package server

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
)

func TestArchiverResumesWhenAnOpenTransactionEnds_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.archiver.pollInterval = time.Hour // no backoff ends during the test
	s.exec(`select leat_core.declare_channel('other', 'queue', 'fifo', '{}', 'test')`)
	ada := s.id(`select leat.publish('q', '"Ada"')`)
	require.NoError(t, s.archive())
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('other', '1')`)
	require.NoError(t, err)
	s.mustErase(commands.EraseRequest{IDs: []domain.MessageID{ada}})

	busy := &domain.Error{Code: domain.Busy}
	require.ErrorIs(t, s.archiver.run(t.Context()), busy)
	failedAt := s.archiver.lastRunAt
	require.ErrorIs(t, s.archiver.run(t.Context()), busy)
	require.Equal(t, failedAt, s.archiver.lastRunAt, "it backs off while the transaction is open")

	require.NoError(t, tx.Rollback(t.Context()))
	require.NoError(t, s.archiver.run(t.Context()))
	require.NotContains(t, s.archived(), "Ada")
}

func TestASuccessfulRunResetsTheArchiversBackoff(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	for range 2 {
		s.exec(`select leat.publish('q', '1')`)
		require.NoError(t, os.Rename(s.dir, s.dir+".away"))
		require.Error(t, s.archiver.run(t.Context()))
		require.Equal(t, s.archiver.pollInterval, s.archiver.retryDelay)

		require.NoError(t, os.RemoveAll(s.dir))
		require.NoError(t, os.Rename(s.dir+".away", s.dir))
		require.NoError(t, s.archiver.run(t.Context()))
	}
}

func TestAnotherWriterDoesNotResetTheArchiversBackoff(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.add("Ada")
	s.exec(`select leat.publish('q', '1')`)
	fail := func() {
		require.NoError(t, os.Rename(s.dir, s.dir+".away"))
		require.Error(t, s.archiver.run(t.Context()))
		require.NoError(t, os.RemoveAll(s.dir))
		require.NoError(t, os.Rename(s.dir+".away", s.dir))
	}
	fail()

	folder, err := os.Open(s.dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, folder.Close()) }()
	require.NoError(t, syscall.Flock(int(folder.Fd()), syscall.LOCK_EX))
	require.NoError(t, s.archiver.run(t.Context()))
	require.NoError(t, syscall.Flock(int(folder.Fd()), syscall.LOCK_UN))

	fail()
	require.Equal(t, 2*s.archiver.pollInterval, s.archiver.retryDelay)
}
