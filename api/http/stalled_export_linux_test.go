package httpapi_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

// PostgreSQL ends a session whose result stays unread for tcp_user_timeout. An export leaves none unread while its reader stalls.
func TestExportOutlastsAStalledReader_System(t *testing.T) {
	t.Parallel()
	database := dbtest.Cluster(t, map[string]string{"fsync": "off"}).TCPURL() + "?tcp_user_timeout=5s"
	s := site{t: t, url: servertest.Start(t, server.Config{DatabaseURL: database}).URL, client: &http.Client{Transport: &http.Transport{}}}
	t.Cleanup(s.client.CloseIdleConnections)
	pool, err := pgsession.Open(t.Context(), database)
	require.NoError(t, err)
	defer pool.Close()
	const messages = 400 // of 100 KB: more than the sockets and the broker buffer
	s.declare("q", `{}`)
	_, err = pool.Exec(t.Context(), `select leat.publish('q', '"' || repeat('x', 100000) || 'end of payload"') from generate_series(1, $1)`, messages)
	require.NoError(t, err)

	exports := map[string]io.Reader{}
	for _, accept := range []string{"application/x-ndjson", "text/csv"} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/v1/events?channel=q", http.NoBody)
		require.NoError(t, err)
		request.Header.Set("Accept", accept)
		response, err := s.client.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			refusal, _ := io.ReadAll(response.Body)
			t.Fatalf("%s: %s: %s", accept, response.Status, refusal)
		}
		require.True(t, strings.HasPrefix(response.Header.Get("Content-Type"), accept))
		exports[accept] = response.Body
	}

	// The readers stall until the server has ended a session that stopped reading after them.
	control, err := pool.Acquire(t.Context())
	require.NoError(t, err)
	defer control.Release()
	pid := control.Conn().PgConn().PID()
	unread, err := control.Query(t.Context(), `select repeat('x', 100000) from generate_series(1, 1000)`)
	require.NoError(t, err)
	defer unread.Close()
	require.Eventually(t, func() (gone bool) {
		err := pool.QueryRow(t.Context(), `select not exists (select from pg_stat_activity where pid = $1)`, pid).Scan(&gone)
		return err == nil && gone
	}, timeout, 100*time.Millisecond)

	// Both go on at once. One that waited for the other could stall for a minute, after which the broker ends it.
	var readers sync.WaitGroup
	for accept, export := range exports {
		readers.Go(func() {
			text, err := io.ReadAll(export)
			assert.NoError(t, err, accept)
			assert.Equal(t, messages, bytes.Count(text, []byte("end of payload")), accept)
		})
	}
	readers.Wait()
}
