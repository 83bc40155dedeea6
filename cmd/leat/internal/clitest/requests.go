package clitest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
)

// The requests in this file use only what the HTTP API of every release has.

// Try sends a request such as "PUT /v1/links". The status is 0 if the broker is gone.
func (p *Process) Try(route, body string) (status int, response []byte) {
	p.T.Helper()
	method, path, _ := strings.Cut(route, " ")
	request, err := http.NewRequestWithContext(p.T.Context(), method, p.URL+path, strings.NewReader(body))
	require.NoError(p.T, err)
	if body != "" {
		request.Header.Set("Content-Type", "application/json")
	}
	got, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, []byte(err.Error())
	}
	defer got.Body.Close()
	response, err = io.ReadAll(got.Body)
	require.NoError(p.T, err)
	return got.StatusCode, response
}

// Get returns the response to a GET request, which must have the status 200.
func (p *Process) Get(path string) []byte {
	p.T.Helper()
	status, response := p.Try("GET "+path, "")
	require.Equal(p.T, http.StatusOK, status, "%s: %s", path, response)
	return response
}

// Sendf sends a request that must succeed.
func (p *Process) Sendf(route, format string, args ...any) []byte {
	p.T.Helper()
	status, response := p.Try(route, fmt.Sprintf(format, args...))
	require.Equal(p.T, 2, status/100, "%s: %s", route, response)
	return response
}

// Publishf publishes messages, given as JSON objects with commas between them.
func (p *Process) Publishf(channel, format string, args ...any) []byte {
	p.T.Helper()
	return p.Sendf("POST /v1/channels/"+channel+"/messages", `{"messages":[%s]}`, fmt.Sprintf(format, args...))
}

// LeaseOne takes the next message for an hour.
func (p *Process) LeaseOne(queue string) api.Delivery {
	p.T.Helper()
	got := Decode[api.PollResult](p.T, p.Sendf("POST /v1/queues/"+queue+"/poll", `{"max":1,"wait":"20s","lease":"1h"}`))
	require.Len(p.T, got.Deliveries, 1)
	return got.Deliveries[0]
}

// SQL runs statements in the broker's database, and returns the first value of the last statement's result.
func (p *Process) SQL(statements string) string {
	p.T.Helper()
	return InDatabase(p.T, Decode[api.Status](p.T, p.Get("/v1/status")).DatabaseURL, statements)
}

// InDatabase runs statements in a database, and returns the first value of the last one.
func InDatabase(t testing.TB, url, statements string) string {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	require.NoError(t, err)
	defer func() { _ = conn.Close(context.WithoutCancel(t.Context())) }()
	results, err := conn.PgConn().Exec(t.Context(), statements).ReadAll()
	require.NoError(t, err)
	if rows := results[len(results)-1].Rows; len(rows) > 0 {
		return string(rows[0][0])
	}
	return ""
}

// Decode decodes JSON.
func Decode[T any](t testing.TB, text []byte) (v T) {
	t.Helper()
	require.NoError(t, json.Unmarshal(text, &v), "%s", text)
	return v
}
