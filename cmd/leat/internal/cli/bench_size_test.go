package cli

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/server"
	"leat/cmd/leat/internal/bench"
	"leat/migrations/dbtest"
)

// BenchmarkMessageSize reports how many bytes of log, with its indexes, and of WAL a typical message takes from its
// publish to its ack.
func BenchmarkMessageSize(b *testing.B) {
	const sizesSQL = `select (select sum(pg_total_relation_size(relid)) from pg_partition_tree('leat.events'))::float8, (pg_current_wal_lsn() - '0/0')::float8`
	for _, c := range []struct{ batch, messages int }{{1, 3000}, {100, 30_000}} {
		b.Run(fmt.Sprint("batch=", c.batch), func(b *testing.B) {
			ctx, url := b.Context(), dbtest.Cluster(b, map[string]string{"fsync": "off"}).URL()
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(b, err)
			ended := make(chan error)
			go func() {
				ended <- server.Run(ctx, server.Config{Listener: listener, DatabaseURL: url, Logger: slog.New(slog.DiscardHandler)})
			}()
			b.Cleanup(func() { require.NoError(b, <-ended) })
			broker, err := client.New("http://"+listener.Addr().String(), client.Options{})
			require.NoError(b, err)
			defer broker.Close()
			conn, err := pgx.Connect(ctx, url)
			require.NoError(b, err)
			defer conn.Close(context.WithoutCancel(ctx))
			_, err = broker.DeclareChannel(ctx, "orders", api.ChannelSpec{})
			require.NoError(b, err)

			var logBefore, walBefore, log, wal, total float64
			require.NoError(b, conn.QueryRow(ctx, sizesSQL).Scan(&logBefore, &walBefore))
			for b.Loop() {
				for range c.messages / c.batch {
					passThrough(b, broker, "orders", c.batch)
				}
				total += float64(c.messages)
			}
			require.NoError(b, conn.QueryRow(ctx, sizesSQL).Scan(&log, &wal))
			b.ReportMetric((log-logBefore)/total, "log-B/msg")
			b.ReportMetric((wal-walBefore)/total, "WAL-B/msg")
		})
	}
}

// passThrough publishes, polls and acks one batch of typical messages.
func passThrough(b *testing.B, broker *client.Client, queue string, n int) {
	b.Helper()
	messages, receipts := make([]api.Message, n), make([]string, n)
	for i := range messages {
		messages[i] = bench.TypicalMessage()
		messages[i].Payload = bench.Payload(time.Now(), 256)
	}
	_, err := broker.PublishBatch(b.Context(), queue, client.Batch{Messages: messages})
	require.NoError(b, err)
	deliveries, err := broker.Poll(b.Context(), queue, api.PollRequest{Max: n})
	require.NoError(b, err)
	require.Len(b, deliveries, n)
	for i, d := range deliveries {
		receipts[i] = d.Receipt
	}
	_, err = broker.Ack(b.Context(), queue, receipts...)
	require.NoError(b, err)
}
