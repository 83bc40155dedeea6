package chunked_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/chunked"
)

// The client takes a sixth of a default send buffer within each timeout, which wakes no writer.
func TestSlowClientMakesProgress_Long(t *testing.T) {
	t.Parallel()
	const (
		size    = 6 << 20
		timeout = 3 * time.Second
	)
	for name, start := range map[string]func(*httptest.Server){"plain": (*httptest.Server).Start, "TLS": (*httptest.Server).StartTLS} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, chunked.Write(r.Context(), w, make([]byte, size), timeout))
			}))
			server.Config.ConnContext = chunked.WithConn
			start(server)
			defer server.Close()
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL, http.NoBody)
			require.NoError(t, err)
			response, err := server.Client().Do(request)
			require.NoError(t, err)
			defer response.Body.Close()

			const steps, stepBytes = 80, 16 << 10
			tick := time.NewTicker(timeout / 40)
			defer tick.Stop()
			for range steps {
				<-tick.C
				_, err := io.CopyN(io.Discard, response.Body, stepBytes)
				require.NoError(t, err)
			}
			rest, err := io.Copy(io.Discard, response.Body)
			require.NoError(t, err)
			require.EqualValues(t, size, steps*stepBytes+rest)
		})
	}
}
