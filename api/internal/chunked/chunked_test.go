package chunked_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/internal/chunked"
)

// timedWriter records the size of each write, and the timeout that it had.
type timedWriter struct {
	http.ResponseWriter
	timeout  time.Duration
	sizes    []int
	timeouts []time.Duration
	written  func()
}

func (w *timedWriter) SetWriteDeadline(deadline time.Time) error {
	w.timeout = time.Until(deadline).Round(time.Hour)
	return nil
}

func (w *timedWriter) Write(data []byte) (int, error) {
	w.sizes = append(w.sizes, len(data))
	w.timeouts = append(w.timeouts, w.timeout)
	w.timeout = -1
	w.written()
	return len(data), nil
}

func TestEachChunkHasItsTimeout(t *testing.T) {
	t.Parallel()
	w := &timedWriter{ResponseWriter: httptest.NewRecorder(), written: func() {}}
	require.NoError(t, chunked.Write(t.Context(), w, make([]byte, 3*chunked.Bytes+1), time.Hour))
	require.Equal(t, []int{chunked.Bytes, chunked.Bytes, chunked.Bytes + 1}, w.sizes)
	require.Equal(t, []time.Duration{time.Hour, time.Hour, time.Hour}, w.timeouts)
}

// A slow client must not delay a shutdown by a timeout for each chunk.
func TestTheRestHasOneTimeoutAtTheEnd(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	w := &timedWriter{ResponseWriter: httptest.NewRecorder(), written: cancel}
	require.NoError(t, chunked.Write(ctx, w, make([]byte, 10*chunked.Bytes), time.Hour))
	require.Equal(t, []int{chunked.Bytes, 9 * chunked.Bytes}, w.sizes)
	require.Equal(t, []time.Duration{time.Hour, 0}, w.timeouts)
}
