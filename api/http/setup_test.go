package httpapi_test

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, server.Functions()...))
}

// timeout is the timeout for an expected event.
const timeout = time.Minute

// site is the API with a real broker and its own database.
type site struct {
	t     testing.TB
	pool  *pgxpool.Pool // nil without a database
	url   string
	as    header // credentials of all requests
	close func() // without a real broker: closes the server, waiting for in-flight requests
	stop  func() // stops the broker

	// client is the site's own. Other tests close the idle connections of the default client, which can break a response
	// without a body.
	client  *http.Client
	runTask func(name string) // runs a periodic task once; see servertest.Broker.RunTask
}

func setup(t testing.TB) site {
	t.Helper()
	return setupLogged(t, slog.New(slog.DiscardHandler))
}

func setupLogged(t testing.TB, logger *slog.Logger) site {
	t.Helper()
	return setupOn(t, dbtest.Borrow(t), logger)
}

// setupOn is another broker on the same database.
func setupOn(t testing.TB, pool *pgxpool.Pool, logger *slog.Logger) site {
	t.Helper()
	return setupIssuer(t, pool, logger, access.Issuer{})
}

// setupIssuer is a broker that accepts the tokens of an issuer.
func setupIssuer(t testing.TB, pool *pgxpool.Pool, logger *slog.Logger, issuer access.Issuer) site {
	t.Helper()
	b := servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool), Logger: logger, Issuer: issuer, SigningKey: signingKey(t)})
	client := &http.Client{Transport: &http.Transport{}}
	for _, c := range []*http.Client{client, http.DefaultClient} {
		t.Cleanup(c.CloseIdleConnections) // shutdown would wait for connections that were never used
	}
	return site{t: t, pool: pool, url: b.URL, client: client, stop: b.Stop, runTask: b.RunTask}
}

// reply is a response that was read to its end.
type reply struct {
	t      testing.TB
	status int
	header http.Header
	body   []byte
	closes bool // the response has ended its connection
}

type header map[string]string

// call makes a request. It does not change the path.
func (s site) call(method, path, body string, headers ...header) reply {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(body))
	require.NoError(s.t, err)
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	for _, h := range append([]header{s.as}, headers...) {
		for name, value := range h {
			req.Header[name] = []string{value} // Header.Set would canonicalize the name
		}
	}
	return doWith(s.t, s.client, req)
}

func do(t testing.TB, req *http.Request) reply {
	t.Helper()
	return doWith(t, http.DefaultClient, req)
}

func doWith(t testing.TB, client *http.Client, req *http.Request) reply {
	t.Helper()
	response, err := client.Do(req)
	require.NoError(t, err)
	defer func() { require.NoError(t, response.Body.Close()) }()
	data, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return reply{t, response.StatusCode, response.Header, data, response.Close}
}

// must makes a request that has to return this status.
func (s site) must(status int, method, path, body string, headers ...header) reply {
	s.t.Helper()
	r := s.call(method, path, body, headers...)
	require.Equal(s.t, status, r.status, "%s %s: %s", method, path, r.body)
	return r
}

func read[T any](r reply) T {
	r.t.Helper()
	var v T
	require.NoError(r.t, json.Unmarshal(r.body, &v), "%s", r.body)
	return v
}

// problem checks the parts that every refusal has.
func (r reply) problem() api.Problem {
	r.t.Helper()
	require.Equal(r.t, api.ContentProblem, r.header.Get("Content-Type"), "%s", r.body)
	p := read[api.Problem](r)
	require.Equal(r.t, r.status, p.Status)
	require.Equal(r.t, api.StatusOf(p.Code).Status, p.Status, "%s", r.body)
	require.NotEmpty(r.t, p.Title)
	require.NotEmpty(r.t, p.Detail)
	require.NotEmpty(r.t, p.RequestID)
	return p
}

func (s site) declare(name, body string) {
	s.t.Helper()
	s.must(http.StatusCreated, http.MethodPut, "/v1/channels/"+name, body)
}

// publish stores a message, given as JSON, and returns its id.
func (s site) publish(queue, message string) domain.MessageID {
	s.t.Helper()
	r := s.must(http.StatusCreated, http.MethodPost, "/v1/channels/"+queue+"/messages", `{"messages":[`+message+`]}`)
	return read[api.PublishResult](r).Messages[0].MessageID
}

// poll takes exactly n messages.
func (s site) poll(queue string, n int) []api.Delivery {
	s.t.Helper()
	r := s.must(http.StatusOK, http.MethodPost, "/v1/queues/"+queue+"/poll", `{"max":100,"wait":"5s"}`)
	deliveries := read[api.PollResult](r).Deliveries
	require.Len(s.t, deliveries, n)
	return deliveries
}

func receipts(deliveries ...api.Delivery) string {
	list := make([]string, len(deliveries))
	for i, d := range deliveries {
		list[i] = `"` + d.Receipt + `"`
	}
	return "[" + strings.Join(list, ",") + "]"
}

// events returns the number of events in the log.
func (s site) events() (n int) {
	s.t.Helper()
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), `
		select count(*) from leat.events e -- skips background events, and those of the fixture channels that simulate an old log
		where e.kind::text !~ '^(log|projection|broker)\.' and not exists (select from leat.channels c where c.id = e.channel_id and c.name ~ '^aged')`).Scan(&n))
	return n
}

func contains(body []byte, part string) bool { return bytes.Contains(body, []byte(part)) }
