package durable_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

const timeout = time.Minute

// broker is a broker that the test uses through both Durable Streams and Leat's own API.
type broker struct {
	url string
	*client.Client
	stop func()
}

// serve runs a broker until the test ends.
func serve(t *testing.T, database string) broker {
	t.Helper()
	b := servertest.Start(t, server.Config{DatabaseURL: database})
	leat, err := client.New(b.URL, client.Options{Client: "tester"})
	require.NoError(t, err)
	t.Cleanup(leat.Close)
	return broker{b.URL, leat, b.Stop}
}

// reply is a response that was read to its end.
type reply struct {
	status int
	header http.Header
	body   string
}

func (r reply) next() string { return r.header.Get("Stream-Next-Offset") }

// call makes a request for a stream. Each header is a line.
func (b broker) call(t *testing.T, method, stream, body string, headers ...string) reply {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, b.url+"/ds/"+stream, strings.NewReader(body))
	require.NoError(t, err)
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		request.Header.Set(name, value)
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer func() { require.NoError(t, response.Body.Close()) }()
	data, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return reply{response.StatusCode, response.Header, string(data)}
}

func (b broker) must(t *testing.T, status int, method, stream, body string, headers ...string) reply {
	t.Helper()
	r := b.call(t, method, stream, body, headers...)
	require.Equal(t, status, r.status, "%s %s: %s", method, stream, r.body)
	return r
}

func numbers(epoch, seq int) []string {
	return []string{"Content-Type: text/plain", "Producer-Id: shop", "Producer-Epoch: " + strconv.Itoa(epoch), "Producer-Seq: " + strconv.Itoa(seq)}
}

// What one client appends, all others can read, whichever protocol they use.
func TestOneStreamForAll(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	const isJSON = "Content-Type: application/json"
	b.must(t, http.StatusCreated, http.MethodPut, "shop/prices", `[1]`, isJSON)
	b.must(t, http.StatusNoContent, http.MethodPost, "shop/prices", ` [{"a": 2}, [3]] `, isJSON)
	_, err := b.PublishBatch(t.Context(), "shop/prices", client.Batch{Messages: []api.Message{
		{Payload: []byte(`4`)}, {PayloadBase64: []byte("five"), ContentType: "text/plain"},
	}})
	require.NoError(t, err)
	_, err = pool.Exec(t.Context(), `select leat.publish('shop/prices', '6')`)
	require.NoError(t, err)

	read := b.must(t, http.StatusOK, http.MethodGet, "shop%2Fprices", "")
	require.Equal(t, `[1,{"a": 2},[3],4,"five",6]`, read.body)
	page, err := b.ReadStream(t.Context(), "shop/prices", client.StreamFilter{})
	require.NoError(t, err)
	require.Len(t, page.Messages, 6)
	require.JSONEq(t, `{"a": 2}`, string(page.Messages[1].Payload))

	// Closing the stream closes it for every protocol.
	b.must(t, http.StatusNoContent, http.MethodPost, "shop/prices", "", "Stream-Closed: true")
	for _, publish := range []func() error{
		func() error {
			_, err := b.Publish(t.Context(), "shop/prices", api.Message{Payload: []byte(`7`)})
			return err
		},
		func() error {
			_, err := pool.Exec(t.Context(), `select leat.publish('shop/prices', '7')`)
			return eventstore.FromPg(err)
		},
	} {
		require.ErrorContains(t, publish(), string(domain.StreamIsClosed))
	}
	requireSound(t, pool)

	// A stream declared through Leat's API is visible over Durable Streams, but a queue is not.
	_, err = b.DeclareChannel(t.Context(), "events", api.ChannelSpec{Kind: spec.Stream})
	require.NoError(t, err)
	_, err = b.DeclareChannel(t.Context(), "orders", api.ChannelSpec{})
	require.NoError(t, err)
	b.must(t, http.StatusOK, http.MethodPut, "events", "", isJSON)
	b.must(t, http.StatusConflict, http.MethodPut, "orders", "", isJSON)
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
		b.must(t, http.StatusNotFound, method, "orders", "")
	}
	b.must(t, http.StatusNoContent, http.MethodDelete, "events", "")
	b.must(t, http.StatusNotFound, http.MethodGet, "events", "")
}

// requireSound checks that the views agree with the log.
func requireSound(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	differences, err := projections.New(pool, slog.New(slog.DiscardHandler)).Verify(t.Context(), false, 10)
	require.NoError(t, err)
	require.Empty(t, differences)
}

// Producer requests are idempotent across brokers.
func TestProducersAtTwoBrokers(t *testing.T) {
	t.Parallel()
	_, url := dbtest.BorrowURL(t)
	brokers := []broker{serve(t, url), serve(t, url)}
	a, b := brokers[0], brokers[1]
	a.must(t, http.StatusCreated, http.MethodPut, "log", "", "Content-Type: text/plain")
	const requests, copies = 10, 3
	for seq := range requests {
		var (
			group  sync.WaitGroup
			mu     sync.Mutex
			stored int
		)
		for i := range copies * len(brokers) {
			group.Go(func() {
				r := brokers[i%len(brokers)].call(t, http.MethodPost, "log", fmt.Sprint(seq, " "), numbers(0, seq)...)
				mu.Lock()
				defer mu.Unlock()
				if r.status == http.StatusOK {
					stored++
				} else if r.status != http.StatusNoContent {
					t.Errorf("request %d: %d %s", seq, r.status, r.body)
				}
			})
		}
		group.Wait()
		require.Equal(t, 1, stored, "request %d", seq)
	}
	a.stop()
	b.must(t, http.StatusNoContent, http.MethodPost, "log", "again", numbers(0, requests-1)...)
	gap := b.must(t, http.StatusConflict, http.MethodPost, "log", "too early", numbers(0, requests+1)...)
	require.Equal(t, strconv.Itoa(requests), gap.header.Get("Producer-Expected-Seq"))
	b.must(t, http.StatusOK, http.MethodPost, "log", "end", numbers(1, 0)...)
	late := b.must(t, http.StatusForbidden, http.MethodPost, "log", "too late", numbers(0, requests)...)
	require.Equal(t, "1", late.header.Get("Producer-Epoch"))
	require.Equal(t, "0 1 2 3 4 5 6 7 8 9 end", b.must(t, http.StatusOK, http.MethodGet, "log", "").body)
}

// A fork begins where its source begins, and the source's offsets are valid in it.
func TestForkOfTrimmedStream_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	const isText = "Content-Type: text/plain"
	places := []string{b.must(t, http.StatusCreated, http.MethodPut, "source", "a", isText).next()}
	for _, text := range []string{"b", "c", "d", "e"} {
		places = append(places, b.must(t, http.StatusNoContent, http.MethodPost, "source", text, isText).next())
	}
	messages := int64(3)
	_, err := b.AlterChannel(t.Context(), "source", api.ChannelPatch{Policy: api.PolicyPatch{Retention: api.RetentionPatch{Messages: &messages}}})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return b.call(t, http.MethodGet, "source", "").body == "cde" }, timeout, 20*time.Millisecond)

	b.must(t, http.StatusCreated, http.MethodPut, "fork", "x", isText, "Stream-Forked-From: /ds/source", "Stream-Fork-Offset: "+places[3])
	require.Equal(t, "cdx", b.must(t, http.StatusOK, http.MethodGet, "fork", "").body)
	require.Equal(t, "dx", b.must(t, http.StatusOK, http.MethodGet, "fork?offset="+places[2], "").body)
	b.must(t, http.StatusGone, http.MethodGet, "fork?offset="+places[4], "") // an offset past the fork point is valid only in the source
	b.must(t, http.StatusGone, http.MethodGet, "source?offset="+places[0], "").problem(t, domain.OffsetGone)
	requireSound(t, pool)

	_, err = projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(t.Context(), time.Minute)
	require.NoError(t, err)
	require.Equal(t, "dx", b.must(t, http.StatusOK, http.MethodGet, "fork?offset="+places[2], "").body)
}

func (r reply) problem(t *testing.T, code domain.Code) {
	t.Helper()
	require.Equal(t, api.ContentProblem, r.header.Get("Content-Type"))
	require.Contains(t, r.body, `"code":"`+string(code)+`"`)
}
