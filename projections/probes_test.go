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
