package compare

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/bench"
	"leat/cmd/leat/internal/outbox"
	"leat/eventstore/supervise"
)

// The contenders of the outboxScenarios.
const fromOutbox, underOldSnapshot, overHTTPBatches = "outbox", "outbox under an old snapshot", "HTTP by 1,000"

var outboxScenarios = []scenario{{
	workload{"outbox", "forward a backlog", bench.Config{Subcommand: bench.Consume, Workers: 1, BatchSize: 1000, MessageCount: 40_000}},
	0, (*arena).forwardBacklog,
	[]comparison{
		{"outbox", fromOutbox, overHTTPBatches, throughput, 0.5},
		{"outbox", underOldSnapshot, overHTTPBatches, throughput, 0.5},
	},
}}

const (
	fillOutboxSQL = `select leat.publish_batch($1, $2::bytea[], $3, $4::text[]::jsonb[], dedup_ids => $5)`
	forwardedSQL  = `select coalesce((select forwarded from leat.outbox_progress order by number desc limit 1), 0)`
)

// forwardBacklog moves a backlog into a queue: from an outbox, or from the memory of one publisher.
func (a *arena) forwardBacklog(l *bench.Run, on *contestant, way string) (remove func()) {
	removeQueue := a.overHTTP(l, on, "http", "outbox")
	if way == overHTTPBatches {
		var backlog []api.Message
		l.Send = func(_ context.Context, messages []api.Message) error {
			backlog = append(backlog, messages...)
			return nil
		}
		l.RunConsumer = func(ctx context.Context, connected func()) {
			connected()
			for batch := range slices.Chunk(backlog, l.BatchSize) {
				if err := l.PublishBatch(ctx, batch); err != nil {
					l.ConsumeCounter.RecordFailure(ctx, err)
					return
				}
				l.ConsumeCounter.RecordSuccess(len(batch))
			}
		}
		return removeQueue
	}

	name := "app_" + strings.ToLower(rand.Text())
	admin := a.connect(on, "postgres")
	_, err := admin.Exec(a.b.Context(), "create database "+name+" template template0")
	require.NoError(a.b, err)
	url, conn, reader := on.databaseURL+"&dbname="+name, a.connect(on, name), a.connect(on, name)
	_, err = conn.Exec(a.b.Context(), outbox.SQL)
	require.NoError(a.b, err)
	if way == underOldSnapshot {
		_, err := reader.Exec(a.b.Context(), `begin isolation level repeatable read; select 1`)
		require.NoError(a.b, err)
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		var (
			payloads                [][]byte
			keys, headers, dedupIDs []string
		)
		for _, m := range messages {
			payloads, keys = append(payloads, m.Payload), append(keys, m.RoutingKey)
			headers, dedupIDs = append(headers, string(m.Headers)), append(dedupIDs, m.DedupID)
		}
		_, err := conn.Exec(ctx, fillOutboxSQL, l.Channel, payloads, keys, headers, dedupIDs)
		return err
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		ended := make(chan error)
		go func() {
			ended <- outbox.Run(ctx, outbox.Config{Name: name, From: url, Broker: on.http, Logger: slog.New(slog.DiscardHandler)})
		}()
		connected()
		for counted, forwarded := 0, 0; supervise.Sleep(ctx, 20*time.Millisecond); counted = forwarded {
			l.ConsumeCounter.RecordFailure(ctx, conn.QueryRow(ctx, forwardedSQL).Scan(&forwarded))
			l.ConsumeCounter.RecordSuccess(forwarded - counted)
		}
		assert.NoError(a.b, <-ended)
	}
	return func() {
		_, _ = conn.Close(a.b.Context()), reader.Close(a.b.Context())
		_, err := admin.Exec(a.b.Context(), "drop database "+name+" with (force)")
		require.NoError(a.b, errors.Join(err, admin.Close(a.b.Context())))
		require.NoError(a.b, on.http.DeleteChannel(a.b.Context(), "leat-outbox."+name, true))
		removeQueue()
	}
}
