package httpapi_test

import (
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// Not parallel, because it counts allocations.
func TestElementsAreCountedWhileReading_Long(t *testing.T) {
	s := setup(t)
	s.declare("q", "")
	s.declare("s", `{"kind":"stream"}`)
	const messages = "/v1/channels/q/messages"
	list := "[" + strings.Repeat("{},", 1<<20) + "{}]"
	keys := make([]string, 1<<19)
	for i := range keys {
		keys[i] = `"` + strconv.Itoa(i) + `":0`
	}
	for _, c := range []struct {
		status                  int
		path, contentType, body string
	}{
		{413, messages, "application/json", `{"messages":` + list + `}`},
		{413, messages, "application/json", `{"messages":[7,` + list[1:] + `}`},
		{415, messages, "text/plain", `{"messages":` + list + `}`},
		{413, messages, "application/x-ndjson", strings.Repeat("{}\n", 1<<20)},
		{413, messages, "application/json", `{"expectedVersions":{` + strings.Join(keys, ",") + `}}`},
		{413, "/ds/s", "application/json", list},
		{413, "/v1/config/plan", "application/yaml", "links: " + list},
		{413, "/v1/queues/q/ack", "application/json", `{"receipts":[` + strings.Repeat(`"",`, 300_000) + `""]}`},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		s.must(c.status, "POST", c.path, c.body, header{"Content-Type": c.contentType})
		runtime.ReadMemStats(&after)
		require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, uint64(60), "MiB for %s as %s", c.path, c.contentType)
	}
}

func TestHeadersCountWithTheirNumbersWrittenOut(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", "")
	headers := func(n int, number string) string { return `{"n":[` + strings.Repeat(number+",", n) + `0]}` }
	s.publish("q", `{"payload":1,"headers":`+headers(100, "1e308")+`}`)
	for _, number := range []string{"1e308", "1E-308", "0e-400"} {
		refused := s.call("POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"headers":`+headers(200, number)+`}]}`)
		require.Contains(t, refused.problem().Detail, "32 KiB")
	}
	many := strings.Repeat(`{"payload":1,"headers":`+headers(100, "1e308")+`},`, 600)
	refused := s.call("POST", "/v1/channels/q/messages", `{"messages":[`+many+`{"payload":1}]}`)
	require.Equal(t, domain.BatchTooLarge, refused.problem().Code)
	// Expanded to text, these headers would exceed what PostgreSQL can allocate.
	_, err := s.pool.Exec(t.Context(), `select leat.publish('q', '1', headers => $1)`, headers(9000, "1e131000"))
	require.ErrorContains(t, err, "32 KiB")
}
