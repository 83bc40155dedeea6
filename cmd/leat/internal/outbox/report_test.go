package outbox

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

func (a *app) reporter() *reporter {
	r := &reporter{Name: a.name, From: dbtest.URL(a.db), Broker: a.broker, Logger: slog.New(slog.DiscardHandler)}
	a.t.Cleanup(func() { r.close(context.Background()) })
	return r
}

// known returns what the broker knows of the outbox.
func (a *app) known() api.Outbox {
	a.t.Helper()
	o, err := a.broker.Outbox(a.t.Context(), a.name)
	require.NoError(a.t, err)
	return o
}

func TestReportsVouchOnlyForWhatHasArrived(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), serve(t))
	sales, f, r := a.stream("sales"), a.forwarder(), a.reporter()
	f.drain()
	report := func(r *reporter) *api.OutboxReport {
		t.Helper()
		require.NoError(t, r.report(t.Context()))
		return a.known().Report
	}
	vouchesFor := func(r *reporter, moment time.Time) bool {
		until := report(r).ForwardedUntil
		return until != nil && !until.Before(moment)
	}

	tx := a.begin()
	a.publishIn(tx, sales, "1")
	require.Nil(t, report(r).ForwardedUntil, "nobody knows how old the transaction is")
	require.NoError(t, tx.Rollback(t.Context()))

	before := a.known().At
	require.True(t, vouchesFor(r, before))
	tx = a.begin()
	a.publishIn(tx, sales, "2")
	written := a.known().At
	for _, r := range []*reporter{r, r, a.reporter()} {
		require.False(t, vouchesFor(r, written), "the transaction is open")
		require.True(t, vouchesFor(r, before))
	}
	require.NoError(t, tx.Commit(t.Context()))
	require.False(t, vouchesFor(r, written), "the row waits")
	require.EqualValues(t, 1, a.known().Report.Waiting)
	f.drain()
	require.True(t, vouchesFor(r, written))

	a.exec(`select leat.publish($1, p, dedup_id => 'once') from unnest('{a,a,b}'::text[]) p`, sales)
	written = a.known().At
	f.drain()
	require.False(t, vouchesFor(r, written), "the row is set aside")
	got := a.known().Report
	require.Equal(t, []int64{0, 1, 1}, []int64{got.Waiting, got.SetAside, got.Duplicates})
	_, err := Skip(t.Context(), dbtest.URL(a.db), got.SetAsideRows[0].Row, false)
	require.NoError(t, err)
	require.True(t, vouchesFor(r, written))

	a.publish(a.channel("missing"), "3")
	written = a.known().At
	f.drain()
	require.False(t, vouchesFor(r, written), "the row is refused")
	refused := a.known().Report.RefusedRows
	require.Len(t, refused, 1)
	require.Equal(t, a.channel("missing"), refused[0].Channel)
	require.Contains(t, refused[0].Error, "channel_not_found")
}

func TestCloneDoesNotReportForTheOriginal(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), serve(t))
	clone := a.clone()
	a.publish(a.stream("sales"), "1")
	f := a.forwarder()
	f.loseResponse()
	require.NoError(t, a.reporter().report(t.Context()), "the stream has the pending batch")
	require.ErrorIs(t, clone.reporter().report(t.Context()), errStaleCopy)
}

func TestForwarderReports(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), serve(t))
	a.publish(a.stream("sales"), "1")
	a.run(dbtest.URL(a.db))
	require.Eventually(t, func() bool {
		o, err := a.broker.Outbox(t.Context(), a.name)
		return err == nil && o.Report != nil
	}, timeout, 5*time.Millisecond)
	a.awaitEmptyOutbox()
}

// withoutReports makes a broker look like one of 1.15.0.
type withoutReports struct{ http.Transport }

func (w *withoutReports) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.HasPrefix(r.URL.Path, "/v1/outboxes/") {
		return w.Transport.RoundTrip(r)
	}
	response := httptest.NewRecorder()
	http.NotFound(response, r)
	return response.Result(), nil
}

func TestBrokerThatTakesNoReportsStopsNothing(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), serve(t))
	sales := a.stream("sales")
	a.broker = a.connect(client.Options{HTTP: &http.Client{Transport: &withoutReports{}}})
	a.publish(sales, "1")
	a.run(dbtest.URL(a.db))
	a.awaitEmptyOutbox()
	require.Equal(t, "1", a.stored(sales))
}
