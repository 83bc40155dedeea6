package server

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/queries"
)

var errDamaged = &domain.Error{Code: domain.ArchiveDamaged}

// intact returns the events of the intact files, one per line.
func (s *tiers) intact() (text string) {
	for first := domain.Position(0); ; {
		err := archive.Search(s.Context(), s.dir, archive.Filter{From: first}, func(_ *wire.Event, line []byte) (bool, error) {
			text += string(line) + "\n"
			return true, nil
		})
		if err == nil {
			return text
		}
		var damage *domain.Error
		require.ErrorAs(s, err, &damage)
		first = damage.First
	}
}

// The intact files lose the messages at once. The pending erasure remembers what it needs to find the rest later.
func TestErasureAroundADamagedFile_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	order := s.id(`select leat.publish('q', '"order of Ada"', 'key-of-Ada', '{"customer": "Ada"}')`)
	s.add("Bob")
	s.id(`select leat.publish('q', '"invoice of Ada"', caused_by => array[$1::bigint])`, order)
	_, err := s.commands.OpenCircuit(t.Context(), commands.CircuitRequest{Queue: "q", RoutingKey: "key-of-Ada"})
	require.NoError(t, err)
	_, err = s.commands.CloseCircuit(t.Context(), commands.CircuitRequest{Queue: "q", RoutingKey: "key-of-Ada"}, false)
	require.NoError(t, err)
	file := s.add("Cem")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	putBack := s.save(file)
	s.flipBit(file)

	selection := archive.Selection{Headers: []byte(`{"customer": "Ada"}`), WithEffects: true}
	plan, _, err := s.queries.PlanErasure(t.Context(), selection)
	require.NoError(t, err)
	require.Len(t, plan.Messages, 1)
	require.ErrorContains(t, plan.Damaged, filepath.Base(file))

	s.mustErase(commands.EraseRequest{Headers: selection.Headers, WithEffects: true, FindEffects: queries.New(s.pool).Effects})
	for range 2 {
		require.ErrorIs(t, s.archive(), errDamaged)
		require.Equal(t, []int{1, 1}, []int{s.state().Erasures, s.state().DamagedFiles})
		require.NotContains(t, s.intact(), "Ada")
		require.Contains(t, s.intact(), "Bob wrote")
	}
	putBack()
	require.Contains(t, s.archived(), "invoice of Ada")
	require.NoError(t, s.archive())
	require.Zero(t, s.state().Erasures)
	require.NotContains(t, s.archived(), "Ada")
}

// The oldest file has the channel's declaration, which a lookup of a later message can do without.
func TestLookupsAroundADamagedFile_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	lost := s.id(`select leat.publish('q', '1')`)
	file := s.add("Ada")
	later := s.id(`select leat.publish('q', '2')`)
	s.add("Bob")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	require.NoError(t, s.archive())
	s.flipBit(file)

	reader, err := archive.NewReader(t.Context(), s.dir)
	require.NoError(t, err)
	for _, q := range []*queries.Queries{s.queries, queries.OfArchive(reader)} {
		_, err = q.Message(t.Context(), lost)
		require.ErrorIs(t, err, errDamaged)
		_, err = q.Message(t.Context(), later)
		require.NoError(t, err)
		found, err := q.Find(t.Context(), queries.FindFilter{RoutingKey: new("Bob")}, nil)
		require.NoError(t, err)
		require.Len(t, found.Messages, 1)
	}
}

// Once the intact files have lost a key, nothing leads to it. So the log has to lose it in the same run.
func TestErasureAroundADamagedFileOfAClosedArchive_Long(t *testing.T) {
	t.Parallel()
	s, dir := newTiers(t), t.TempDir()
	log := commandLine{s.source()}
	var m archive.Manifest
	for _, key := range []string{"key-of-Ada", "other"} {
		s.id(`select leat.publish('q', '1', $1, '{"customer": "Ada"}')`, key)
		s.add("Bob")
		var err error
		m, _, err = archive.Write(t.Context(), log, dir, "", func(_, _ domain.Position) {})
		require.NoError(t, err)
	}
	_, err := s.commands.OpenCircuit(t.Context(), commands.CircuitRequest{Queue: "q", RoutingKey: "key-of-Ada"})
	require.NoError(t, err)
	s.add("Cem")
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	s.flipBit(filepath.Join(dir, m.Files[len(m.Files)-1].Name))

	eraser, err := archive.NewEraser(t.Context(), log, dir)
	require.NoError(t, err)
	defer eraser.Close()
	closed, err := eraser.Check(t.Context())
	require.NoError(t, err)
	require.True(t, closed)
	plan, err := eraser.Plan(t.Context(), archive.Selection{Headers: []byte(`{"customer": "Ada"}`)}, false)
	require.NoError(t, err)
	const circuitsSQL = `select coalesce(string_agg(routing_key, ' '), '') from leat.circuits`
	require.Contains(t, s.text(circuitsSQL), "Ada")
	_, err = eraser.Apply(t.Context(), plan, 0, "")
	require.ErrorIs(t, err, errDamaged)
	require.NotContains(t, s.text(circuitsSQL), "Ada")
}

// restored restores the archive into a new database, whose broker archives to a new directory.
func (s *tiers) restored(config archive.RestoreConfig) (*tiers, archive.Restored) {
	pool := dbtest.NewYoung(s.T)
	result := s.restoreInto(pool, config)
	next := &tiers{T: s.T}
	next.start(pool, s.TempDir())
	return next, result
}

func (s *tiers) restoreInto(pool *pgxpool.Pool, config archive.RestoreConfig) archive.Restored {
	config.Dir = s.dir
	restore, err := archive.NewRestore(s.Context(), config)
	require.NoError(s, err)
	result, err := restore.Run(s.Context(), pool, func(ctx context.Context) error {
		_, err := projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(ctx, time.Hour)
		return err
	})
	require.NoError(s, err)
	return result
}

func (s *tiers) text(sql string) (text string) {
	require.NoError(s, s.pool.QueryRow(s.Context(), sql).Scan(&text))
	return text
}

func (s *tiers) drain(queue string) string {
	return s.text(fmt.Sprintf(`select coalesce(string_agg(convert_from(payload, 'utf8'), ' '), '') from leat.poll('%s', 100)`, queue))
}

func (s *tiers) rangeOf(path string) [][2]domain.Position {
	m, err := archivetest.Manifest(s.dir)
	require.NoError(s, err)
	f := m.Files[slices.IndexFunc(m.Files, func(f archive.File) bool { return f.Name == filepath.Base(path) })]
	return [][2]domain.Position{{f.From, f.To}}
}

func TestRestoreWithoutADamagedFile_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	declare := func(name, kind, mode string) {
		s.exec(fmt.Sprintf(`select leat_core.declare_channel('%s', '%s', '%s', '{}', 'test')`, name, kind, mode))
	}
	publish := func(channel, text string) domain.MessageID {
		return s.id(fmt.Sprintf(`select leat.publish('%s', '"%s"')`, channel, text))
	}
	declare("news", "stream", "stream")
	declare("calm", "stream", "stream")
	declare("jobs", "queue", "standard")
	declare("twice", "queue", "standard")
	publish("news", "news 0")
	publish("calm", "calm 0")
	publish("jobs", "early job")
	publish("twice", "deleted")
	s.add("Ada")

	declare("late", "queue", "standard")
	s.exec(`select leat_core.delete_channel('twice', true, 'test')`)
	declare("twice", "queue", "standard")
	publish("news", "news 1")
	lost := publish("jobs", "lost job")
	file := s.add("Bob")
	gap := s.rangeOf(file)

	s.exec(fmt.Sprintf(`insert into leat.events (kind, channel_id, actor, message_ids, origin_ids)
		select 'message.copied', c.id, 'test', array[nextval('leat.position_seq')], array[%d] from leat.channels c where c.name = 'late'`, lost))
	publish("news", "news 2")
	publish("late", "late job")
	publish("twice", "second life")
	s.add("Cem")

	// Events outlive their tree file.
	putBack := s.save(file + ".tree")
	s.flipBit(file + ".tree")
	whole, result := s.restored(archive.RestoreConfig{SkipDamaged: true})
	require.Empty(t, result.Missing)
	require.Equal(t, `"early job" "lost job"`, whole.drain("jobs"))
	putBack()

	require.NoError(t, os.Truncate(file, 10))
	_, err := archive.NewRestore(t.Context(), archive.RestoreConfig{Dir: s.dir, Reseal: true})
	require.ErrorIs(t, err, errDamaged)
	require.ErrorContains(t, err, "--skip-damaged")

	// The gap survives a new archive, and a restore from that.
	for _, config := range []archive.RestoreConfig{{SkipDamaged: true}, {}} {
		s, result = s.restored(config)
		require.Equal(t, gap, result.Missing)
		require.NoError(t, s.archive())
		verified, err := archive.Verify(t.Context(), archive.VerifyConfig{Dir: s.dir})
		require.NoError(t, err)
		require.Equal(t, gap, verified.Missing)
		page, err := s.source().Verify(t.Context(), domain.ChainPoint{})
		require.NoError(t, err)
		require.Equal(t, gap, page.Missing)

		_, err = s.queries.Message(t.Context(), lost)
		require.ErrorIs(t, err, &domain.Error{Code: domain.EventsGone})
		require.Equal(t, "calm 0, news 2", s.text(`select string_agg(c.name || ' ' || s.first_offset, ', ' order by c.name)
			from leat.streams s join leat.channels c on c.id = s.channel_id`))
		require.Equal(t, "3", s.text(`select sum(cardinality(ids))::text from leat.queue_runs`))
		require.Equal(t, `"early job" "late job" "second life"`, s.drain("jobs")+" "+s.drain("late")+" "+s.drain("twice"))
	}
	s.endPartition()
	require.NoError(t, s.archive())
	require.Greater(t, s.drop(), gap[0][1], "retention passes the gap")
}

// An archive that was begun after retention has a file of kept events, and then the log.dropped event that describes them.
func TestRestoreWithoutItsBeginning_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel('jobs', 'queue', 'standard', '{}', 'test')`)
	s.exec(`select leat_core.declare_channel('news', 'stream', 'stream', '{}', 'test')`)
	s.exec(`select leat.publish('jobs', '"kept"'), leat.publish('news', '"kept"')`)
	s.endPartition()
	require.NoError(t, s.archive())
	require.Positive(t, s.drop())
	_, err := archive.Unfollow(t.Context(), s.pool)
	require.NoError(t, err)
	s.start(s.pool, s.dir+"-new")
	s.add("Ada")
	s.exec(`select leat.publish('jobs', '"new"'), leat.publish('news', '"new"')`)
	s.add("Bob")
	m, err := archivetest.Manifest(s.dir)
	require.NoError(t, err)

	for i, want := range []string{`"new" 1`, `"kept" "new" 0`} {
		file := filepath.Join(s.dir, m.Files[i].Name)
		putBack := s.save(file)
		s.flipBit(file)
		next, result := s.restored(archive.RestoreConfig{SkipDamaged: true})
		require.Contains(t, result.Missing, [2]domain.Position{m.Files[i].From, m.Files[i].To})
		require.Equal(t, want, next.drain("jobs")+" "+next.text(`select first_offset::text from leat.streams`))
		require.NoError(t, next.archive())
		require.Contains(t, next.archived(), "Bob wrote")
		putBack()
	}
}
