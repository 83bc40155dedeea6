package httpapi_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// eventLines reads a streaming response.
type eventLines struct {
	t    testing.TB
	text *bufio.Scanner
	stop func()
}

func (s site) follow(query string, headers ...header) eventLines {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url+"/v1/events?"+query, http.NoBody)
	require.NoError(s.t, err)
	request.Header.Set("Accept", "application/x-ndjson")
	for _, h := range headers {
		for name, value := range h {
			request.Header.Set(name, value)
		}
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(s.t, err)
	require.Equal(s.t, http.StatusOK, response.StatusCode)
	stop := func() {
		cancel()
		_ = response.Body.Close()
	}
	s.t.Cleanup(stop)
	return eventLines{s.t, bufio.NewScanner(response.Body), stop}
}

// next returns the next line that is not a heartbeat.
func (l eventLines) next() string {
	l.t.Helper()
	for l.text.Scan() {
		if text := l.text.Text(); text != "" {
			return text
		}
	}
	l.t.Fatalf("the answer ended: %v", l.text.Err())
	return ""
}

func (l eventLines) event() (e api.Event) {
	l.t.Helper()
	require.NoError(l.t, json.Unmarshal([]byte(l.next()), &e))
	return e
}

// A client that follows the log gets existing and new events, each once and in order. It gets no event beyond an
// uncommitted append.
func TestFollowEvents(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	s.publish("q", `{"payload":0}`)
	all := s.follow("follow=true")
	require.Equal(t, "broker.started", all.event().Kind)
	require.Equal(t, "channel.declared", all.event().Kind)
	last := all.event().Position

	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	var late int64
	require.NoError(t, tx.QueryRow(t.Context(), `select leat.publish('q', '1')`).Scan(&late))
	s.publish("q", `{"payload":2}`)
	require.NoError(t, tx.Commit(t.Context()))
	require.EqualValues(t, late, all.event().Position)
	e := all.event()
	require.Greater(t, e.Position, last)
	require.JSONEq(t, "2", string(e.Payload))

	// A browser continues by itself with Last-Event-ID.
	events := s.follow("channel=q", header{"Accept": "text/event-stream", "Last-Event-ID": strconv.FormatInt(late, 10)})
	require.Equal(t, "id: "+e.Position.String(), events.next())
	require.Equal(t, "event: message", events.next())
	require.Contains(t, events.next(), `data: {"position":`+e.Position.String())
	s.publish("q", `{"payload":3}`)
	require.Contains(t, events.next(), "id: ")

	require.NotContains(t, s.follow("payload=false").next()+s.follow("payload=false&kind=message.published").next(), `"payload`)

	// With the to parameter, the response is finite.
	to := s.follow(fmt.Sprintf("follow=true&from=%d&to=%d", e.Position, e.Position+2))
	to.event()
	to.event()
	s.publish("q", `{"payload":4}`)
	require.JSONEq(t, "4", string(to.event().Payload))
	require.False(t, to.text.Scan())
	two := s.follow("follow=true&limit=2")
	two.event()
	two.event()
	require.False(t, two.text.Scan())
}

// When the broker stops, clients that follow the log get the reason. The stop does not wait
// for them.
func TestFollowEndsWithTheBroker(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	l := s.follow("follow=true&channel=q")
	l.event()
	s.stop()
	require.Contains(t, l.next(), `{"error":{"type":"urn:leat:problem:shutting_down"`)
	require.False(t, l.text.Scan())
}

// If a response cannot be completed, its last line has the reason. So an incomplete response
// never looks complete.
func TestReadLogBreaksOff_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	lines := s.follow("follow=true")
	require.Equal(t, "broker.started", lines.event().Kind)
	require.Equal(t, "channel.declared", lines.event().Kind)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.Background()) }()
	for _, sql := range []string{`select leat.publish('q', '1')`, `alter table leat.events rename column actor to lost`} {
		_, err := tx.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	require.NoError(t, tx.Commit(t.Context()))
	require.Contains(t, lines.next(), `{"error":{"type":"urn:leat:problem:internal"`)
	require.False(t, lines.text.Scan())
	require.NoError(t, lines.text.Err())
}

// HEAD returns the headers of the response, without its lines.
func TestHeadOfLog(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	require.Empty(t, s.must(http.StatusOK, http.MethodHead, "/v1/events", "", header{"Accept": "application/x-ndjson"}).body)
	s.must(http.StatusConflict, http.MethodHead, "/v1/events?from=99999999", "", header{"Accept": "application/x-ndjson"})
}

// Paging newest first can follow the log too. Pages do not wait for open transactions, whose events appear later.
func TestFollowInPages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	next := domain.Position(1)
	newer := func() (payloads, kinds []string) {
		t.Helper()
		path := fmt.Sprintf("/v1/events?follow=true&order=desc&from=%d", next)
		full := read[api.EventPage](s.must(200, "GET", path, ""))
		for i, e := range read[api.EventPage](s.must(200, "GET", path+"&payload=false", "")).Events {
			require.Nil(t, e.Payload)
			require.Nil(t, e.PayloadBase64)
			payloads, kinds = append(payloads, string(full.Events[i].Payload)), append(kinds, e.Kind)
		}
		require.GreaterOrEqual(t, full.SettledPosition, next-1)
		next = full.SettledPosition + 1
		return payloads, kinds
	}
	s.publish("q", `{"payload":0},{"payload":1}`)
	payloads, kinds := newer()
	require.Equal(t, []string{"1", "0", "", ""}, payloads)
	require.Equal(t, []string{"message.published", "message.published", "channel.declared", "broker.started"}, kinds)

	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.Background()) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('q', '2')`)
	require.NoError(t, err)
	s.publish("q", `{"payload":3}`)
	payloads, _ = newer()
	require.Empty(t, payloads)
	require.NoError(t, tx.Commit(t.Context()))
	payloads, _ = newer()
	require.Equal(t, []string{"3", "2"}, payloads)
	payloads, _ = newer()
	require.Empty(t, payloads)
	s.must(http.StatusConflict, http.MethodGet, "/v1/events?follow=true&from=99999999", "")
}

func TestEventsBackwards(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	s.publish("q", `{"payload":0},{"payload":1},{"payload":2}`)
	var seen []string
	cursor := ""
	for {
		page := read[api.EventPage](s.must(200, "GET", "/v1/events?order=desc&limit=2&cursor="+cursor, ""))
		for _, e := range page.Events {
			seen = append(seen, string(e.Payload))
		}
		if cursor = page.NextCursor; cursor == "" {
			break
		}
	}
	require.Equal(t, []string{"2", "1", "0", "", ""}, seen)
	body := string(s.must(200, "GET", "/v1/events?order=desc", "", header{"Accept": "application/x-ndjson"}).body)
	require.Equal(t, 5, strings.Count(body, "\n"))
	require.Greater(t, strings.Index(body, "channel.declared"), strings.Index(body, `"payload":0`))
}

// BenchmarkReadLog reads the whole log as NDJSON, with 200,000 events in each round.
func BenchmarkReadLog(b *testing.B) {
	const events = 200_000
	s := setup(b)
	s.declare("orders", "")
	_, err := s.pool.Exec(b.Context(), `
		insert into leat.events (kind, channel_id, routing_key, payload, actor)
		select 'message.published', (leat_core.live_channel('orders')).id, 'customer-' || n % 1000,
			convert_to('{"order":' || n || ',"pad":"' || repeat('x', 150) || '"}', 'UTF8'), 'producer'
		from generate_series(1, $1::integer) n`, events)
	require.NoError(b, err)
	_, err = s.pool.Exec(b.Context(), `vacuum analyze leat.events`)
	require.NoError(b, err)
	request, err := http.NewRequestWithContext(b.Context(), http.MethodGet, s.url+"/v1/events", http.NoBody)
	require.NoError(b, err)
	request.Header.Set("Accept", "application/x-ndjson")
	for b.Loop() {
		response, err := http.DefaultClient.Do(request)
		require.NoError(b, err)
		n, err := io.Copy(io.Discard, response.Body)
		require.NoError(b, err)
		require.NoError(b, response.Body.Close())
		b.SetBytes(n)
	}
	b.ReportMetric(float64(events*b.N)/b.Elapsed().Seconds(), "events/s")
}
