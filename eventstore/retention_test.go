package eventstore_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
)

// smallPartition is the number of positions per partition in these tests. It is also the smallest size of a hash chain
// seal.
const smallPartition = 1024

// newSmallLog returns a log with small partitions.
func newSmallLog(t *testing.T) *chain {
	t.Helper()
	c := newChain(t)
	dbtest.Partitions(t, c.pool, smallPartition)
	c.exec(`select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	return c
}

// fill fills the current partition with messages that are settled.
func (c *chain) fill() {
	c.t.Helper()
	c.exec(`insert into leat.events (kind, channel_id, actor, routing_key, payload)
		select 'message.published', 1000, 'test', '', 'x' from generate_series(1, $1 - (select last_value % $1 from leat.position_seq) + 1)`, smallPartition)
	c.exec(`select leat_core.make_partitions($1), leat_core.close_partitions()`, smallPartition)
}

func (c *chain) retention() *eventstore.Retention {
	return &eventstore.Retention{Store: c.store, Age: time.Nanosecond}
}

func (c *chain) drop() domain.Position {
	c.t.Helper()
	to, err := c.retention().Drop(c.t.Context())
	require.NoError(c.t, err)
	return to
}

// pins returns the reasons that keep the first partition.
func (c *chain) pins() (what []string) {
	c.t.Helper()
	state, err := c.retention().State(c.t.Context())
	require.NoError(c.t, err)
	for _, p := range state.Partitions[0].Pins {
		what = append(what, p.What)
	}
	return what
}

// whole checks that the queue tables match the events that remain in the log, and rebuilds them from those events.
func (c *chain) whole() {
	c.t.Helper()
	c.exec(`select leat.make_partitions()`)
	views := projections.New(c.pool, slog.New(slog.DiscardHandler))
	for range 2 {
		for _, fromCheckpoint := range []bool{true, false} {
			differences, err := views.Verify(c.t.Context(), fromCheckpoint, 5)
			require.NoError(c.t, err)
			require.Empty(c.t, differences)
		}
		_, err := views.Rebuild(c.t.Context(), 0)
		require.NoError(c.t, err)
	}
}

// Retention deletes partitions that nothing needs. The rest of the log is enough for
// queues, streams and points.
func TestRetention(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	c.exec(`select leat_core.declare_point('s', 'p', 1, 'earliest', null, null, null, 'test'),
		leat_core.declare_point('s', 'g', 3, 'earliest', null, null, null, 'test')`)
	c.exec(`select leat.publish_batch('s', array['a', 'bb', 'ccc']::bytea[])`)
	c.exec(`select leat_core.commit_points(array[p.channel_id], array[p.name], array[p.partition], '{1}', '{null}', '{null}', '{test}')
		from leat.point_cursors p where p.partition = 0`)
	c.exec(`select leat.create_point('s', 'f', '{"pattern": "#"}'), leat.skip_point('s', 'f', 0), leat_core.set_match('s', 'g', '{"pattern": "a"}', 'test')`)
	c.exec(`select leat_core.share_point('s', 'g', 6, true, 'test')`)
	c.exec(`select leat_core.alter_channel('s', '{"retention_messages": 1}', 'test'), leat_core.trim_streams(10)`)
	c.exec(`select leat.publish('q', 'x')`)
	c.exec(`select leat.ack('q', array(select receipt from leat.poll('q')))`)
	c.exec(`select leat_core.checkpoint(0)`)
	for range 3 {
		c.fill()
	}
	require.Equal(t, []string{"stream", "checkpoint"}, c.pins())
	c.exec(`select leat.publish_batch('s', array['dddd']::bytea[]), leat_core.trim_streams(10)`)
	require.Equal(t, []string{"checkpoint"}, c.pins())

	to := c.drop()
	require.EqualValues(t, 3*smallPartition, to)
	c.whole()
	c.exec(`select leat.publish_batch('s', array['e']::bytea[]), leat_core.share_point('s', 'g', 12, null, 'test')`)
	c.whole()
}

// Retention keeps the events that a projection has not read yet, but keeps none for an open circuit.
func TestRetentionPins(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test'); select leat.open_circuit('f', 'k')`)
	c.exec(`insert into leat.projections (name, generation, version, state) values ('p', 1, 1, 'live')`)
	c.fill()
	require.Equal(t, []string{"projection"}, c.pins())
	require.Zero(t, c.drop())
	c.exec(`delete from leat.projections`)
	require.NotZero(t, c.drop())
	c.whole()
	require.EqualValues(t, 1, c.number(`select count(*) from leat.circuits where state = 'open'`))
}

// A copy needs the event of the original message. This also holds for a copy that is made
// while retention checks the log.
func TestRetentionKeepsOrigins_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('r', 'queue', 'standard', '{}', 'test')`)
	var id int64
	require.NoError(t, c.pool.QueryRow(t.Context(), `select leat.publish('q', 'x')`).Scan(&id))
	c.exec(`select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`)
	c.fill()
	c.exec(`select leat.recover('q', array[$1::bigint], target => 'r')`, id)
	c.fill()
	require.Equal(t, []string{"messages"}, c.pins())
	tx, err := c.pool.Begin(t.Context())
	require.NoError(t, err)
	var event *int64
	err = tx.QueryRow(t.Context(), `select leat_core.drop_log($1, $1, '{1}', '{}')`, smallPartition).Scan(&event)
	require.NoError(t, tx.Rollback(t.Context()))
	require.NoError(t, err)
	require.Nil(t, event)
	require.NotZero(t, c.drop())
	require.EqualValues(t, 1, c.number(`select count(payload) from leat.events where position = $1`, id))
	c.exec(`select leat.ack('r', array(select receipt from leat.poll('r')))`)
	require.NotZero(t, c.drop())
	c.whole()
}

// A republish keeps the partitions and payloads that it still has to read, until it is
// complete, or has made no progress for a day.
func TestRetentionKeepsRepublishes_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('e', 'stream', 'stream', '{}', 'test'), leat_core.declare_channel('to', 'queue', 'standard', '{}', 'test')`)
	start := func(source string) {
		c.exec(`select leat_core.begin_republish(leat_core.plan_republish($1, 'to', null, null, null, null, null, null, null, 0, 'test'), 'test')`, source)
	}
	over := []string{`update leat.republishes set finished = true`, `update leat.republishes set changed_at = changed_at - interval '25 hours'`}

	for _, over := range over {
		c.exec(`select leat.publish('q', 'x')`)
		c.exec(`select leat.ack('q', array(select receipt from leat.poll('q')))`)
		start("q")
		c.fill()
		require.Equal(t, []string{"republish"}, c.pins())
		require.Zero(t, c.drop())
		c.exec(over)
		require.NotZero(t, c.drop())
	}

	// Republish from a stream that retains only its last message, so that only the republish needs the earlier ones.
	c.exec(`select leat.publish_batch('e', array['a', 'b']::bytea[])`)
	c.exec(`select leat.declare_link('e', 'to', 'all', null, null, null, null, null, null)`)
	c.exec(`select leat.publish('e', 'c')`)
	c.exec(`select leat.ack('to', array(select receipt from leat.poll('to')))`)
	start("e")
	c.exec(`select leat_core.alter_channel('e', '{"retention_messages": 1}', 'test')`)
	c.fill()
	c.exec(`select leat.publish('e', 'd'), leat_core.trim_streams(10)`)
	require.Equal(t, []string{"republish"}, c.pins())
	c.exec(`update leat.republishes set next = 3 where not finished`)
	require.Empty(t, c.pins())
	c.exec(`update leat.republishes set finished = true`)

	// Republish a copy whose payload is stored with its original, in an older partition.
	require.NotZero(t, c.drop())
	c.exec(`select leat.publish('q', 'x')`)
	c.exec(`select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`)
	c.fill()
	c.exec(`select leat.recover('q', array(select max(position) from leat.events where kind = 'message.published'), target => 'to')`)
	c.exec(`select leat.ack('to', array(select receipt from leat.poll('to', 100)))`)
	require.NotContains(t, c.pins(), "republish")
	start("to")
	c.exec(`update leat.republishes set next = (select max(position) from leat.events where kind = 'message.copied') where not finished`)
	require.Contains(t, c.pins(), "republish")
}

// The chain of seals continues after retention has deleted partitions, but reports a
// partition that a user has deleted. Partitions stay if they are not sealed, or not
// archived although they must be.
func TestRetentionAndChain_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	retention := c.retention()
	retention.Sealed, retention.Archived = true, true
	for range 4 {
		c.fill()
	}
	to, err := retention.Drop(t.Context())
	require.NoError(t, err)
	require.Zero(t, to)
	state, err := retention.State(t.Context())
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(state.Partitions[0].Pins, func(p domain.LogPin) bool { return p.What == "unsealed" }))
	require.NoError(t, c.store.SealAll(t.Context(), 0))
	before := c.verify(nil)
	c.exec(`select leat_core.append('log.archived', null, 'test', '{}', '{"from": 1, "to": 1500}')`)
	c.exec(`select leat_core.append('log.archived', null, 'test', '{}', '{"from": 1501, "to": 2048}')`)
	to, err = retention.Drop(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 2*smallPartition, to)

	c.append(10)
	require.NotNil(t, c.seal())
	after := c.verify(&before.End.Digest)
	require.Empty(t, after.Faults)
	require.True(t, after.Met)
	require.Less(t, after.Events, before.Events)

	c.exec(`drop table leat.events_` + "2049")
	kinds, faults := c.faults()
	require.Contains(t, kinds, domain.FaultRemoved)
	require.EqualValues(t, 2*smallPartition+1, faults[0].From)
}

// While a user's long transaction prevents the deletion of a partition, other clients
// can still publish.
func TestRetentionDoesNotWait_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.fill()
	open, err := c.pool.Begin(context.Background())
	require.NoError(t, err)
	_, err = open.Exec(t.Context(), `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	_, err = c.retention().Drop(t.Context())
	require.ErrorIs(t, err, &domain.Error{Code: domain.Busy})
	require.NoError(t, open.Commit(t.Context()))
	require.NotZero(t, c.drop())
	c.whole()
}

// Under load, seals and the archiver's verifications overlap. Retention waits for the running ones, and new ones wait for it.
func TestRetentionPausesSealsAndVerifications_Long(t *testing.T) {
	t.Parallel()
	c, ctx := newSmallLog(t), t.Context()
	c.fill()
	require.NoError(t, c.store.SealAll(ctx, 0))
	scanning, finish := context.WithCancel(ctx)
	defer finish()
	var running errgroup.Group
	awaitScanLock := func(condition string) {
		require.Eventually(t, func() (found bool) {
			sql := `select exists (select from pg_locks l join pg_database d on d.oid = l.database
				where datname = current_database() and classid = leat_core.lock_class('drop')::oid and objid = 2 and ` + condition + `)`
			return c.pool.QueryRow(ctx, sql).Scan(&found) == nil && found
		}, time.Minute, 10*time.Millisecond, condition)
	}
	running.Go(func() error { return c.store.ScanUntil(ctx, scanning.Done()) })
	awaitScanLock("granted")
	var dropped domain.Position
	running.Go(func() (err error) {
		dropped, err = c.retention().Drop(ctx)
		return err
	})
	awaitScanLock("not granted")
	c.exec(`select leat.publish('q', 'publishes go on')`)
	require.Nil(t, c.seal())
	limited, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	_, err := c.store.VerifyChain(limited, domain.ChainPoint{}, nil)
	require.Error(t, err, "a verification has not waited")
	finish()
	require.NoError(t, running.Wait())
	require.NotZero(t, dropped)
	require.NotNil(t, c.seal())
	c.whole()
}

// Retention can drop a partition that was ended before it was full, even if the log has a hash chain.
func TestRetentionAfterEarlyEnd_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.store.PartitionAge = time.Microsecond
	c.exec(`select leat.publish('q', 'x')`)
	c.exec(`select leat.ack('q', array(select receipt from leat.poll('q')))`)
	require.NotNil(t, c.seal())
	require.NoError(t, c.store.EndPartition(t.Context()))
	require.Zero(t, c.drop(), "its last positions are not sealed")
	c.exec(`select leat.publish('q', 'y')`)
	require.NoError(t, c.store.SealAll(t.Context(), 0))
	require.EqualValues(t, smallPartition, c.drop())
	c.whole()
}

// A page whose events retention has dropped is no fault of the log.
func TestRetentionOvertakesAVerification(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.seal()
	page := c.verify(nil)
	c.fill()
	require.NoError(t, c.store.SealAll(t.Context(), 0))
	dropped := c.drop()
	_, err := c.store.VerifyChain(t.Context(), page.End, nil)
	var gone *domain.Error
	require.ErrorAs(t, err, &gone)
	require.Equal(t, domain.EventsGone, gone.Code)
	require.Equal(t, dropped+1, gone.First)
	require.Empty(t, c.verify(nil).Faults)
}
