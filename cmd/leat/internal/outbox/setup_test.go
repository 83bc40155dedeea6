package outbox

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/server"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m, server.Functions()...)) }

const timeout = time.Minute

// serve runs a broker until the test ends, and returns its URL.
func serve(t testing.TB) string {
	t.Helper()
	_, url := dbtest.BorrowURL(t)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	serving, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		assert.NoError(t, server.Run(t.Context(), server.Config{
			Listener: listener, DatabaseURL: dbtest.SmallPool(url), Tail: server.TailNotify, Idle: true,
			Logger: slog.New(slog.DiscardHandler), Serving: func() { close(serving) },
		}))
	}()
	t.Cleanup(func() { <-ended })
	select {
	case <-serving:
	case <-ended:
		t.FailNow()
	}
	return "http://" + listener.Addr().String()
}

// app is an application with an outbox. Its channels are named after the outbox, so that many can share a broker.
type app struct {
	t         testing.TB
	name      string
	db        *pgxpool.Pool
	brokerURL string
	broker    *client.Client
}

func newApp(t testing.TB, db *pgxpool.Pool, brokerURL string) *app {
	t.Helper()
	a := &app{t: t, name: strings.ToLower(rand.Text()), db: db, brokerURL: brokerURL}
	a.exec("drop schema if exists leat cascade;" + SQL)
	if brokerURL != "" {
		a.broker = a.connect(client.Options{})
	}
	return a
}

// clone copies the application's database, to which no forwarder may be connected.
func (a *app) clone() *app {
	other := *a
	other.db = dbtest.NewCopy(a.t, a.db)
	return &other
}

func (a *app) connect(options client.Options) *client.Client {
	broker, err := client.New(a.brokerURL, options)
	require.NoError(a.t, err)
	a.t.Cleanup(broker.Close)
	return broker
}

func (a *app) exec(sql string, args ...any) {
	a.t.Helper()
	_, err := a.db.Exec(a.t.Context(), sql, args...)
	require.NoError(a.t, err)
}

func (a *app) begin() pgx.Tx {
	tx, err := a.db.BeginTx(a.t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(a.t, err)
	a.t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	return tx
}

func (a *app) channel(suffix string) string { return a.name + "." + suffix }

func (a *app) declare(suffix string, spec api.ChannelSpec) string {
	a.t.Helper()
	_, err := a.broker.DeclareChannel(a.t.Context(), a.channel(suffix), spec)
	require.NoError(a.t, err)
	return a.channel(suffix)
}

func (a *app) stream(suffix string) string { return a.declare(suffix, api.ChannelSpec{Kind: "stream"}) }

func (a *app) publish(channel string, payloads ...string) {
	a.t.Helper()
	a.exec(`select leat.publish_batch($1, $2::text[])`, channel, payloads)
}

func (a *app) publishIn(tx pgx.Tx, channel, payload string) {
	a.t.Helper()
	_, err := tx.Exec(a.t.Context(), `select leat.publish($1, $2::text)`, channel, payload)
	require.NoError(a.t, err)
}

// stored returns the payloads of the messages in a stream, separated by spaces.
func (a *app) stored(stream string) string {
	a.t.Helper()
	page, err := a.broker.ReadStream(a.t.Context(), stream, client.StreamFilter{Limit: 1000})
	require.NoError(a.t, err)
	var payloads []string
	for _, m := range page.Messages {
		payloads = append(payloads, string(m.Bytes()))
	}
	return strings.Join(payloads, " ")
}

// take removes the ready messages of a queue.
func (a *app) take(queue string) []api.Delivery {
	a.t.Helper()
	deliveries, err := a.broker.Poll(a.t.Context(), queue, api.PollRequest{Max: 1000, Lease: api.Duration(time.Hour)})
	require.NoError(a.t, err)
	for _, d := range deliveries {
		_, err := a.broker.Ack(a.t.Context(), queue, d.Receipt)
		require.NoError(a.t, err)
	}
	return deliveries
}

func (a *app) status() Status {
	a.t.Helper()
	s, err := ReadStatus(a.t.Context(), dbtest.URL(a.db))
	require.NoError(a.t, err)
	return s
}

// endBackoff makes the refused rows due.
func (a *app) endBackoff() { a.exec(`update leat.outbox_refusals set retry_at = now()`) }

// stepper is a forwarder that works only when the test says so, behind a network that the test controls.
type stepper struct {
	*forwarder
	t   testing.TB
	log bytes.Buffer

	requests []string // the bodies of its transactions
	// intercept replaces the next transaction. pass sends it to the broker.
	intercept func(pass func() (*http.Response, error)) (*http.Response, error)
	forbidden string // a text for which a transaction is refused without details, as when a right is missing
	transport http.Transport
}

func (a *app) forwarder() *stepper {
	a.t.Helper()
	s := &stepper{t: a.t}
	var err error
	s.forwarder, err = newForwarder(a.t.Context(), Config{
		Name: a.name, From: dbtest.URL(a.db), Logger: slog.New(slog.NewTextHandler(&s.log, nil)),
		Broker: a.connect(client.Options{HTTP: &http.Client{Transport: s}}),
	})
	require.NoError(a.t, err)
	a.t.Cleanup(s.crash)
	return s
}

func (s *stepper) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodPost {
		return s.transport.RoundTrip(r)
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	s.requests = append(s.requests, string(body))
	if s.forbidden != "" && bytes.Contains(body, []byte(s.forbidden)) {
		return &http.Response{StatusCode: http.StatusForbidden, Body: http.NoBody}, nil
	}
	pass := func() (*http.Response, error) {
		sent := r.Clone(s.t.Context())
		sent.Body = io.NopCloser(bytes.NewReader(body))
		return s.transport.RoundTrip(sent)
	}
	intercept := s.intercept
	if s.intercept = nil; intercept != nil {
		return intercept(pass)
	}
	return pass()
}

var errLost = errors.New("lost on the way")

// loseResponse has the broker store the next batch, without the forwarder's knowledge.
func (s *stepper) loseResponse() {
	s.t.Helper()
	s.intercept = func(pass func() (*http.Response, error)) (*http.Response, error) {
		response, err := pass()
		require.NoError(s.t, err)
		require.Equal(s.t, http.StatusOK, response.StatusCode)
		return nil, errors.Join(errLost, response.Body.Close())
	}
	require.ErrorIs(s.t, s.drainOrFail(), errLost)
}

// delayRequest fails the next batch before it reaches the broker. arrive delivers it after all, and returns the status.
func (s *stepper) delayRequest() (arrive func() int) {
	s.t.Helper()
	s.intercept = func(pass func() (*http.Response, error)) (*http.Response, error) {
		arrive = func() int {
			response, err := pass()
			require.NoError(s.t, err)
			defer response.Body.Close()
			return response.StatusCode
		}
		return nil, errLost
	}
	require.ErrorIs(s.t, s.drainOrFail(), errLost)
	return arrive
}

func (s *stepper) crash() {
	_ = s.conn.Close(context.Background())
	s.transport.CloseIdleConnections()
}

// drainOrFail works until nothing can be sent. It does not wait for another forwarder, and retries no refused row unless the test
// has ended its backoff.
func (s *stepper) drainOrFail() error {
	s.t.Helper()
	for range 1000 {
		if s.refusal != nil { // record it before the step, to prolong its backoff
			_, _, err := s.advance(s.t.Context(), false)
			require.NoError(s.t, err)
			s.exec(`update leat.outbox_refusals set retry_at = retry_at + '1h' where refused_at = (select max(refused_at) from leat.outbox_refusals)`)
		}
		pause, err := s.step(s.t.Context())
		s.recordResult(s.t.Context(), err)
		if pause > 0 {
			s.exec(`update leat.outbox_progress set written_at = written_at - interval '1h'`)
		}
		if err != nil || s.idle && !s.hasWork() {
			return err
		}
	}
	return errors.New("the forwarder does not come to rest")
}

func (s *stepper) hasWork() bool {
	for _, c := range s.backlog.channels {
		if c.notBefore.IsZero() {
			return true
		}
	}
	return false
}

func (s *stepper) exec(sql string) {
	s.t.Helper()
	_, err := s.conn.Exec(s.t.Context(), sql)
	require.NoError(s.t, err)
}

func (s *stepper) drain() {
	s.t.Helper()
	require.NoError(s.t, s.drainOrFail())
}

// run runs a forwarder until the test ends.
func (a *app) run(from string) {
	config := Config{Name: a.name, From: from, Broker: a.broker, Logger: slog.New(slog.DiscardHandler)}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := Run(a.t.Context(), config); !errors.Is(err, context.Canceled) {
			assert.NoError(a.t, err)
		}
	}()
	a.t.Cleanup(func() { <-ended })
}

func (a *app) awaitEmptyOutbox() {
	a.t.Helper()
	require.Eventually(a.t, func() (empty bool) {
		return a.db.QueryRow(a.t.Context(), `select not exists (select from leat.outbox)`).Scan(&empty) == nil && empty
	}, timeout, 5*time.Millisecond)
}
