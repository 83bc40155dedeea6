package system

import (
	"context"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/migrations/dbtest"
)

// Shutdown finishes in time even while commands wait for a lock and a request body is incomplete.
func TestStopIsBounded(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.NewURL(t)
	p := serveProcess(t, "--database-url", url)
	p.Leat("channel", "declare", "q")
	p.Leat("publish", "q", "x")

	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `lock table leat.queue_runs`)
	require.NoError(t, err)

	broker, err := client.New(p.URL, client.Options{})
	require.NoError(t, err)
	defer broker.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 4)
	calls := []func(context.Context) error{
		func(ctx context.Context) error {
			_, err := broker.Poll(ctx, "q", api.PollRequest{Wait: api.Duration(time.Minute)})
			return err
		},
		func(ctx context.Context) error {
			_, err := broker.PublishRaw(ctx, "q", []byte("x"), "", nil, nil)
			return err
		},
		func(ctx context.Context) error {
			_, err := broker.Purge(ctx, "q")
			return err
		},
		func(ctx context.Context) error {
			return broker.Consume(ctx, "q", client.ConsumeConfig{FailFast: true}, func(context.Context, api.Delivery) error { return nil })
		},
	}
	for _, call := range calls {
		go func() { ended <- call(ctx) }()
	}
	slow, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(p.URL, "http://"))
	require.NoError(t, err)
	defer slow.Close()
	_, err = slow.Write([]byte("POST /v1/channels/q/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{"))
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		var waiting int
		assert.NoError(t, pool.QueryRow(t.Context(), `
			select count(*) from pg_locks
			where relation = 'leat.queue_runs'::regclass and not granted
				and database = (select oid from pg_database where datname = current_database())`).Scan(&waiting))
		return waiting >= 3
	}, timeout, 10*time.Millisecond)

	began := time.Now()
	require.Equal(t, exitOK, p.Stop(syscall.SIGTERM))
	require.Less(t, time.Since(began), 20*time.Second)
	cancel() // stop the consumer, which would otherwise keep reconnecting
	for range calls {
		t.Log("a call ended:", <-ended)
	}
}
