package server

import (
	"context"
	"log/slog"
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
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
	"leat/queries"
)

// Runs the archiver step by step against a local directory.
func TestArchiver(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, 1000)
	ctx, dir, logger := t.Context(), filepath.Join(t.TempDir(), "archive"), slog.New(slog.DiscardHandler)
	start := func(location string) *broker {
		b := &broker{pool: pool, logger: logger, store: eventstore.New(pool), commands: commands.New(commands.Config{Pool: pool, Logger: logger})}
		config := Config{Archive: location, ArchiveInterval: time.Microsecond}
		require.NoError(t, config.checkArchive())
		require.NoError(t, b.prepareArchive(ctx, config))
		return b
	}
	state := func() *queries.Archive {
		a, err := queries.New(pool).Archive(ctx)
		require.NoError(t, err)
		return a
	}
	archived := func() (text string) {
		require.NoError(t, archive.Search(t.Context(), dir, archive.Filter{}, func(_ *wire.Event, line []byte) (bool, error) {
			text += string(line)
			return true, nil
		}))
		return text
	}
	execute(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test'); select leat.publish('q', '"Ada"', routing_key => 'k')`)
	require.Nil(t, state())
	b := start(dir)
	require.Positive(t, state().Lag)
	require.NoError(t, b.archiver.run(ctx))
	require.Contains(t, archived(), "Ada")
	first := state()
	require.Equal(t, queries.Archive{Location: dir, Interval: time.Microsecond, To: first.To, Files: first.Files}, *first, "its own events are no reason for a run")

	start(dir + "/")
	start("")
	require.Equal(t, first, state(), "restarts keep the progress")
	require.FileExists(t, filepath.Join(dir, "lock"))

	// The archiver must not carry out a request that was refused, or one that selects no message.
	_, err := b.commands.Erase(ctx, commands.EraseRequest{Channel: "other", RoutingKey: new("k")})
	require.ErrorIs(t, err, &domain.Error{Code: domain.ChannelNotFound})
	_, err = b.commands.Erase(ctx, commands.EraseRequest{IDs: []domain.MessageID{999}})
	require.ErrorContains(t, err, "There is no message 999")
	_, err = b.commands.Erase(ctx, commands.EraseRequest{Channel: "q", RoutingKey: new("k"), From: 1 << 50})
	require.NoError(t, err)
	require.Zero(t, state().Erasures)

	// The archiver waits for an interrupted erasure to finish. A successful retry of that erasure must end the wait.
	interrupted, interrupt := context.WithCancel(ctx)
	defer interrupt()
	_, err = b.commands.Erase(interrupted, commands.EraseRequest{RoutingKey: new("k"), Progress: func(e commands.Erasure) {
		if e.Messages > 0 {
			interrupt()
		}
	}})
	require.Error(t, err)
	require.Equal(t, 1, state().Erasures)
	_, err = b.commands.Erase(ctx, commands.EraseRequest{RoutingKey: new("k")})
	require.NoError(t, err)
	require.Equal(t, 2, state().Erasures)
	require.NoError(t, b.archiver.run(ctx))
	require.NotContains(t, archived(), "Ada")
	require.Zero(t, state().Erasures)
	require.False(t, state().Due)
	_, err = archive.Verify(ctx, archive.VerifyConfig{Dir: dir})
	require.NoError(t, err)

	// Retention needs a log partition to be fully archived, so the archiver finishes it even if only bookkeeping events
	// (digests and archive records) remain.
	execute(t, pool, `select setval('leat.position_seq', 1500); select leat_core.make_partitions(1000)`)
	require.Zero(t, state().Lag)
	require.NoError(t, b.archiver.run(ctx))
	log, err := (&eventstore.Retention{Store: b.store}).State(ctx)
	require.NoError(t, err)
	require.True(t, log.Partitions[0].Archived)
	require.False(t, state().Due)

	// A volume that is not mounted must not become a new archive.
	execute(t, pool, `select leat.publish('q', '"Bob"')`)
	require.NoError(t, os.Rename(dir, dir+".away"))
	require.ErrorContains(t, b.archiver.run(ctx), "but it had reached")
	require.Contains(t, state().Failure, "but it had reached")
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.Rename(dir+".away", dir))
	require.NoError(t, b.archiver.run(ctx))
	require.Contains(t, archived(), "Bob")
	require.Empty(t, state().Failure)

	start("off")
	start(dir + "-new")
	require.Zero(t, state().To)
	require.ErrorContains(t, b.archiver.run(ctx), "give all brokers the same --archive")
	start("OFF")
	require.Nil(t, state())
}

// Until an erasure reaches the archive, only its message.erased event keeps the broker from serving the archived
// payload. So retention must keep that event until then.
func TestRetentionWaitsForAFailingErasure_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, 1000)
	ctx, dir, logger := t.Context(), t.TempDir(), slog.New(slog.DiscardHandler)
	b := &broker{pool: pool, logger: logger, store: eventstore.New(pool), commands: commands.New(commands.Config{Pool: pool, Logger: logger})}
	require.NoError(t, b.prepareArchive(ctx, Config{Archive: dir, ArchiveInterval: time.Microsecond}))
	reader, err := archive.NewReader(ctx, dir)
	require.NoError(t, err)
	history := queries.New(pool)
	history.ContinueInto(reader)

	var id domain.MessageID
	execute(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test'); select leat.publish('q', '"Ada"', routing_key => 'k')`)
	require.NoError(t, pool.QueryRow(ctx, `select position from leat.events where kind = 'message.published'`).Scan(&id))
	require.NoError(t, b.archiver.follower.Run(ctx))
	_, err = b.commands.Erase(ctx, commands.EraseRequest{IDs: []domain.MessageID{id}})
	require.NoError(t, err)
	execute(t, pool, `select setval('leat.position_seq', 1500); select leat_core.make_partitions(1000); select leat.publish('q', '"Bob"')`)

	// Make the first archive file unreadable, so that the archiver cannot apply the erasure.
	manifest, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	first := filepath.Join(dir, manifest.Files[0].Name)
	require.NoError(t, os.Rename(first, first+".away"))
	require.NoError(t, os.Symlink(first, first)) // a symlink loop counts as an outage, not as damage
	require.ErrorContains(t, b.archiver.follower.Run(ctx), manifest.Files[0].Name)
	require.NoError(t, os.Rename(first+".away", first))

	dropAndRead := func() domain.Position {
		dropped, err := (&eventstore.Retention{Store: b.store, Age: 1}).Drop(ctx)
		require.NoError(t, err)
		m, err := history.Message(ctx, id)
		require.NoError(t, err)
		require.Empty(t, string(m.Payload))
		return dropped
	}
	require.Zero(t, dropAndRead())
	require.NoError(t, b.archiver.follower.Run(ctx))
	require.Positive(t, dropAndRead())
}
