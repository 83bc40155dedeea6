package server

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/api/internal/budget"
	"leat/eventstore/priority"
	"leat/migrations/dbtest"
	"leat/queries"
)

// turnCounter counts the turns that a monitor gives.
type turnCounter struct {
	*poolMonitor
	taken atomic.Int64
}

func (c *turnCounter) TraceAcquireEnd(ctx context.Context, pool *pgxpool.Pool, data pgxpool.TraceAcquireEndData) {
	if ctx.Value(turnKey{}) != nil {
		c.taken.Add(1)
	}
	c.poolMonitor.TraceAcquireEnd(ctx, pool, data)
}

// smallBroker has two connections, and no background tasks.
type smallBroker struct {
	*broker
	t       *testing.T
	admin   *pgxpool.Pool
	monitor *turnCounter
}

func newSmallBroker(t *testing.T, archive string) *smallBroker {
	t.Helper()
	admin, url := dbtest.NewURL(t)
	url = strings.Replace(dbtest.SmallPool(url), "pool_max_conns=8", "pool_max_conns=2", 1)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close()) // only its address matters
	config := Config{DatabaseURL: url, Listener: listener, Tail: TailNotify, Archive: archive, Logger: slog.New(slog.DiscardHandler)}.withDefaults()
	database, err := poolConfig(t.Context(), config, &restoreGate{})
	require.NoError(t, err)
	require.EqualValues(t, 2, database.MaxConns)
	monitor := &turnCounter{poolMonitor: database.ConnConfig.Tracer.(*poolMonitor)}
	database.ConnConfig.Tracer = monitor
	pool, err := pgxpool.NewWithConfig(t.Context(), database)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	telemetry, err := newTelemetry(t.Context(), config)
	require.NoError(t, err)
	b := &smallBroker{broker: newBroker(pool, nil, config, nil, telemetry), t: t, admin: admin, monitor: monitor}
	require.NoError(t, b.prepareDatabase(t.Context(), config))
	require.NoError(t, b.accessGuard.Refresh(t.Context()))
	b.tasks.Manual = func(string, func(context.Context) (time.Duration, error)) {}
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, b.commands.Run(t.Context())) })
	t.Cleanup(running.Wait)
	b.succeed(`PUT /v1/channels/q {"kind":"queue"}`)
	b.succeed(`PUT /v1/channels/s {"kind":"stream","policy":{"versioned":true}}`)
	b.succeed(`PUT /v1/streams/s/points/p {}`)
	b.succeed(`POST /v1/channels/q/messages {"messages":[{"payload":"word","routingKey":"k"}]}`)
	b.succeed(`POST /v1/channels/s/messages {"messages":[{"payload":"word","routingKey":"k"}]}`)
	return b
}

// send serves a request that is written as "METHOD PATH BODY".
func (b *smallBroker) send(request string) *httptest.ResponseRecorder {
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	defer cancel()
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost"+path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	response := httptest.NewRecorder()
	b.api.ServeHTTP(response, r)
	return response
}

func (b *smallBroker) succeed(request string) {
	b.t.Helper()
	response := b.send(request)
	assert.Less(b.t, response.Code, 300, "%s: %s", request, response.Body)
}

// serveWith replaces the HTTP API by one with other limits, and returns its URL.
func (b *smallBroker) serveWith(config httpapi.Config) string {
	config.Commands, config.Queries, config.Points, config.Head, config.Logger = b.commands, b.queries, b.points, b.logHead, b.logger
	b.api = httpapi.New(config)
	server := httptest.NewServer(b.api)
	b.t.Cleanup(server.Close)
	return server.URL
}

func TestOnlyScansTakeTurns(t *testing.T) {
	t.Parallel()
	b := newSmallBroker(t, t.TempDir())
	var id string
	require.NoError(t, b.admin.QueryRow(t.Context(), `select leat.publish('q', '1')::text`).Scan(&id))
	takesTurns := func(request string) bool {
		b.monitor.taken.Store(0)
		b.succeed(strings.ReplaceAll(request, "$id", id))
		return b.monitor.taken.Load() > 0
	}
	for _, request := range []string{
		`POST /v1/find {"text":"word"}`, `POST /v1/find {"all":true,"channels":"q","full":true}`,
		`POST /v1/reconcile {"source":"q","target":"s"}`, `POST /v1/republishes {"source":"q","target":"q","dryRun":true,"ids":[$id]}`,
		"GET /v1/events", "GET /v1/events?channel=q&order=desc", "GET /v1/stats", "GET /v1/consumers", "GET /v1/failures", "GET /v1/flows",
		"GET /v1/channels", "GET /v1/topology", "GET /api/queues", "GET /v1/channels/q?asOf=$id", "GET /v1/config?asOf=$id",
		"GET /v1/queues/q/messages", "GET /v1/queues/q/dead-letters", "GET /v1/dead-letters", "POST /v1/log/verify", "POST /v1/views/verify",
	} {
		assert.True(t, takesTurns(request), request)
	}
	for _, request := range []string{
		"GET /v1/streams/s/messages", "GET /v1/streams/s/keys/k", "GET /v1/channels/q", "GET /v1/queues/q/messages?routingKey=k",
		"GET /v1/messages/$id", "GET /v1/messages/$id/history", "GET /v1/messages/$id/flow?wait=1ns", `POST /v1/find {"routingKey":"k"}`,
		"GET /v1/events?messageId=$id", "GET /v1/events?routingKey=k", "GET /v1/events?dedupId=d", "GET /v1/events?follow=true&from=$id",
		"GET /v1/overview", "GET /api/overview", "GET /metrics", "GET /v1/status", "POST /v1/queues/q/poll",
	} {
		assert.False(t, takesTurns(request), request)
	}
	require.NoError(t, b.archiver.run(t.Context()))
	eventually(t, b.admin, "(select archived_to > 0 from leat.archiver)")
	require.Zero(t, b.monitor.taken.Load(), "the archiver")
}

func TestListsDoNotWaitForScans(t *testing.T) {
	t.Parallel()
	b := newSmallBroker(t, "")
	b.monitor.turns = priority.NewTurns(8)
	for range 2 { // all turns of scans
		defer b.monitor.turns.Take(priority.With(t.Context(), priority.Scan))()
	}
	for _, path := range []string{
		"/v1/channels", "/v1/channels?sort=dead", "/v1/consumers", "/v1/topology", "/api/queues",
		"/v1/queues/q/messages", "/v1/queues/q/dead-letters", "/v1/dead-letters",
	} {
		b.succeed("GET " + path)
	}
}

func TestBlockedReportsLeaveAConnection(t *testing.T) {
	t.Parallel()
	b := newSmallBroker(t, "")
	url := b.serveWith(httpapi.Config{Heartbeat: 10 * time.Millisecond})
	follower, err := b.queries.ReadLog(t.Context(), queries.EventsFilter{Follow: true})
	require.NoError(t, err)
	lock, err := b.admin.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = lock.Rollback(context.Background()) }()
	_, err = lock.Exec(t.Context(), "lock table leat.channel_hours")
	require.NoError(t, err)
	var reports sync.WaitGroup
	for range 5 {
		reports.Go(func() { b.succeed("GET /v1/stats") })
	}
	eventually(t, b.admin, "exists (select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock')")

	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+"/v1/events", nil)
	require.NoError(t, err)
	request.Header.Set("Accept", "application/x-ndjson")
	response, err := (&http.Client{Timeout: time.Minute}).Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	export := bufio.NewReader(response.Body)
	heartbeats, err := export.Peek(3)
	require.NoError(t, err)
	require.Equal(t, "\n\n\n", string(heartbeats))

	success := b.monitor.nextSuccess()
	b.succeed(`POST /v1/channels/q/messages {"messages":[{"payload":1}]}`)
	require.True(t, isClosed(success), "the publish proves the database")
	b.succeed("POST /v1/queues/q/poll")
	require.NoError(t, follower.Next(t.Context(), func(*queries.Event) {}))
	leaving, leave := context.WithTimeout(t.Context(), time.Millisecond)
	defer leave()
	require.ErrorIs(t, b.pool.Ping(priority.With(leaving, priority.Scan)), context.DeadlineExceeded)

	require.NoError(t, lock.Rollback(t.Context()))
	reports.Wait()
	events, err := io.ReadAll(export)
	require.NoError(t, err)
	require.Contains(t, string(events), "message.published")
}

// fillQuietReserve fills what a full budget has left for quiet channels: its bytes, or its number of publishes.
func fillQuietReserve(input *budget.Pool, bytes bool) (empty func()) {
	var accounts []*budget.Account
	for full := false; !full; {
		account := new(input.Account())
		accounts = append(accounts, account)
		full = account.CountPublishTo(strconv.Itoa(len(accounts))) != nil || bytes && account.Take(8<<10) != nil
	}
	return func() {
		for _, account := range accounts {
			account.Close()
		}
	}
}

func TestOverloadRefusesOnlyNewWork(t *testing.T) {
	t.Parallel()
	b := newSmallBroker(t, "")
	const publish = `"publish":[{"channel":"q","messages":[{"payload":1}]}]`
	for name, fill := range map[string]func(*budget.Account) error{
		"bytes": func(a *budget.Account) error { return a.Take(1 << 10) },
		"count": func(a *budget.Account) error { return a.CountPublishTo("") },
	} {
		input := budget.New(1 << 20)
		url := b.serveWith(httpapi.Config{Budget: input})
		last := input.Account()
		require.NoError(t, fill(&last))
		for fill(new(input.Account())) == nil {
			continue
		}
		b.succeed(`POST /v1/channels/q/messages {"messages":[{"payload":1}]}`)
		assert.NotEqual(t, http.StatusServiceUnavailable, b.send(`POST /ds/s [1]`).Code)
		emptyReserve := fillQuietReserve(input, name == "bytes")
		for request, refused := range map[string]bool{
			`POST /v1/channels/q/messages {"messages":[{"payload":1}]}`: true,
			`POST /ds/s [1]`: true,
			`POST /v1/transactions {` + publish + `}`: true,
			`POST /v1/queues/q/poll {"max":1}`:        name == "bytes",

			`POST /v1/queues/q/poll {"ack":["1:1"]}`:          false,
			`POST /v1/queues/q/ack {"receipts":["1:1"]}`:      false,
			`POST /v1/queues/q/nack {"receipts":["1:1"]}`:     false,
			`POST /v1/queues/q/extend {"receipts":["1:1"]}`:   false,
			`POST /v1/queues/q/release {"receipts":["1:1"]}`:  false,
			`POST /v1/streams/s/points/p/commit {"offset":0}`: false,

			`POST /v1/transactions {"ack":[{"queue":"q","receipts":["1:1"]}],` + publish + `}`: false,
			`POST /v1/transactions {"commit":[{"stream":"s","point":"p","offset":0}]}`:         false,
		} {
			response := b.send(request)
			assert.Equal(t, refused, response.Code == http.StatusServiceUnavailable, "%s: %s: %s", name, request, response.Body)
		}

		worker, _, err := websocket.Dial(t.Context(), url+"/v1/queues/q/consume", nil) //nolint:bodyclose // the library closes it
		require.NoError(t, err)
		_, _, err = worker.Read(t.Context()) // the consumer has begun
		require.NoError(t, err)
		require.NoError(t, worker.Write(t.Context(), websocket.MessageText, []byte(`{"type":"ack","id":1,"receipts":["1:1"]}`)))
		for frame := []byte{}; !strings.Contains(string(frame), `"1:1"`); {
			_, frame, err = worker.Read(t.Context())
			require.NoError(t, err, "the worker has to hear what became of its ack")
		}
		require.NoError(t, worker.Close(websocket.StatusNormalClosure, ""))
		require.NoError(t, b.api.Shutdown(t.Context()))

		emptyReserve()
		last.Close()
		for range 2 {
			b.succeed(`POST /v1/transactions {` + publish + `}`)
		}
	}
}
