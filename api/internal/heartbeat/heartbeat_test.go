package heartbeat_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/heartbeat"
	"leat/eventstore/progress"
)

// readFrames returns the real body of a response that consists of these frames.
func readFrames(frames string) (string, error) {
	response := &http.Response{
		StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {heartbeat.ContentType}}, Body: io.NopCloser(strings.NewReader(frames)),
	}
	if err := heartbeat.Unwrap(response, func(progress.Step) {}); err != nil {
		return "", err
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// A body may contain anything, even the text of a frame.
const bodyLikeFrames = "a\n\n" + `{"type":"end"}` + "\n\xff"

func TestNoCutLooksComplete(t *testing.T) {
	t.Parallel()
	recorded := httptest.NewRecorder()
	w := heartbeat.NewWriter(recorded, time.Hour)
	for _, part := range []string{bodyLikeFrames, "", "b"} {
		_, err := io.WriteString(w, part)
		require.NoError(t, err)
	}
	w.End()
	frames := recorded.Body.String()

	body, err := readFrames(frames)
	require.NoError(t, err)
	require.Equal(t, bodyLikeFrames+"b", body)
	for cut := range len(frames) {
		_, err := readFrames(frames[:cut])
		require.ErrorIs(t, err, io.ErrUnexpectedEOF, "%q", frames[:cut])
	}
}

func TestMalformedFrames(t *testing.T) {
	t.Parallel()
	const head = `{"type":"response","status":200}` + "\n"
	for _, frames := range []string{
		"<html>", `{"type":"end"}`, `{"type":"response"}`, head + `{"type":"data","bytes":-1}`, head + `{"type":"response","status":500}`,
	} {
		_, err := readFrames(frames + "\n")
		require.ErrorContains(t, err, "malformed", frames)
	}
}

// The handler sets a deadline for one write, and then falls silent for longer. HTTP/2 would reset the stream at that deadline.
func TestHeartbeatsOutlastTheDeadlineOfAWrite(t *testing.T) {
	t.Parallel()
	const deadline = 300 * time.Millisecond
	for name, http2 := range map[string]bool{"HTTP/1.1": false, "HTTP/2": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			begun, outlasted := make(chan struct{}), make(chan struct{})
			large := bytes.Repeat([]byte("x"), 1<<20)
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(to http.ResponseWriter, r *http.Request) {
				w := heartbeat.NewWriter(to, time.Millisecond)
				defer w.End()
				w.Start()
				<-begun
				control := http.NewResponseController(w)
				assert.NoError(t, control.SetWriteDeadline(time.Now().Add(deadline)))
				assert.NoError(t, control.Flush())
				w.Watch(progress.Step{Name: "silent"})
				select {
				case <-outlasted:
					_, err := w.Write(large)
					assert.NoError(t, err)
				case <-r.Context().Done():
				}
			}))
			server.EnableHTTP2 = http2
			server.StartTLS()
			defer server.Close()

			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, nil)
			require.NoError(t, err)
			response, err := server.Client().Do(request)
			require.NoError(t, err)
			defer func() { require.NoError(t, response.Body.Close()) }()
			close(begun)
			beats := 0
			require.NoError(t, heartbeat.Unwrap(response, func(step progress.Step) {
				if step.Name != "silent" {
					return
				}
				if beats++; beats == int(deadline/time.Millisecond)+10 {
					close(outlasted)
				}
			}))
			body, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			require.True(t, bytes.Equal(large, body))
		})
	}
}
