package server

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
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

// tiers is a log with its continuous archive in a directory. The test runs each task itself.
type tiers struct {
	*testing.T
	*broker
	dir string
}

func newTiers(t *testing.T) *tiers {
	t.Helper()
	s := &tiers{T: t}
	s.start(dbtest.NewYoung(t), filepath.Join(t.TempDir(), "archive"))
	s.exec(`select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test')`)
	return s
}

// start replaces the broker, as a restart does.
func (s *tiers) start(pool *pgxpool.Pool, dir string) {
	logger := slog.New(slog.DiscardHandler)
	s.dir, s.broker = dir, &broker{
		pool: pool, logger: logger, store: eventstore.New(pool), queries: queries.New(pool),
		commands: commands.New(commands.Config{Pool: pool, Logger: logger}),
	}
	s.store.Logger = logger
	config := Config{Archive: dir, ArchiveInterval: time.Microsecond}
	require.NoError(s, config.checkArchive())
	require.NoError(s, s.enableArchiveFallback(s.Context(), config.Archive))
	require.NoError(s, s.prepareDatabase(s.Context(), config))
}

func (s *tiers) exec(sql string) { execute(s.T, s.pool, sql) }

func (s *tiers) archive() error { return s.archiver.follower.Run(s.Context()) }

// add archives a settled message in a new file, and returns the path of that file.
func (s *tiers) add(name string) string {
	s.exec(fmt.Sprintf(`select leat.publish('q', '"%s wrote"', '%[1]s')`, name))
	s.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 10)))`)
	require.NoError(s, s.archive())
	var last string
	entries, err := os.ReadDir(s.dir)
	require.NoError(s, err)
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) == ".zst" {
			last = filepath.Join(s.dir, entry.Name())
		}
	}
	return last
}

func (s *tiers) endPartition() {
	s.exec(`select setval('leat.position_seq', min(low)) from leat.partitions where low > leat_core.settled_position()`)
	s.exec(`select leat_core.make_partitions()`)
	s.exec(`select leat_core.append('access.denied', null, 'test')`)
}

func (s *tiers) drop() domain.Position {
	dropped, err := (&eventstore.Retention{Store: s.store, Age: 1}).Drop(s.Context())
	require.NoError(s, err)
	return dropped
}

func (s *tiers) state() *queries.Archive {
	a, err := s.queries.Archive(s.Context())
	require.NoError(s, err)
	return a
}

// archived requires the archive to pass verification, and returns its events, one per line.
func (s *tiers) archived() (text string) {
	_, err := archive.Verify(s.Context(), archive.VerifyConfig{Dir: s.dir})
	require.NoError(s, err)
	require.NoError(s, archive.Search(s.Context(), s.dir, archive.Filter{}, func(_ *wire.Event, line []byte) (bool, error) {
		text += string(line) + "\n"
		return true, nil
	}))
	return text
}

func (s *tiers) eraseKey(key string) {
	_, err := s.commands.Erase(s.Context(), commands.EraseRequest{RoutingKey: &key})
	require.NoError(s, err)
}

// save returns a function that puts a file back as it is now.
func (s *tiers) save(path string) (putBack func()) {
	data, err := os.ReadFile(path)
	require.NoError(s, err)
	return func() { require.NoError(s, os.WriteFile(path, data, 0o600)) }
}

func (s *tiers) flipBit(path string) {
	data, err := os.ReadFile(path)
	require.NoError(s, err)
	data[len(data)/2] ^= 1
	require.NoError(s, os.WriteFile(path, data, 0o600))
}

// files returns the content of each file in the archive.
func (s *tiers) files() map[string]string {
	all := map[string]string{}
	require.NoError(s, filepath.WalkDir(s.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		all[entry.Name()] = string(data)
		return err
	}))
	return all
}

// scrub runs one full pass of the archive's background integrity check.
func (s *tiers) scrub() {
	for range s.state().Files {
		s.exec(`update leat.archiver set scrubbed_at = '-infinity'`)
		_, err := s.archiver.follower.Check(s.Context())
		require.NoError(s, err)
	}
}

// moveEntriesToPart moves the manifest's entries into a separate part file, as in a large archive, and returns that
// file's path.
func (s *tiers) moveEntriesToPart() string {
	const name = "manifest-aaaaaaaaaa.json"
	m, err := archivetest.Manifest(s.dir)
	require.NoError(s, err)
	entries, err := json.Marshal(m.Files)
	require.NoError(s, err)
	rest := fmt.Appendf(nil, `{"format": "leat-archive-2", "erased": %d, "parts": [{"file": %q, "files": %d, "sha256": "%x"}]}`,
		m.Erased, name, len(m.Files), sha256.Sum256(entries))
	require.NoError(s, os.WriteFile(filepath.Join(s.dir, name), entries, 0o600))
	require.NoError(s, os.WriteFile(filepath.Join(s.dir, "manifest.json"), rest, 0o600))
	return filepath.Join(s.dir, name)
}

func TestDamagedArchive_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	ada, bob, cem := s.add("Ada"), s.add("Bob"), s.add("Cem")
	olderManifest := s.save(filepath.Join(s.dir, "manifest.json"))
	dan := s.add("Dan")
	s.endPartition()
	require.NoError(t, s.archive())

	// Retention drops nothing until the archive's files have been verified, and damaged ones rewritten from the log or
	// from memory.
	part := s.moveEntriesToPart()
	require.NoError(t, s.archive())
	s.scrub()
	require.NoError(t, os.Remove(part))
	s.flipBit(ada)
	require.NoError(t, os.Remove(bob))
	s.flipBit(cem + ".tree")
	require.Zero(t, s.drop())
	require.Equal(t, 4, s.state().DamagedFiles)
	require.True(t, s.state().Due)
	require.Zero(t, s.drop())
	s.store.ArchiveChecker = nil // as on a broker without --archive
	require.NoError(t, s.archive())
	require.Zero(t, s.state().DamagedFiles)
	require.Positive(t, s.drop())
	require.Regexp(t, `(?s)Ada wrote.*Bob wrote.*Cem wrote.*Dan wrote`, s.archived())

	// The background integrity check finds damage in an archive file that nobody reads. The damage blocks only erasures
	// that need that file.
	putBack := s.save(dan)
	s.flipBit(dan)
	s.scrub()
	require.Equal(t, filepath.Base(dan), s.state().FirstDamaged)
	require.NoError(t, os.Remove(dan))
	s.add("Eve")
	s.eraseKey("Dan")
	s.eraseKey("Bob")
	s.exec(`select leat.publish('q', '"Fay wrote"')`)
	require.ErrorContains(t, s.archive(), filepath.Base(dan))
	require.Equal(t, []int{1, 1}, []int{s.state().Erasures, s.state().DamagedFiles})
	putBack()
	require.Regexp(t, `(?s)Dan wrote.*Eve wrote.*Fay wrote`, s.archived())
	require.NotContains(t, s.archived(), "Bob")
	require.NoError(t, s.archive())
	require.Equal(t, []int{0, 0}, []int{s.state().Erasures, s.state().DamagedFiles})
	require.NotContains(t, s.archived(), "Dan")

	// An outdated manifest causes no file to be lost, whether the broker or leat archive finds it.
	olderManifest()
	before := s.files()
	require.ErrorContains(t, s.archive(), "but it had reached")
	_, _, err := s.queries.PlanErasure(t.Context(), archive.Selection{RoutingKey: new("Eve")})
	require.ErrorContains(t, err, "but it had reached", "a dry run would count too few")
	_, _, err = archive.Write(t.Context(), logSource{s.store, s.queries, s.commands}, s.dir, "", func(_, _ domain.Position) {})
	require.Error(t, err)
	require.Equal(t, before, s.files())
}

// Compaction keeps the events of waiting messages. Their files are checked again when these events finally leave the log.
func TestKeptEventsWaitForTheirFiles_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	unrelated := s.add("Ada")
	for _, queue := range []string{"first", "second", "third"} {
		s.exec(fmt.Sprintf(`select leat_core.declare_channel('%s', 'queue', 'fifo', '{}', 'test')`, queue))
		s.exec(fmt.Sprintf(`select leat.publish('%s', '"%[1]s waits"')`, queue))
	}
	file := s.add("Bob")
	expire := func() domain.Position {
		s.endPartition()
		require.NoError(t, s.archive())
		return s.drop()
	}
	ack := func(queue string) {
		s.exec(fmt.Sprintf(`select leat.ack('%s', array(select receipt from leat.poll('%[1]s', 1)))`, queue))
	}
	kept := func() (n int) {
		require.NoError(t, s.pool.QueryRow(t.Context(), `select count(*) from leat.events where kind = 'message.published'`).Scan(&n))
		return n
	}
	require.Positive(t, expire())
	require.Equal(t, 3, kept())

	s.flipBit(unrelated)
	ack("first")
	require.Positive(t, expire())
	require.Equal(t, []int{2, 0}, []int{kept(), s.state().DamagedFiles}, "only the files of those events are read")

	// The check of the last compaction does not count for the next, also on a broker without --archive.
	putBack := s.save(file)
	s.flipBit(file)
	ack("second")
	require.Zero(t, expire())
	require.Equal(t, filepath.Base(file), s.state().FirstDamaged)
	require.Zero(t, s.drop())
	s.store.ArchiveChecker = nil
	require.Zero(t, expire())
	require.Equal(t, 2, kept())
	putBack()
	require.NoError(t, s.archive())
	require.Zero(t, s.drop(), "the damage has also voided the check of the newer files")
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	require.Equal(t, 1, kept())

	// If the file is lost for good, a new archive saves the kept events, and releases retention.
	s.start(s.pool, s.dir)
	require.NoError(t, os.Remove(file))
	ack("third")
	require.Zero(t, expire())
	_, err := archive.Unfollow(t.Context(), s.pool)
	require.NoError(t, err)
	s.start(s.pool, s.dir+"-new")
	require.Positive(t, expire())
	require.Zero(t, kept())
	require.Contains(t, s.archived(), "third waits")
}

func TestArchiveOwnership(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	dir := s.dir
	s.add("Ada")

	s.start(s.pool, dir+"-typo")
	require.ErrorContains(t, s.archiver.run(t.Context()), "the log already has one in "+dir)
	require.NoDirExists(t, s.dir)
	require.Equal(t, dir, s.state().Location)
	require.Contains(t, s.state().Failure, s.dir)

	require.NoError(t, os.Rename(dir, dir+"-moved"))
	s.start(s.pool, dir+"-moved")
	require.NoError(t, s.archiver.run(t.Context()))
	require.Equal(t, s.dir, s.state().Location)

	// Simulate a database failover while the broker is running.
	s.exec(`select leat.publish('q', '1')`)
	require.NoError(t, s.store.NoticeRestore(t.Context(), false))
	s.exec(`update leat.home set timeline = 0`)
	require.NoError(t, s.store.NoticeRestore(t.Context(), false))
	s.add("Bob")
	require.Contains(t, s.archived(), "log.restored")

	// Simulate a point-in-time recovery (changed timeline) and a restored dump (changed database).
	for _, change := range []string{"timeline = 0", "database = 1"} {
		s.exec(`update leat.home set ` + change)
		s.start(s.pool, s.dir)
		require.True(t, s.state().NeedsTakeover, "also if no broker has tried to write")
		before := s.files()
		s.eraseKey("Ada")
		require.ErrorContains(t, s.archiver.run(t.Context()), "leat archive --takeover")
		require.Equal(t, before, s.files())
		require.True(t, s.state().NeedsTakeover)

		require.NoError(t, s.store.TakeOverArchive(t.Context()))
		require.NoError(t, s.archiver.run(t.Context()))
		require.False(t, s.state().NeedsTakeover)
		require.NotContains(t, s.archived(), "Ada")
	}

	// A copy of the database may start its own archive in a new location.
	s.exec(`update leat.home set cluster = 1`)
	s.start(s.pool, dir+"-own")
	require.NoError(t, s.archiver.run(t.Context()))
	require.Contains(t, s.archived(), "Bob")
}

func TestArchiveFailuresAreNotTheDatabases(t *testing.T) {
	t.Parallel()
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	stored := []error{&fs.PathError{Err: syscall.ENOSPC}, &os.LinkError{Err: syscall.ENOSPC}, syscall.ENOENT, &fs.PathError{Err: refused}}
	require.False(t, slices.ContainsFunc(stored, eventstore.Unreachable))
	for _, err := range []error{io.ErrUnexpectedEOF, context.DeadlineExceeded} {
		require.False(t, eventstore.Unreachable(opaqueArchiveError(err)))
	}
	require.True(t, eventstore.Unreachable(opaqueArchiveError(eventstore.FromPg(refused))))
}

// Archiving continues after a failover that no running broker saw, so that only PostgreSQL itself can tell that it is a
// promoted standby.
func TestArchiveAfterFailover_System(t *testing.T) {
	t.Parallel()
	primary := dbtest.Cluster(t, nil)
	standby := dbtest.Standby(t, primary, nil)
	s := &tiers{T: t}
	s.start(connected(t, primary.URL()), t.TempDir())
	s.exec(`select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test')`)
	s.add("Ada")
	dbtest.Promote(t, standby)
	s.start(connected(t, standby.URL()), s.dir)
	s.add("Bob")
	require.Regexp(t, `(?s)Ada wrote.*log.advanced.*Bob wrote`, s.archived())
}
