package durable_test

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/budget"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

const jsonType = "Content-Type: application/json"

// counting returns a JSON array of the numbers from first, up to but not including next.
func counting(first, next int) string {
	numbers := make([]string, 0, next-first)
	for n := first; n < next; n++ {
		numbers = append(numbers, strconv.Itoa(n))
	}
	return "[" + strings.Join(numbers, ",") + "]"
}

// requireSameText compares long texts without printing them.
func requireSameText(t *testing.T, want, got string) {
	t.Helper()
	if got != want {
		t.Fatalf("want %d bytes, beginning with %.40q, but got %d, beginning with %.40q", len(want), want, len(got), got)
	}
}

func TestCatchUpJoinsPages(t *testing.T) {
	t.Parallel()
	_, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	b.must(t, http.StatusCreated, http.MethodPut, "s", counting(0, 2500), jsonType, "Stream-Closed: true")
	r := b.must(t, http.StatusOK, http.MethodGet, "s", "")
	require.Equal(t, counting(0, 2500), r.body)
	require.Equal(t, "true", r.header.Get("Stream-Up-To-Date"))
	require.Equal(t, "true", r.header.Get("Stream-Closed"))
	b.must(t, http.StatusNotModified, http.MethodGet, "s", "", "If-None-Match: "+r.header.Get("ETag"))
	require.Equal(t, "[]", b.must(t, http.StatusOK, http.MethodGet, "s?offset="+r.next(), "").body)
}

// A cache that revalidates a full response must learn that it is no longer the end of the stream.
func TestETagChangesWhenAResponseIsNoLongerUpToDate(t *testing.T) {
	t.Parallel()
	_, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	const textType = "Content-Type: text/plain"
	b.must(t, http.StatusCreated, http.MethodPut, "s", strings.Repeat("x", 8<<20), textType)
	cached := b.must(t, http.StatusOK, http.MethodGet, "s", "")
	require.Equal(t, "true", cached.header.Get("Stream-Up-To-Date"))

	b.must(t, http.StatusNoContent, http.MethodPost, "s", "more", textType)
	fresh := b.must(t, http.StatusOK, http.MethodGet, "s", "", "If-None-Match: "+cached.header.Get("ETag"))
	require.Equal(t, cached.next(), fresh.next())
	require.Empty(t, fresh.header.Get("Stream-Up-To-Date"))
	b.must(t, http.StatusNotModified, http.MethodGet, "s", "", "If-None-Match: "+fresh.header.Get("ETag"))
}

// Each kind of append takes more messages than a publish, and stores all or none. A response ends at the same limit.
func TestLargeAppends_Long(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	producer := []string{jsonType, "Producer-Id: importer", "Producer-Epoch: 0", "Producer-Seq: 0"}
	b.must(t, http.StatusRequestEntityTooLarge, http.MethodPut, "s", counting(0, 100_001), jsonType).problem(t, domain.BatchTooLarge)
	b.must(t, http.StatusCreated, http.MethodPut, "s", counting(0, 10_001), jsonType)
	b.must(t, http.StatusNoContent, http.MethodPost, "s", counting(10_001, 20_002), jsonType)

	b.must(t, http.StatusRequestEntityTooLarge, http.MethodPost, "s", counting(0, 100_001), producer...).problem(t, domain.BatchTooLarge)
	tooManyBytes := "[" + strings.Repeat(`"`+strings.Repeat("x", 1000)+`",`, 17_000) + "0]"
	b.must(t, http.StatusRequestEntityTooLarge, http.MethodPost, "s", tooManyBytes, producer...).problem(t, domain.BatchTooLarge)
	b.must(t, http.StatusOK, http.MethodPost, "s", counting(20_002, 120_002), producer...)
	b.must(t, http.StatusNoContent, http.MethodPost, "s", counting(20_002, 120_002), producer...)

	first := b.must(t, http.StatusOK, http.MethodGet, "s", "")
	requireSameText(t, counting(0, 100_000), first.body)
	require.Empty(t, first.header.Get("Stream-Up-To-Date"))
	rest := b.must(t, http.StatusOK, http.MethodGet, "s?offset="+first.next(), "")
	requireSameText(t, counting(100_000, 120_002), rest.body)
	require.Equal(t, "true", rest.header.Get("Stream-Up-To-Date"))
	requireSound(t, pool)
}

// Stalled readers use up the memory for kept responses. The next readers get as much all the same, or an error if a part that
// they read again has changed.
func TestCatchUpWithoutMemory_Long(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	const size, whole = 8192, 1024
	b.must(t, http.StatusCreated, http.MethodPut, "s", "", "Content-Type: text/plain")
	_, err := pool.Exec(t.Context(), `select leat.publish('s', rpad(n::text, $1), routing_key => n::text) from generate_series(1, $2) n`, size, whole+1)
	require.NoError(t, err)
	var stalled []io.Reader
	for range 6 {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, b.url+"/ds/s", http.NoBody)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		stalled = append(stalled, response.Body)
	}

	last := b.must(t, http.StatusOK, http.MethodGet, "s", "")
	require.Equal(t, strconv.Itoa(whole*size), last.header.Get("Content-Length"))
	require.Equal(t, "1025", strings.TrimSpace(b.must(t, http.StatusOK, http.MethodGet, "s?offset="+last.next(), "").body))

	erased, err := b.Erase(t.Context(), api.EraseRequest{Channel: "s", RoutingKey: new("900"), Reason: "test"}, nil)
	require.NoError(t, err)
	require.EqualValues(t, 1, erased.Messages)
	_, err = io.ReadAll(stalled[len(stalled)-1])
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	kept, err := io.ReadAll(stalled[0])
	require.NoError(t, err)
	requireSameText(t, last.body, string(kept))
}

// An append is charged for its messages, and not for the commas within them.
func TestLargeAppendsCountAgainstTheBudget(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	b := serve(t, url)
	b.must(t, http.StatusCreated, http.MethodPut, "s", "", jsonType)
	for body, messages := range map[string]int{counting(0, 2000): 2000, `{"values":` + counting(0, 100_000) + `}`: 1} {
		holder, err := pool.Begin(t.Context())
		require.NoError(t, err)
		_, err = holder.Exec(t.Context(), `select leat.publish('s', '0')`)
		require.NoError(t, err)
		var appending sync.WaitGroup
		appending.Go(func() { b.must(t, http.StatusNoContent, http.MethodPost, "s", body, jsonType) })
		want := fmt.Sprintf("\nleat_input_bytes %g\n", float64(len(body)+messages*budget.Message))
		require.Eventually(t, func() bool { return strings.Contains(b.metrics(t), want) }, timeout, 10*time.Millisecond)
		require.NoError(t, holder.Rollback(t.Context()))
		appending.Wait()
	}
}

func (b broker) metrics(t *testing.T) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, b.url+"/metrics", http.NoBody)
	require.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return string(text)
}
