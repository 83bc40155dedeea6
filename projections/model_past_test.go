package projections_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// remembered is the content of the queue tables at a position.
type remembered struct {
	position int64
	queues   []int32
	runs     []string
	circuits []queries.Circuit
}

// viewNowSQL and viewThenSQL leave out expiries, which model.age rewrites in past events.
const viewNowSQL = `
	select format('%s %s %s %s %s %s %s %s %s', r.channel_id, i.id, coalesce(i.origin, i.id), greatest(r.state, 1::smallint), r.deliveries,
		r.delivery, r.owner, r.cause - 'expiresAt', r.died_at)
	from leat.queue_runs r
	cross join lateral unnest(r.ids, r.origins) i (id, origin)
	order by r.channel_id, i.id`

const viewThenSQL = `
	select format('%s %s %s %s %s %s ', f.channel_id, f.id, coalesce(f.origin, f.id), greatest(f.state, 1::smallint), f.deliveries, f.delivery)
		|| case when f.gone then 'gone' else format('%s %s %s', f.owner, f.cause - 'expiresAt', f.died_at) end
	from leat_core.messages_at($1, null, $2) f
	order by f.channel_id, f.id`

func (m *model) texts(t *rapid.T, sql string, args ...any) []string {
	rows, err := m.pool.Query(context.Background(), sql, args...)
	require.NoError(t, err)
	texts, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return texts
}

// remember stores the present content of the queue tables.
func (m *model) remember(t *rapid.T) {
	var r remembered
	require.NoError(t, m.pool.QueryRow(context.Background(), `
		select leat_core.settled_position(), array(select id from leat.channels where kind = 'queue' and deleted_at is null)`).Scan(&r.position, &r.queues))
	var err error
	r.runs = m.texts(t, viewNowSQL)
	r.circuits, _, err = queries.New(m.pool).Circuits(context.Background(), queries.CircuitsFilter{})
	require.NoError(t, err)
	for i := range r.circuits {
		r.circuits[i].Dead = nil // documented as absent in the past
		r.circuits[i].Counts = nil
	}
	m.past = append(m.past, r)
}

// snapshot takes the snapshots that are due, and one more at a random recent position, which may fall between two
// events of one transaction.
func (m *model) snapshot(t *rapid.T) {
	require.NoError(t, m.views.Snapshot(context.Background(), 0))
	m.exec(t, `select leat_core.take_snapshot(leat_core.settled_position() - $1)`, rapid.IntRange(0, 12).Draw(t, "positions before the end"))
}

// checkPast computes the state at some of the remembered log positions from the snapshots, and compares it with the
// stored content and with a full replay. Of a message whose events retention has dropped, only the state is known.
func (m *model) checkPast(t *rapid.T) {
	m.snapshot(t)
	require.Empty(t, m.texts(t, `select d::text from leat_core.verify_snapshots() d`))
	for range min(3, len(m.past)) {
		r := rapid.SampledFrom(m.past).Draw(t, "position")
		circuits, _, err := queries.New(m.pool).Circuits(context.Background(), queries.CircuitsFilter{AsOf: &queries.Moment{Position: domain.Position(r.position)}})
		if errors.Is(err, &domain.Error{Code: domain.EventsGone}) {
			continue
		}
		require.NoError(t, err)
		then := m.texts(t, viewThenSQL, r.position, r.queues)
		require.Len(t, then, len(r.runs), "messages as of %d", r.position)
		for i, message := range then {
			if known, gone := strings.CutSuffix(message, "gone"); !gone || !strings.HasPrefix(r.runs[i], known) {
				require.Equal(t, r.runs[i], message, "as of %d", r.position)
			}
		}
		require.Empty(t, m.texts(t, snapshotErrorsSQL, r.position), "as of %d", r.position)
		require.Equal(t, r.circuits, circuits, "circuits as of %d", r.position)
	}
}

// The state at a position includes a circuit that was open there. This also holds if the
// event that opened the circuit has left the log, and the circuit has closed since.
func TestCircuitsOfThePastOutliveTheLog_Long(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, modelPartition)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat.open_circuit('f', 'k')`)
	exec(t, pool, `select setval('leat.position_seq', last_value + $1) from leat.position_seq`, modelPartition)
	exec(t, pool, `select leat_core.make_partitions($1), leat_core.close_partitions()`, modelPartition)
	exec(t, pool, `select leat.publish('f', '1', 'other')`)
	exec(t, pool, `select leat_core.checkpoint(0)`)
	var then int64
	require.NoError(t, pool.QueryRow(ctx, `select leat_core.settled_position()`).Scan(&then))
	exec(t, pool, `select leat.close_circuit('f', 'k')`)
	begin, err := (&eventstore.Retention{Store: eventstore.New(pool), Age: 1}).Drop(ctx)
	require.NoError(t, err)
	require.Positive(t, begin)
	var open string
	require.NoError(t, pool.QueryRow(ctx, `
		select string_agg(k.routing_key || ' ' || k.state || ' ' || k.reason, ',')
		from leat_core.fold_circuits($1, array(select id from leat.channels)) k`, then).Scan(&open))
	require.Equal(t, "k open by hand", open)
}

// A circuit that is opened again keeps the time of its first opening, also if an earlier release has written its events.
func TestPastCircuitsKeepTheirOpening(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"circuit_cool_down": "1 hour"}', 'test')`)
	exec(t, pool, `select leat.open_circuit('f', 'k'), leat.close_circuit('f', 'k'), leat.publish('f', '1', 'k')`)
	for range 3 {
		exec(t, pool, `select leat.nack('f', array(select receipt from leat.poll('f', 1)), 'deadLetter')`)
		exec(t, pool, `select leat_core.try_probe(c, clock_timestamp()), leat_core.hold_lanes(c.channel_id, '{k}') from leat.circuits c`)
		exec(t, pool, `select leat_core.free_lanes(clock_timestamp(), array[c.channel_id], '{k}') from leat.circuits c`)
		exec(t, pool, `select leat_core.take_snapshot(leat_core.settled_position())`)
	}
	require.Equal(t, []string{"4"}, texts(t, pool, `select count(*)::text from leat.events where kind = 'circuit.opened'`))
	q := queries.New(pool)
	live, _, err := q.Circuits(t.Context(), queries.CircuitsFilter{})
	require.NoError(t, err)
	live[0].Dead = nil
	live[0].Counts = nil
	var now queries.Moment
	require.NoError(t, pool.QueryRow(t.Context(), `select leat_core.settled_position()`).Scan(&now.Position))
	for range 2 {
		past, _, err := q.Circuits(t.Context(), queries.CircuitsFilter{AsOf: &now})
		require.NoError(t, err)
		require.Equal(t, live, past)
		exec(t, pool, `set local session_replication_role = replica; update leat.events set data = data - 'openedAt' where data ? 'openedAt'`)
	}
}
