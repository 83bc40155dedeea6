package httpapi_test

import (
	"bytes"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/queries"
)

// PostgreSQL ends a session whose result stays unread for tcp_user_timeout. So an export holds no connection while its reader stalls.
func TestExportOutlastsAStalledReader_System(t *testing.T) {
	t.Parallel()
	writer := setup(t)
	const messages = 400 // of 100 KB: more than the sockets and the broker buffer
	writer.declare("q", `{}`)
	_, err := writer.pool.Exec(t.Context(), `select leat.publish('q', '"' || repeat('x', 100000) || 'end of payload"') from generate_series(1, $1)`, messages)
	require.NoError(t, err)

	for _, accept := range []string{"application/x-ndjson", "text/csv"} {
		t.Run(accept, func(t *testing.T) {
			t.Parallel()
			pool, err := pgsession.Open(t.Context(), dbtest.URL(writer.pool)) // only the export uses it
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			s := setupFake(t, httpapi.Config{Queries: queries.New(pool), Stuck: time.Hour})
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/v1/events?channel=q", http.NoBody)
			require.NoError(t, err)
			request.Header.Set("Accept", accept)
			response, err := s.client.Do(request)
			require.NoError(t, err)
			defer response.Body.Close()
			require.Equal(t, http.StatusOK, response.StatusCode)
			require.Contains(t, response.Header.Get("Content-Type"), accept)

			// The export has stalled once it stops taking connections.
			var taken int64
			require.Eventually(t, func() bool {
				now, before := pool.Stat(), taken
				taken = now.AcquireCount()
				return taken == before && now.AcquiredConns() == 0
			}, timeout, 500*time.Millisecond)

			text, err := io.ReadAll(response.Body)
			require.NoError(t, err)
			require.Equal(t, messages, bytes.Count(text, []byte("end of payload")))
			require.Greater(t, pool.Stat().AcquireCount(), taken, "the export had not ended when it stalled")
		})
	}
}
