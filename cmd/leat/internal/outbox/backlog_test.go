package outbox

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// A batch costs the same behind deleted rows that an old snapshot keeps, and beside a channel that is held back.
func TestBatchReadsOnlyItsRows(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), "")
	f := a.connected()
	a.exec(`analyze leat.outbox`) // as it usually is: empty
	_, err := a.begin().Exec(t.Context(), `select pg_current_xact_id()`)
	require.NoError(t, err)
	forward := func() {
		for range 2 {
			p, _, err := f.advance(t.Context(), true)
			require.NoError(t, err)
			f.outcome = &mark{Token: p.token}
		}
	}
	const fillSQL = `insert into leat.outbox (channel, size, payload, routing_key, content_type, priority)
		select $1, 1, '1', '', 'a/b', 0 from generate_series(1, 2000)`
	a.exec(fillSQL, "held")
	a.exec(`insert into leat.outbox_refusals values ('held', 1, '', 1, now(), now() + interval '1h')`)
	a.exec(fillSQL, "q")
	forward()

	a.exec(fillSQL, "held")
	forward()
	a.publish("q", "1")
	require.NoError(t, locked(t.Context(), f.conn, func(tx pgx.Tx) error {
		read := func() (entries int) {
			require.NoError(t, tx.QueryRow(t.Context(), `select sum(pg_stat_get_xact_tuples_returned(c))
				from unnest('{leat.outbox,leat.outbox_pkey,leat.outbox_xid}'::regclass[]) c`).Scan(&entries))
			return entries
		}
		before := read()
		rows, err := f.backlog.next(t.Context(), tx)
		require.NoError(t, err)
		require.Len(t, rows, 1)
		require.NoError(t, deleteRows(t.Context(), tx, partsOf(rows)))
		require.InDelta(t, 5, read()-before, 3)
		return nil
	}))
}

// PostgreSQL keeps the plans that it has made while the table was empty.
func TestBurstAfterAVacuumReadsOnlyTheBatch(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), "")
	f := a.connected()
	for i := range 20 {
		if i == 10 {
			a.exec(`vacuum analyze leat.outbox`)
		}
		a.publish("q", "1")
		for range 2 {
			p, _, err := f.advance(t.Context(), true)
			require.NoError(t, err)
			f.outcome = &mark{Token: p.token}
		}
	}
	a.exec(`insert into leat.outbox (channel, size, payload, routing_key, content_type, priority)
		select 'q' || n % 2, 1, '1', '', 'a/b', 0 from generate_series(1, 4000) n`)
	f.backlog.limit = 100
	require.NoError(t, locked(t.Context(), f.conn, func(tx pgx.Tx) error {
		read := func() (entries int) {
			require.NoError(t, tx.QueryRow(t.Context(), `select sum(pg_stat_get_xact_tuples_returned(c))
				from unnest('{leat.outbox,leat.outbox_pkey}'::regclass[]) c`).Scan(&entries))
			return entries
		}
		before := read()
		rows, err := f.backlog.next(t.Context(), tx)
		require.NoError(t, err)
		require.Len(t, rows, 100)
		require.NoError(t, deleteRows(t.Context(), tx, partsOf(rows)))
		require.Less(t, read()-before, 400)
		return nil
	}))
}
