package amqp_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

func TestDelayedRetry(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	admin := administer(t, serve(t, database))
	ch, hour := admin.in("/"), time.Hour.Milliseconds()
	// requeue requeues a queue's message, returns the hours for which it was held back, and makes it ready again.
	requeue := func(queue, how string) (hours float64) {
		t.Helper()
		ch := admin.in("/")
		d := scene{ch, t}.get(queue)
		switch how {
		case "reject":
			require.NoError(t, d.Reject(true))
		case "nack":
			require.NoError(t, d.Nack(false, true))
		case "recover":
			require.NoError(t, ch.Recover(true)) //nolint:staticcheck // clients still send it
		}
		require.NoError(t, ch.Close())
		var id int64
		require.NoError(t, pool.QueryRow(t.Context(), `select e.message_ids[1], coalesce(extract(epoch from e.due_at - e.at), 0) / 3600
			from leat.events e where e.kind = 'message.retried' order by e.position desc limit 1`).Scan(&id, &hours))
		if hours > 0 {
			_, came, err := admin.in("/").Get(queue, false)
			require.NoError(t, err)
			require.False(t, came)
			admin.expect(200, fmt.Sprintf("PATCH /v1/queues/%s/messages/%d", queue, id), `{"delay":"0s"}`)
		}
		return hours
	}
	ways := []string{"reject", "close", "nack", "recover", "reject"}
	for i, c := range []struct {
		kind, least, most any
		hours             []float64
	}{
		{"all", hour, 4 * hour, []float64{1, 2, 1, 1, 4}},
		{"failed", hour, nil, []float64{1, 1, 0, 0, 1}},
		{"returned", hour, 4 * hour, []float64{0, 0, 1, 1}},
		{"disabled", hour, nil, []float64{0}},
		{"all", "soon", hour, []float64{0}},
	} {
		queue := fmt.Sprint("q", i)
		declare(t, ch, queue, rabbit.Table{"x-queue-type": "quorum", "x-delayed-retry-type": c.kind, "x-delayed-retry-min": c.least, "x-delayed-retry-max": c.most})
		publish(t, ch, "", queue, texts("1")...)
		for n, want := range c.hours {
			require.InDelta(t, want, requeue(queue, ways[n]), 0.001, "%v: %s", c, ways[n])
		}
	}

	// A policy's type wins, and so does the lower delay. It leaves classic queues alone.
	declare(t, ch, "classic", nil)
	publish(t, ch, "", "classic", texts("1")...)
	admin.apply(fmt.Sprintf(`vhosts: {/: {policies: {p: {pattern: '', definition: {delayed-retry-type: all, delayed-retry-min: %d}}}}}`, hour/2), client.ConfigurationOptions{})
	require.InDelta(t, 0.5, requeue("q3", "nack"), 0.001)
	require.Zero(t, requeue("classic", "nack"))
	admin.expect(204, "DELETE /api/policies/%2F/p", "")
	require.Zero(t, requeue("q3", "nack"))
	admin.expect(409, "PUT /api/policies/%2F/p", `{"pattern":"","definition":{"delayed-retry-type":"some"}}`)
}

func TestDropHeadDropsADelayedRetryBeforeNewerMessages(t *testing.T) {
	t.Parallel()
	ch := start(t).channel(t)
	declare(t, ch, "q", rabbit.Table{"x-queue-type": "quorum", "x-max-length": 2, "x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000})
	get := func() rabbit.Delivery {
		d, ok, err := ch.Get("q", false)
		require.NoError(t, err)
		require.True(t, ok)
		return d
	}
	publish(t, ch, "", "q", texts("failed")...)
	require.NoError(t, get().Reject(true))
	_, ok, err := ch.Get("q", false) // waits for the rejection
	require.NoError(t, err)
	require.False(t, ok)
	for _, body := range []string{"1", "2"} {
		publish(t, ch, "", "q", texts(body)...)
	}
	require.Equal(t, []string{"1", "2"}, []string{string(get().Body), string(get().Body)})
}

func TestIneffectiveArgumentsAreReported(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	log, amqp := must(os.Create(filepath.Join(t.TempDir(), "log"))), servertest.Listen(t)
	t.Cleanup(func() { _ = log.Close() })
	running := servertest.Start(t, server.Config{AMQPListener: amqp, DatabaseURL: database, Logger: slog.New(slog.NewTextHandler(log, nil))})
	leat := must(client.New(running.URL, client.Options{}))
	t.Cleanup(leat.Close)
	u := tenant{broker: broker{amqp.Addr().String(), leat}, t: t}
	ch := u.in("/")

	declare(t, ch, "plain", rabbit.Table{"x-queue-mode": "lazy", "x-max-length": 5, "owner": "ann", "x-delayed-retry-type": "all", "x-delayed-retry-min": 1})
	declare(t, ch, "plain", rabbit.Table{"x-queue-mode": "lazy", "x-max-length": 5, "x-delayed-retry-min": 1})
	require.NotContains(t, string(must(os.ReadFile(log.Name()))), "arguments are ignored")
	declare(t, ch, "plain", rabbit.Table{"x-queue-mode": "lazy", "x-max-length": 5, "x-delayed-retry-max": 9})
	declare(t, ch, "q", rabbit.Table{"x-mesage-ttl": 5, "x-delayed-retry-min": 5000})
	require.NoError(t, ch.ExchangeDeclare("e", "topic", true, false, false, false, rabbit.Table{"x-hash": 1}))
	must(ch.Consume("q", "", false, false, false, false, rabbit.Table{"x-stream-filter": "a"}))
	u.expect(201, "PUT /api/queues/%2F/managed", `{"arguments":{"x-queue-type":"stream","x-message-ttl":5}}`)
	for _, warning := range []string{
		"x-mesage-ttl has no equivalent", "x-delayed-retry-min has no effect: it needs x-delayed-retry-type", "x-hash has", "x-stream-filter has", "x-message-ttl has",
		"x-delayed-retry-max has no effect: the queue exists with none",
	} {
		require.Contains(t, string(must(os.ReadFile(log.Name()))), warning)
	}
	require.Contains(t, u.expect(201, "PUT /v1/channels/native", `{"amqp":{"arguments":{"x-new":1}}}`), "The argument x-new has no equivalent.")
	require.Contains(t, u.expect(200, "POST /v1/config/plan", `{"channels":{"p":{"amqp":{"arguments":{"x-new":1}}}}}`), "The argument x-new has")
	require.Contains(t, u.expect(200, "POST /api/definitions", `{"exchanges":[{"name":"i","type":"topic","arguments":{"x-new":1}}]}`), "exchange i: new has no equivalent")
}
