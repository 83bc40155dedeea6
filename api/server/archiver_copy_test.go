package server

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// An original and its copies publish, archive, erase and run retention in random order, with one archive under two names.
// The original never loses a message that it has not erased itself.
func TestCopiesAgainstModel_Long(t *testing.T) {
	t.Parallel()
	root := serveBuckets(t)
	for n := range dbtest.Rounds(2, 16) {
		seed := *modelSeed + uint64(n)
		t.Run(fmt.Sprintf("seed %d in a %s", seed, []string{"bucket", "folder"}[seed%2]), func(t *testing.T) {
			t.Parallel()
			m := &copyModel{T: t, random: rand.New(rand.NewPCG(seed, 0)), root: root, bucket: seed%2 == 0}
			m.original = &database{tiers: &tiers{T: t}, messages: map[string]stored{}}
			m.original.start(dbtest.NewYoung(t), m.newArchive())
			m.original.exec(`select leat_core.declare_channel(q, 'queue', 'fifo', '{}', 'test') from unnest('{q,waiting}'::text[]) q`)
			m.publish(m.original)
			m.settle()
			for range dbtest.Rounds(1, 3) {
				rounds := []func(){m.drill, m.clone}
				for _, i := range m.random.Perm(len(rounds)) {
					rounds[i]()
					m.settle()
				}
			}
		})
	}
}

type copyModel struct {
	*testing.T
	random   *rand.Rand
	original *database // the one that owns the archive
	keys     int

	root         string
	bucket       bool
	folder, link string // where the archive's files are, and another name for the archive
}

// database is a log with the messages that it must have, by their keys.
type database struct {
	*tiers
	messages map[string]stored
}

type stored struct {
	id      domain.MessageID
	erased  bool
	archive string // a former archive that may be the only place of the message
}

// newArchive chooses a new location, and returns its usual name.
func (m *copyModel) newArchive() string {
	var err error
	m.folder, err = os.MkdirTemp(m.root, "")
	require.NoError(m, err)
	if m.bucket {
		m.link = "s3://alias/" + filepath.Base(m.folder)
		return "s3://audit/" + filepath.Base(m.folder)
	}
	m.link = m.folder + "-link"
	require.NoError(m, os.Symlink(m.folder, m.link))
	return m.folder
}

func (m *copyModel) files() map[string]string { return (&tiers{T: m.T, dir: m.folder}).files() }

// copy starts a broker on a copy of the original. A disguised one has the original's identity, like a disk snapshot.
func (m *copyModel) copy(disguised bool) *database {
	pool := dbtest.NewCopy(m.T, m.original.pool)
	if disguised {
		execute(m.T, pool, `update leat.home set database = (select database from leat.identity)`)
	}
	d := &database{tiers: &tiers{T: m.T}, messages: maps.Clone(m.original.messages)}
	d.start(pool, m.original.dir)
	return d
}

// work takes each kind of step once, in random order, and returns the errors of those that write to the archive.
func (m *copyModel) work(d *database) (failures []error) {
	wrote := func(what string, err error) {
		m.Logf("%s: %v", what, err)
		failures = append(failures, err)
	}
	steps := []func(){
		func() { m.publish(d) },
		func() { m.erase(d, m.pick(d, 0)) },
		func() { wrote("continuous run", d.archive()) },
		func() { wrote("leat archive", m.write(d)) },
		func() { wrote("leat erase --archive", m.eraseInArchive(d, m.pick(d, 0))) },
		func() { wrote("retention", m.expire(d)) },
	}
	for _, i := range m.random.Perm(len(steps)) {
		steps[i]()
	}
	return failures
}

func (m *copyModel) publish(d *database) {
	for _, queue := range []string{"q", "waiting", "q", "q", "waiting"} {
		m.keys++
		key := fmt.Sprintf("key-%d.", m.keys)
		d.messages[key] = stored{id: d.id(`select leat.publish($1, to_json($2::text), $2)`, queue, key)}
	}
	d.exec(`select leat.ack('q', array(select receipt from leat.poll('q', 10)))`)
}

// pick returns the key of a message from a position on that an erasure can reach, or one without messages.
func (m *copyModel) pick(d *database, from domain.Position) string {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(d.messages)), func(key string) bool {
		x := d.messages[key]
		return x.erased || x.archive != "" || domain.Position(x.id) < from
	})
	if len(keys) == 0 {
		return "nobody"
	}
	return keys[m.random.IntN(len(keys))]
}

func (m *copyModel) erase(d *database, key string, archived ...commands.ArchivedMessage) domain.Position {
	done, err := d.commands.Erase(m.Context(), commands.EraseRequest{RoutingKey: &key, Archived: archived})
	require.NoError(m, err)
	if x, exists := d.messages[key]; exists {
		m.Logf("erase %d", x.id)
		d.messages[key] = stored{id: x.id, erased: true}
	}
	return done.End
}

func (m *copyModel) write(d *database) error {
	_, _, err := archive.Write(m.Context(), commandLine{d.source()}, m.link, "", func(_, _ domain.Position) {})
	return err
}

func (m *copyModel) eraseInArchive(d *database, key string) error {
	eraser, err := archive.NewEraser(m.Context(), commandLine{d.source()}, m.link)
	require.NoError(m, err)
	defer eraser.Close()
	if _, err := eraser.Check(m.Context()); err != nil {
		return err
	}
	plan, err := eraser.Plan(m.Context(), archive.Selection{RoutingKey: &key}, false)
	if err != nil {
		return err
	}
	var found []commands.ArchivedMessage
	for _, x := range plan.Messages {
		found = append(found, commands.ArchivedMessage{MessageID: x.MessageID})
	}
	_, err = eraser.Apply(m.Context(), plan, m.erase(d, key, found...), "")
	return err
}

func (m *copyModel) expire(d *database) error {
	d.endPartition()
	err := d.archive()
	dropped, failure := (&eventstore.Retention{Store: d.store, Age: 1}).Drop(m.Context())
	m.Logf("dropped %d: %v", dropped, failure)
	return err
}

func (m *copyModel) begin(d *database) domain.Position {
	log, err := (&eventstore.Retention{Store: d.store}).State(m.Context())
	require.NoError(m, err)
	return log.Begin
}

// damage corrupts a new file, whose events the original still has.
func (m *copyModel) damage() {
	m.publish(m.original)
	require.NoError(m, m.original.archive())
	manifest, err := archivetest.Manifest(m.folder)
	require.NoError(m, err)
	m.original.flipBit(filepath.Join(m.folder, manifest.Files[len(manifest.Files)-1].Name))
}

func (m *copyModel) requireOwner(d *database) {
	for _, err := range m.work(d) {
		require.NoError(m, err)
	}
}

func (m *copyModel) requireRefused(d *database) {
	before := m.files()
	for _, err := range m.work(d) {
		require.ErrorContains(m, err, "belongs to another database")
	}
	require.Equal(m, before, m.files())
	m.requireOwnErasures(d)
}

// drill lets a restored copy work beside the original. In the end a copy takes over, and the roles are swapped.
func (m *copyModel) drill() {
	m.Log("drill")
	m.damage()
	d := m.copy(false)
	m.requireRefused(d)
	if m.random.IntN(2) == 0 { // the original moves on, so only a newer copy can replace it
		m.settle()
		m.requireOwner(m.original)
		m.requireRefused(d)
		d = m.copy(false)
	}
	m.Log("takeover")
	require.NoError(m, d.store.TakeOverArchive(m.Context()))
	d, m.original = m.original, d
	m.settle()
	m.requireRefused(d)
}

// clone lets a copy that nobody has detected erase a message in the archive, just before the original would drop it.
func (m *copyModel) clone() {
	m.Log("clone")
	m.requireOwner(m.original)
	m.publish(m.original)
	m.original.endPartition()
	m.settle()
	d, former := m.copy(true), m.original.dir
	for range 2 { // what only the archive has is lost to such a copy
		require.NoError(m, m.eraseInArchive(d, m.pick(d, m.begin(m.original))))
		m.publish(d)
	}
	begin := m.begin(m.original)
	for key, x := range m.original.messages {
		if domain.Position(x.id) < begin && x.archive == "" && !x.erased {
			m.original.messages[key] = stored{id: x.id, archive: former}
		}
	}
	m.requireRefused(m.original)
	m.original.start(m.original.pool, m.newArchive())
}

// requireOwnErasures requires that a log records no erasure but its own.
func (m *copyModel) requireOwnErasures(d *database) {
	var erased []domain.MessageID
	require.NoError(m, d.pool.QueryRow(m.Context(), `select array(select unnest(message_ids) from leat.events where kind = 'message.erased')`).Scan(&erased))
	for _, x := range d.messages {
		require.True(m, x.erased || !slices.Contains(erased, x.id), "message %d was erased", x.id)
	}
}

// settle lets the original finish its work, and requires it to have exactly the messages that it has not erased.
func (m *copyModel) settle() {
	d := m.original
	require.NoError(m, d.archive())
	d.scrub()
	require.NoError(m, d.archive())
	require.Equal(m, []int{0, 0}, []int{d.state().Erasures, d.state().DamagedFiles})
	m.requireOwnErasures(d)
	text := d.archived()
	for key, x := range d.messages {
		if x.erased {
			require.NotContains(m, text, key)
			continue
		}
		q := d.queries
		if x.archive != "" {
			reader, err := archive.NewReader(m.Context(), x.archive)
			require.NoError(m, err)
			q = queries.OfArchive(reader)
		}
		got, err := q.Message(m.Context(), x.id)
		require.NoError(m, err, "message %d", x.id)
		require.Equal(m, `"`+key+`"`, string(got.Payload), "message %d", x.id)
	}
}

// commandLine is the log as leat archive and leat erase see it.
type commandLine struct{ logSource }

func (s commandLine) Database(ctx context.Context) (archive.Database, error) {
	status, err := s.queries.Status(ctx)
	if err != nil {
		return archive.Database{}, err
	}
	db := archive.Database{ID: status.Copy.ID, Now: status.Now}
	if status.Copy.NeedsTakeover {
		db.Forked = status.Copy.Position
	} else if status.Copy.TakenOverAt != nil {
		db.TakenOverAt = *status.Copy.TakenOverAt
	}
	return db, nil
}

func (s commandLine) Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error) {
	if err := s.Note(ctx, r); err != nil {
		return "", err
	}
	return s.store.ErasureReceipt(r.SHA256)
}
