package outbox

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// connected returns a forwarder without a broker.
func (a *app) connected() *forwarder {
	f, err := newForwarder(a.t.Context(), Config{Name: a.name, From: dbtest.URL(a.db)})
	require.NoError(a.t, err)
	a.t.Cleanup(func() { _ = f.conn.Close(a.t.Context()) })
	return f
}

func TestOnlyAnIdleForwarderIsNotified(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), "")
	bell, standby := a.connected().doorbell, a.connected().doorbell
	switchOn := func(d *doorbell) bool {
		on, err := d.switchOn(t.Context())
		require.NoError(t, err)
		return on
	}

	a.publish("q", "1")
	a.exec(`notify leat_outbox, 'the first'`)
	heard, err := bell.conn.WaitForNotification(t.Context())
	require.NoError(t, err)
	require.Equal(t, "the first", heard.Payload, "a publish has notified a busy forwarder")
	require.True(t, standby.rings(t.Context(), timeout))

	open := a.begin()
	a.publishIn(open, "q", "2")
	require.False(t, switchOn(bell), "this transaction will not notify")
	require.NoError(t, open.Commit(t.Context()))

	require.True(t, switchOn(bell))
	require.True(t, switchOn(standby))
	require.False(t, bell.rings(t.Context(), time.Millisecond))
	a.publish("q", "3")
	require.True(t, bell.rings(t.Context(), timeout))
	require.True(t, standby.rings(t.Context(), timeout))

	var b backlog
	require.NoError(t, bell.await(t.Context(), &b))
	require.Contains(t, b.channels, "q")
	require.Empty(t, texts(t, a.db, `select mode from pg_locks where locktype = 'advisory' and database = (select oid from pg_database where datname = current_database())`))
}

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
