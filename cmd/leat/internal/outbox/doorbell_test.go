package outbox

import (
	"errors"
	"testing"
	"time"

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

// Neither a transaction pooler nor a two-phase commit works with notifications.
func TestPollingInsteadOfNotifications_System(t *testing.T) {
	t.Parallel()
	brokerURL := serve(t)
	poll := func(t *testing.T, a *app, from string) {
		t.Helper()
		f, err := newForwarder(t.Context(), Config{From: from})
		require.NoError(t, err)
		on, err := f.doorbell.switchOn(t.Context())
		require.NoError(t, errors.Join(err, f.conn.Close(t.Context())))
		require.False(t, on)

		stream := a.stream("s")
		a.run(from)
		for _, payload := range []string{"1", "2"} {
			a.publish(stream, payload)
			a.awaitEmptyOutbox()
		}
		require.Equal(t, "1 2", a.stored(stream))
	}

	t.Run("behind a pooler", func(t *testing.T) {
		a := newApp(t, dbtest.NewEmpty(t), brokerURL)
		poll(t, a, dbtest.PgBouncer(t, dbtest.URL(a.db), "transaction"))
	})

	t.Run("with prepared transactions", func(t *testing.T) {
		url := dbtest.Cluster(t, map[string]string{"max_prepared_transactions": "1"}).URL()
		db, err := dbtest.Connect(t.Context(), url)
		require.NoError(t, err)
		t.Cleanup(db.Close)
		_, err = db.Exec(t.Context(), `drop schema leat_core cascade`)
		require.NoError(t, err)
		a := newApp(t, db, brokerURL)
		a.exec(`begin; select leat.publish('` + a.stream("prepared") + `', '3'); prepare transaction 'late'`)
		poll(t, a, url)
		a.exec(`commit prepared 'late'`)
		a.awaitEmptyOutbox()
		require.Equal(t, "3", a.stored(a.channel("prepared")))
	})
}
