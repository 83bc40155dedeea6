package replication_test

import (
	osexec "os/exec"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// lose deletes the messages from an offset on, as in an earlier copy of the database. In
// the same transaction, it appends n other messages.
func (s *stream) lose(from domain.Offset, sql string, n int) {
	s.t.Helper()
	require.NoError(s.t, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `set local session_replication_role = replica`); err != nil { // a trigger forbids deletes in the log
			return err
		}
		for _, sql := range []string{
			`delete from leat.events where channel_id = $1 and stream_offset >= $2`,
			`update leat.stream_heads set next_offset = $2 where channel_id = $1`,
		} {
			if _, err := tx.Exec(ctx, sql, s.channel, from); err != nil {
				return err
			}
		}
		_, err := tx.Exec(ctx, sql, s.channel, n, keys, 0)
		return err
	}))
	s.next = from + domain.Offset(n)
}

// If a database lacks delivered messages, and has others at their offsets, the
// subscriptions end with an error.
func TestReplacedCommitsAreDetected(t *testing.T) {
	t.Parallel()
	for name, sql := range map[string]string{"messages": write, "copies": copyIn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hub, s := pointsHub(t)
			s.commit(sql, 7)
			early := s.subscribe(hub, domain.SubscribeRequest{Start: from(0), Window: 2})
			read(t, early).until(2)
			late := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
			s.commit(sql, 2)
			s.commit(sql, 3)
			late.until(12)
			point := s.subscribe(hub, domain.SubscribeRequest{Point: "p", Start: from(0)})
			read(t, point).until(12)
			hub.Interrupted()
			s.lose(9, sql, 20)
			hub.Live()
			requireCode(t, ended(t, late.sub), domain.OffsetAhead, s.at(9))
			requireCode(t, ended(t, early), domain.OffsetAhead, s.at(2))
			requireCode(t, point.Commit(ctx, none, *s.at(11)), domain.OffsetAhead, s.at(9))
			requireCode(t, ended(t, point), domain.OffsetAhead, s.at(9))

			again := read(t, s.subscribe(hub, domain.SubscribeRequest{Start: from(9)}))
			again.until(29)
			s.commit(sql, 1)
			again.until(30)
		})
	}
}

// If delivered messages are lost and their offsets reused, the hub detects it even without a WAL tail or a dropped
// connection.
func TestReplacedCommitsAreDetectedWithoutTail(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	r := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.append(12)
	r.until(12)
	s.lose(5, write, 7) // replace them with equally many messages
	requireCode(t, ended(t, r.sub), domain.OffsetAhead, s.at(5))
}

// Neither retention nor a database outage is mistaken for lost commits.
func TestNothingReplaced(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	r := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	for range 3 {
		s.append(5)
		r.until(s.next)
		hub.Interrupted()
		s.append(5)
		s.copies(5)
		hub.Live()
		r.until(s.next)
		s.trim(s.next)
	}
}

// Lost commits are detected when the database is replaced by an older copy, even if new publishes bring the stream
// back to its former length.
func TestEarlierCopyIsDetected_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	pool, err := dbtest.Connect(ctx, server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	hub := startHub(t, replication.HubConfig{Pool: pool})
	s := newStream(t, pool, "s")
	s.append(10)
	folder := ask[string](t, pool, `show data_directory`)
	earlier := filepath.Join(filepath.Dir(folder), "earlier")
	server.Kill()
	require.NoError(t, osexec.Command("cp", "-a", folder, earlier).Run())
	require.NoError(t, server.Restart(ctx))

	tl := startTail(t, pool, server.URL(), func(c *replication.TailConfig) { c.Sink = hub })
	require.Eventually(t, func() bool { return tl.State().Slot != "" && pool.Ping(ctx) == nil }, timeout, soon)
	r := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.append(5)
	r.until(15)
	server.Kill()
	require.NoError(t, osexec.Command("rm", "-r", folder).Run())
	require.NoError(t, osexec.Command("mv", earlier, folder).Run())
	require.NoError(t, server.Restart(ctx))
	require.Eventually(t, func() bool { return pool.Ping(ctx) == nil }, timeout, soon)
	s.append(20) // writes offsets 10 to 29, which extend past the reader's position
	require.Equal(t, domain.Offset(30), ask[domain.Offset](t, pool, `select next_offset from leat.stream_heads where channel_id = $1`, s.channel))
	err = ended(t, r.sub)
	requireCode(t, err, domain.OffsetAhead, s.at(10))
	require.ErrorContains(t, err, "has other messages at their offsets, from 10 on")
}
