package server

import (
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/projections/async"
	"leat/queries"
)

var modelSeed = flag.Uint64("archive-seed", 1, "the first seed of TestArchiveAgainstModel_Long")

// Random publishes, archiver and retention runs, erasures, damage, kills and restores. Only erased data may be lost, no
// erased data may remain, and the log and the archive must return the same results.
func TestArchiveAgainstModel_Long(t *testing.T) {
	t.Parallel()
	for n := range dbtest.Rounds(1, 8) {
		seed := *modelSeed + uint64(n)
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := &archiveModel{tiers: newTiers(t), random: rand.New(rand.NewPCG(seed, 0)), keys: []int{0, 1, 2, 3}, backups: map[string]func(){}}
			m.exec(`select leat_core.declare_channel('copies', 'queue', 'fifo', '{}', 'test')`)
			_, _, err := m.commands.DeclareLink(t.Context(), "test", spec.LinkSpec{Source: "q", Target: "copies"})
			require.NoError(t, err)
			steps := []func(){m.publish, m.publish, m.publish, m.ack, m.run, m.run, m.expire, m.expire, m.erase, m.erase, m.damage, m.kill, m.overlap, m.index}
			steps = append(steps, m.merge, m.merge, m.damageFilter)
			for round := range dbtest.Rounds(2, 6) {
				if round%2 == 1 {
					m.restore()
				}
				for range 2 {
					for _, i := range m.random.Perm(len(steps)) {
						steps[i]()
						m.filterIndexes()
					}
				}
				m.settle()
				m.compare()
				m.compareFilters()
			}
		})
	}
}

type archiveModel struct {
	*tiers
	random   *rand.Rand
	messages []*modelMessage
	keys     []int             // routing keys in use; an erased key is replaced
	gone     []string          // texts that must not remain anywhere
	backups  map[string]func() // restores each damaged file; nil if the log still had its events
	filters  archivetest.Filters
	merged   bool // the archive has had a shared index of filters
}

type modelMessage struct {
	id, copied           domain.MessageID
	cause                *modelMessage
	key, body, dedup, of string
	erased, pending      bool // pending: erased from the log, but not yet from the archive
}

func (m *archiveModel) pickLive() *modelMessage {
	live := slices.DeleteFunc(slices.Clone(m.messages), func(x *modelMessage) bool { return x.erased })
	if len(live) == 0 {
		return nil
	}
	return live[m.random.IntN(len(live))]
}

func (m *archiveModel) idOrCopy(x *modelMessage) domain.MessageID {
	return []domain.MessageID{x.id, x.copied}[m.random.IntN(2)]
}

func (m *archiveModel) publish() {
	for range 1 + m.random.IntN(3) {
		n := len(m.messages)
		x := &modelMessage{key: fmt.Sprintf("key-%d.", m.keys[m.random.IntN(len(m.keys))]), body: fmt.Sprintf("body-%d.", n), of: fmt.Sprintf("of-%d.", n)}
		if m.random.IntN(2) == 0 {
			x.dedup = fmt.Sprintf("dedup-%d.", n)
		}
		var causes []domain.MessageID
		if cause := m.pickLive(); cause != nil && m.random.IntN(2) == 0 {
			x.cause, causes = cause, append(causes, m.idOrCopy(cause))
		}
		const sql = `select leat.publish('q', to_json($1::text), $2, jsonb_build_object('of', $3::text), dedup_id => nullif($4, ''), caused_by => $5)
			from set_config('leat.client', $6, true)`
		require.NoError(m, m.pool.QueryRow(m.Context(), sql, x.body, x.key, x.of, x.dedup, causes, x.actor()).Scan(&x.id))
		const copied = `select message_ids[1] from leat.events where position > $1 and kind = 'message.copied' and origin_ids[1] = $1`
		require.NoError(m, m.pool.QueryRow(m.Context(), copied, x.id).Scan(&x.copied))
		m.Logf("publish %d (copy %d): %s %s %s, caused by %v", x.id, x.copied, x.body, x.key, x.dedup, causes)
		m.messages = append(m.messages, x)
	}
}

// ack acks messages in a random subset of the queues. The rest stay unacked, so that retention has to keep their
// events.
func (m *archiveModel) ack() {
	queues := []string{"{q,copies}", "{q,copies}", "{q}", "{copies}"}[m.random.IntN(4)]
	m.Log("ack", queues)
	m.exec(`select leat.nack('copies', array[receipt], 'discard', reason => p::text) from leat.poll('copies', 1) p`) // the reason quotes data that erasure must remove
	for range 3 {
		m.exec(`select leat.ack(q, array(select receipt from leat.poll(q, 10))) from unnest('` + queues + `'::text[]) q`)
	}
	m.exec(`delete from leat.dedup`) // simulates the end of the dedup window
}

func (m *archiveModel) run() { m.ran(m.archive()) }

func (m *archiveModel) ran(err error) {
	m.Log("run:", err)
	if len(m.backups) == 0 {
		require.NoError(m, err)
	}
}

func (m *archiveModel) expire() {
	m.endPartition()
	m.run()
	m.project()
	m.Log("drop:", m.drop())
}

func (m *archiveModel) index() {
	views := projections.New(m.pool, m.logger)
	require.NoError(m, views.IndexKeys(m.Context()))
	require.NoError(m, views.Snapshot(m.Context(), time.Minute))
}

// project runs the asynchronous projections, including the index of message causes, until they have caught up with the
// log.
func (m *archiveModel) project() {
	settled, err := m.store.SettledPosition(m.Context())
	require.NoError(m, err)
	ctx, stop := context.WithCancel(m.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = async.New(async.Config{Pool: m.pool, Logger: m.logger}).Run(ctx) }) // a failure surfaces in the wait below
	defer running.Wait()
	defer stop()
	eventually(m.T, m.pool, fmt.Sprintf(`count(*) = %d from leat.projections where state = 'live' and position >= %d`, len(async.All()), settled))
}

func (m *archiveModel) erase() {
	chosen := m.pickLive()
	if chosen == nil {
		return
	}
	idle := m.state().Erasures == 0
	for _, x := range m.messages {
		x.pending = x.pending && !idle
	}
	request := m.requestFor(chosen)
	m.Logf("erase %d: ids %v, headers %s, by key %t, with effects %t", chosen.id, request.IDs, request.Headers, request.RoutingKey != nil, request.WithEffects)
	var erased []*modelMessage
	selected := map[*modelMessage]bool{}
	for _, x := range m.messages { // one pass is enough: a message precedes those that it caused
		selected[x] = x == chosen || request.RoutingKey != nil && x.key == chosen.key && !x.erased || request.WithEffects && selected[x.cause]
		if selected[x] && !x.erased {
			erased = append(erased, x)
		}
	}
	if request.WithEffects {
		m.project()
	}
	if idle && len(m.backups) == 0 {
		require.Len(m, erased, m.dryRun(request))
	}
	if _, err := m.commands.Erase(m.Context(), request); err != nil {
		require.NotEmpty(m, m.backups, err)
		require.ErrorIs(m, err, &domain.Error{Code: domain.ArchiveDamaged}) // a rejected erasure must have changed nothing
		return
	}
	for _, x := range erased {
		x.erased, x.pending, m.gone = true, true, append(m.gone, x.body, x.of, "dedup"+strings.TrimPrefix(x.body, "body"))
	}
	if i := slices.IndexFunc(m.keys, func(k int) bool { return fmt.Sprintf("key-%d.", k) == chosen.key }); request.RoutingKey != nil {
		m.keys[i], m.gone = slices.Max(m.keys)+1, append(m.gone, chosen.key)
	}
}

func (m *archiveModel) requestFor(chosen *modelMessage) commands.EraseRequest {
	request := commands.EraseRequest{WithEffects: m.random.IntN(2) == 0, FindEffects: m.queries.Effects}
	switch m.random.IntN(3) {
	case 0:
		request.IDs = []domain.MessageID{m.idOrCopy(chosen)}
	case 1:
		request.Headers = fmt.Appendf(nil, `{"of": %q}`, chosen.of)
	default:
		request.RoutingKey = &chosen.key
		// A routing key still matches an erased message until its archive file is rewritten. In that case, do not
		// cascade the erasure to the messages that it caused, because the model cannot predict the result.
		if slices.ContainsFunc(m.messages, func(x *modelMessage) bool { return x.pending && x.key == chosen.key }) {
			request.WithEffects = false
		}
	}
	return request
}

// dryRun returns how many messages a request would erase from the log and the archive.
func (m *archiveModel) dryRun(r commands.EraseRequest) int {
	plan, _, err := m.queries.PlanErasure(m.Context(), archive.Selection{MessageIDs: r.IDs, RoutingKey: r.RoutingKey, Headers: r.Headers, WithEffects: r.WithEffects})
	require.NoError(m, err)
	for _, x := range plan.Messages {
		r.Archived = append(r.Archived, commands.ArchivedMessage{MessageID: x.MessageID, Channel: x.Channel, Effect: x.Effect})
	}
	r.DryRun = true
	counted, err := m.commands.Erase(m.Context(), r)
	require.NoError(m, err)
	return int(counted.Messages + counted.Archived)
}

// overlap erases messages in the middle of an archiver run.
func (m *archiveModel) overlap() { m.ran(m.archiveFrom(&interrupted{m.source(), m.erase})) }

// listed returns the files of the manifest, whether or not they exist.
func (m *archiveModel) listed() []archive.File {
	manifest, _ := archivetest.Manifest(m.dir)
	return manifest.Files
}

// damage corrupts a random archive file. It keeps a backup only if retention has begun to drop the file's events from
// the log. Otherwise the broker is expected to repair the file from the log.
func (m *archiveModel) damage() {
	files := m.listed()
	if len(files) == 0 {
		return
	}
	f := files[m.random.IntN(len(files))]
	if _, damaged := m.backups[f.Name]; damaged {
		return
	}
	state, err := (&eventstore.Retention{Store: m.store}).State(m.Context())
	require.NoError(m, err)
	path, how := filepath.Join(m.dir, f.Name)+[]string{"", "", ".tree"}[m.random.IntN(3)], m.random.IntN(3)
	if m.backups[f.Name] = nil; f.From < state.Begin {
		m.backups[f.Name] = m.save(path)
	}
	m.Logf("damage %s in way %d; the log begins at %d", filepath.Base(path), how, state.Begin)
	switch how {
	case 0:
		m.flipBit(path)
	case 1:
		require.NoError(m, os.Truncate(path, 20))
	default:
		require.NoError(m, os.Remove(path))
	}
}

// dying wraps the archiver's event source. It simulates an archiver crash by ending the calling goroutine just before
// or after a chosen method call.
type dying struct {
	logSource
	left *int
}

func (d dying) step() {
	if *d.left--; *d.left < 0 {
		runtime.Goexit()
	}
}

func (d dying) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	defer d.step()
	return d.logSource.Copy(ctx, w, from, to, kept)
}

func (d dying) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	d.step()
	defer d.step()
	return d.logSource.Note(ctx, r)
}

func (d dying) Erase(ctx context.Context, actor, reason string, ids []domain.MessageID) error {
	defer d.step()
	return d.logSource.Erase(ctx, actor, reason, ids)
}

func (m *archiveModel) kill() {
	m.erase()
	left := m.random.IntN(14)
	m.Logf("kill a run after %d steps", left)
	follower, err := archive.Follow(m.Context(), m.pool, dying{m.source(), &left}, m.dir, time.Microsecond)
	require.NoError(m, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = follower.Run(m.Context()) // ignore the error: the next archiver run must recover from any outcome
	}()
	<-ended
	m.start(m.pool, m.dir)
}

// settle restores damaged archive files from their backups, and lets the archiver finish all remaining work.
func (m *archiveModel) settle() {
	m.Log("settle")
	for _, f := range m.listed() {
		if putBack := m.backups[f.Name]; putBack != nil {
			putBack()
		}
	}
	clear(m.backups)
	m.run()
	m.scrub()
	m.run()
	require.Equal(m, []int{0, 0}, []int{m.state().Erasures, m.state().DamagedFiles})
}

// restore continues the test with a database that is restored from the archive.
func (m *archiveModel) restore() {
	m.Log("restore")
	original, pool := m.archiver.follower, dbtest.NewEmpty(m.T)
	_, err := Restore(m.Context(), Config{DatabaseURL: dbtest.URL(pool), Logger: m.logger}, archive.RestoreConfig{Dir: m.dir})
	require.NoError(m, err)
	m.start(pool, m.dir)
	require.ErrorContains(m, m.archive(), "--takeover")
	require.NoError(m, m.store.TakeOverArchive(m.Context()))
	m.run()
	before := m.files()
	require.ErrorContains(m, original.Run(m.Context()), "another log")
	require.Equal(m, before, m.files())

	// The restored log again has the events that retention had dropped, so the broker can repair even the oldest
	// archive file.
	first := m.listed()[0].Name
	m.flipBit(filepath.Join(m.dir, first))
	m.backups[first] = nil
}

func (m *archiveModel) compare() {
	m.index() // updating the index removes the hashes of events that retention has dropped
	m.project()
	text := m.archived() // also verifies that the archive's indexes match its files
	for name := range m.files() {
		listed := slices.ContainsFunc(m.listed(), func(f archive.File) bool { return strings.HasPrefix(name, f.Name) })
		require.True(m, listed || archivetest.IsSharedIndex(name) || name == "lock" || name == "manifest.json", "%s is left over", name)
	}
	rows, _ := m.pool.Query(m.Context(), `
		select query_to_xml(format('select t::text from only %s t', c.oid::regclass), false, false, '')::text
		from pg_class c where c.relnamespace = 'leat'::regnamespace and c.relkind = 'r'`)
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(m, err)
	for line := range strings.Lines(text + strings.Join(tables, "\n")) {
		for _, gone := range m.gone {
			require.False(m, strings.Contains(line, gone) || strings.Contains(line, hex.EncodeToString([]byte(gone))), "%s remains in %s", gone, line)
		}
	}
	var hashed []string
	require.NoError(m, m.pool.QueryRow(m.Context(), `
		select array_agg(g) from unnest($1::text[]) g, leat.key_pages p, unnest(p.entries) e
		where e >> 36 in (leat_core.key_entry(leat_core.key_term(g), 0, 0) >> 36, leat_core.key_entry(leat_core.dedup_term(g), 0, 0) >> 36)`, m.gone).Scan(&hashed))
	require.Empty(m, hashed, "the key index has their hashes")
	reader, err := archive.NewReader(m.Context(), m.dir)
	require.NoError(m, err)
	for tier, q := range map[string]*queries.Queries{"the broker": m.queries, "the archive": queries.OfArchive(reader)} {
		for _, x := range m.messages {
			m.compareMessage(q, x, fmt.Sprintf("message %d in %s", x.id, tier))
		}
		for key := range slices.Max(m.keys) + 1 {
			m.compareKey(q, fmt.Sprintf("key-%d.", key), tier)
		}
	}
}

func (m *archiveModel) compareMessage(q *queries.Queries, x *modelMessage, what string) {
	for _, id := range []domain.MessageID{x.id, x.copied} {
		got, err := q.Message(m.Context(), id)
		require.NoError(m, err, what)
		if x.erased {
			require.Empty(m, string(got.Payload), what)
		} else {
			require.Equal(m, []string{`"` + x.body + `"`, x.key}, []string{string(got.Payload), got.RoutingKey}, what)
		}
	}
	var want, got []domain.MessageID
	descends := map[*modelMessage]bool{}
	for _, other := range m.messages {
		if descends[other] = other == x || descends[other.cause]; descends[other] {
			want = append(want, other.id, other.copied)
		}
	}
	flow, err := q.Flow(m.Context(), x.id, queries.FlowFilter{Scope: queries.FlowDescendants, Limit: queries.MaxLimit})
	require.NoError(m, err, what)
	for _, member := range flow.Messages {
		got = append(got, member.ID)
	}
	require.Equal(m, want, got, "the flow of %s", what)
}

func (m *archiveModel) compareKey(q *queries.Queries, key, tier string) {
	found, err := q.Find(m.Context(), queries.FindFilter{RoutingKey: &key, Limit: queries.MaxLimit}, nil)
	require.NoError(m, err)
	for _, x := range m.messages { // an erased message keeps its key if other messages share it
		listed := slices.ContainsFunc(found.Messages, func(f queries.Message) bool { return f.OriginID == x.id })
		if !x.erased || x.key != key || slices.Contains(m.gone, key) {
			require.Equal(m, !x.erased && x.key == key, listed, "message %d under %s in %s", x.id, key, tier)
		}
	}
}
