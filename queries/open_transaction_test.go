package queries_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// An open transaction that has published delays the end of the log. A reader gets the
// events before it, and then an error that names the transaction. It does not get a wrong
// end of the log.
func TestOpenTransactionIsNamed(t *testing.T) {
	t.Parallel()
	b := setup(t)
	ctx := t.Context()
	b.declare("q", commands.ChannelSpec{})
	old := domain.Position(b.publish("q", numbered(1)...)[0])
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	var pid int
	require.NoError(t, open.QueryRow(ctx, `select pg_backend_pid() from set_config('application_name', 'shop', true)`).Scan(&pid))
	_, err = open.Exec(ctx, `select leat.publish('q', '1')`)
	require.NoError(t, err)
	late := domain.Position(b.publish("q", numbered(1)...)[0])
	named := func(err error) {
		t.Helper()
		require.Equal(t, domain.Busy, code(err))
		require.ErrorContains(t, err, "process "+strconv.Itoa(pid))
		require.ErrorContains(t, err, "application shop")
	}

	published := queries.EventsFilter{Kinds: []domain.Kind{eventstore.MessagePublished}}
	page, next, err := b.Events(ctx, published)
	require.NoError(t, err)
	require.Len(t, page, 1)
	require.NotEmpty(t, next, "there is more")
	published.Cursor = next
	_, _, err = b.Events(ctx, published)
	named(err)
	_, _, err = b.Events(ctx, queries.EventsFilter{Backwards: true})
	named(err)
	_, err = b.MomentOf(ctx, time.Now())
	named(err)
	_, err = b.MomentAt(ctx, late)
	named(err)

	r, err := b.ReadLog(ctx, queries.EventsFilter{})
	require.NoError(t, err)
	var last domain.Position
	for err == nil {
		require.False(t, r.Done())
		err = r.Next(ctx, func(e *queries.Event) { last = e.Position })
	}
	named(err)
	require.Equal(t, old, last)

	// The log before the transaction is complete.
	for _, f := range []queries.EventsFilter{{To: old}, {Until: time.Now().Add(-time.Hour)}, {To: old, Backwards: true}} {
		_, next, err := b.Events(ctx, f)
		require.NoError(t, err)
		require.Empty(t, next)
	}
	_, err = b.MomentOf(ctx, time.Now().Add(-time.Hour))
	require.NoError(t, err)

	// The query waits for a transaction that ends in time.
	b.SetTimeouts(timeout)
	ended := make(chan error, 1)
	go func() { ended <- open.Commit(ctx) }()
	page, next, err = b.Events(ctx, published)
	require.NoError(t, err)
	require.Len(t, page, 2)
	require.Empty(t, next)
	require.NoError(t, <-ended)
}
