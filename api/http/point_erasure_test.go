package httpapi_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// until reads up to the first line that has this text. None before it may report an error.
func (l *lines) until(text string) {
	l.t.Helper()
	for line := l.line(); !strings.Contains(line, text); line = l.line() {
		require.NotContains(l.t, line, `"code":`)
	}
}

// A reader over NDJSON or SSE sends no acks, so it may have every uncommitted message in its buffer.
func TestErasureEndsAPausedResponse(t *testing.T) {
	t.Parallel()
	for _, accept := range []string{"application/x-ndjson", "text/event-stream"} {
		t.Run(accept, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			s.declare("s", `{"kind":"stream"}`)
			s.publish("s", keyed("a b"))
			open := func(point string, partitions int) *lines {
				l := faked{site: s}.open(fmt.Sprintf("/v1/streams/s/subscribe?heartbeatFrames=true&point=%s&partitions=%d", point, partitions), accept)
				l.message()
				l.message()
				return l
			}
			readers := map[string]*lines{"behind": open("behind", 1), "group": open("group", 4), "committed": open("committed", 1)}
			running := open("running", 1)
			s.must(http.StatusOK, http.MethodPost, "/v1/streams/s/points/committed/commit", `{"offset":0}`)
			for point, l := range readers {
				s.must(http.StatusOK, http.MethodPatch, "/v1/streams/s/points/"+point, `{"paused":"erasure"}`)
				l.until(`"paused":"erasure"`)
			}

			require.EqualValues(t, 1, s.erase(`{"channel":"s","routingKey":"a"}`).Messages)
			for point := range readers {
				s.must(http.StatusOK, http.MethodPatch, "/v1/streams/s/points/"+point, `{"paused":""}`)
			}
			s.publish("s", keyed("c"))
			readers["behind"].until(`"code":"point_moved"`)
			readers["group"].until(`"code":"point_moved"`)
			readers["committed"].until(`"routingKey":"c"`)
			running.until(`"routingKey":"c"`)
		})
	}
}
