package projections_test

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// G4, G5: no probe overtakes a message that was being published when the circuit opened, even if publishers keep the key busy.
func TestG4G5LateArrivalIsProbedFirst(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	whilePublishing := func(payload, sql string, args ...any) {
		require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(t.Context(), `select leat.publish('f', $1::text, 'k')`, payload)
			exec(t, pool, sql, args...)
			return err
		}))
	}
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test'), leat_core.declare_channel('d', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('f', 'create'::text, 'k')`)
	var receipt, probe string
	require.NoError(t, pool.QueryRow(t.Context(), `select receipt from leat.poll('f', 1, '1 hour')`).Scan(&receipt))
	whilePublishing("pay", `select leat.nack('f', array[$1], 'deadLetter')`, receipt)
	exec(t, pool, `select leat.publish('f', 'ship'::text, 'k')`)
	exec(t, pool, `select leat.recover('f', array(select message_id from leat.dead_letters where reason = 'rejected'), target => 'd')`)
	exec(t, pool, `update leat.circuits set probe_at = clock_timestamp()`)
	whilePublishing("bill", `select leat.sweep(null)`)
	require.NoError(t, pool.QueryRow(t.Context(), `select convert_from(payload, 'UTF8') from leat.poll('f')`).Scan(&probe))
	require.Equal(t, "pay", probe)
}

// G4, G5: a message that was recovered to follow a probe does not overtake it when a third one reopens the circuit.
func TestG4G5RecoveredFollowsTheProbe(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	const recoverLast = `select leat.recover('f', array(select max(message_id) from leat.dead_letters), `
	for _, sql := range []string{
		`select leat_core.declare_channel('f', 'queue', 'fifo', '{"dead_letter_expired": true}', 'test')`,
		`select leat.publish_batch('f', array['create', 'pay', 'ship'], array['k', 'k', 'k'])`,
		`select leat.nack('f', array(select receipt from leat.poll('f', 1)), 'deadLetter')`,
		`update leat.circuits set probe_at = clock_timestamp()`,
		`select leat.sweep(null)`,
		`select leat.release('f', array(select receipt from leat.poll('f', 1)), '1 hour')`,
		recoverLast + `'1 microsecond', overtake => true)`,
		recoverLast + `null, overtake => true)`,
		`select leat.sweep(null)`,
	} {
		exec(t, pool, sql)
	}
	var reasons []string
	require.NoError(t, pool.QueryRow(t.Context(), `select array_agg(reason order by message_id) from leat.dead_letters`).Scan(&reasons))
	require.Equal(t, []string{"circuit_open", "circuit_open", "expired"}, reasons)
}

// G5: a key goes on although a message has yet to be held when its cool-down ends.
func TestG5ProbeAfterALateArrival(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat.publish('f', 'create'::text, 'k')`)
	require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(t.Context(), `select leat.publish('f', 'pay'::text, 'k')`)
		exec(t, pool, `select leat.nack('f', array(select receipt from leat.poll('f', 1, '1 hour')), 'deadLetter')`)
		return err
	}))
	exec(t, pool, `update leat.circuits set probe_at = clock_timestamp()`)
	exec(t, pool, `select leat.sweep(null)`)
	var probe string
	require.NoError(t, pool.QueryRow(t.Context(), `select convert_from(payload, 'UTF8') from leat.poll('f')`).Scan(&probe))
	require.Equal(t, "create", probe)
}

// Verification finds the keys that have lost their lanes under release 1.8.0, and the sweeper repairs them after the upgrade.
func TestLostLanesAreFoundAndMended(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	for _, sql := range []string{
		`select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`,
		`select leat.publish('f', 'probe'::text, 'c')`,
		`select leat.nack('f', array(select receipt from leat.poll('f', 1, '1 hour')), 'deadLetter')`,
		`update leat.circuits set probe_at = clock_timestamp()`,
		`select leat.sweep(null)`,
		`select leat.publish_batch('f', array['ready', 'hidden'], array['', 'b'])`,
		`delete from leat.lanes`,
		`select leat.publish_batch('f', array['sound', 'newer'], array['a', 'b'])`,
		`insert into leat.lane_checks (channel_id) select (leat_core.live_channel('f')).id`,
	} {
		exec(t, pool, sql)
	}
	texts := func(sql string) (found []string) {
		require.NoError(t, pool.QueryRow(t.Context(), `select array(`+sql+`)`).Scan(&found))
		return found
	}
	const brokenSQL = `select log ->> 'routing_key' from leat_core.verify_lanes() order by 1`
	require.Equal(t, []string{"", "b", "c"}, texts(brokenSQL))
	exec(t, pool, `select leat_core.mend_lanes(clock_timestamp(), 2)`)
	require.Equal(t, []string{"b", "c"}, texts(brokenSQL))
	exec(t, pool, `select leat.sweep(null)`)
	require.Empty(t, texts(brokenSQL))
	require.Empty(t, texts(`select next_key from leat.lane_checks`))
	require.Equal(t, []string{"probe", "ready", "hidden", "sound", "newer"}, texts(`select convert_from(payload, 'UTF8') from leat.poll('f', 10) order by message_id`))
}
