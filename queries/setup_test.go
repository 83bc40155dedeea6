package queries_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/queries"
	"leat/replication"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

// How long a test waits for an expected event.
const timeout = time.Minute

// bench has queries on a database, and a broker that fills it. The broker runs no background tasks, so nothing sweeps
// expired leases or delays.
type bench struct {
	t      testing.TB
	pool   *pgxpool.Pool
	broker *commands.Broker
	*queries.Queries
}

func setup(t testing.TB) bench {
	t.Helper()
	return setupOn(t, dbtest.Borrow(t))
}

func setupOn(t testing.TB, pool *pgxpool.Pool) bench {
	t.Helper()
	broker := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	q := queries.New(pool)
	q.SetTimeouts(200 * time.Millisecond)
	return bench{t, pool, broker, q}
}

// running returns a test fixture whose broker runs its background tasks until the test ends.
func running(t testing.TB) bench {
	t.Helper()
	b := setup(t)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- b.broker.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})
	return b
}

func (b bench) declare(name string, spec commands.ChannelSpec) {
	b.t.Helper()
	spec.Name = name
	_, _, err := b.broker.DeclareChannel(b.t.Context(), "test", spec)
	require.NoError(b.t, err)
}

func (b bench) publish(queue string, messages ...commands.Message) []domain.MessageID {
	b.t.Helper()
	result, err := b.broker.Publish(b.t.Context(), commands.PublishRequest{Channel: queue, Actor: "producer", Messages: messages})
	require.NoError(b.t, err)
	ids := make([]domain.MessageID, len(result.Messages))
	for i, m := range result.Messages {
		ids[i] = m.MessageID
	}
	return ids
}

// numbered returns n messages with the payloads 0, 1, ...
func numbered(n int) []commands.Message {
	list := make([]commands.Message, n)
	for i := range list {
		list[i].Payload = []byte(strconv.Itoa(i))
	}
	return list
}

func (b bench) poll(queue string, n int) []string {
	b.t.Helper()
	deliveries, err := b.broker.Poll(b.t.Context(), commands.PollRequest{Queue: queue, Consumer: "worker", Max: n, Wait: 5 * time.Second})
	require.NoError(b.t, err)
	receipts := make([]string, len(deliveries))
	for i, d := range deliveries {
		receipts[i] = d.Receipt.String()
	}
	return receipts
}

func (b bench) nack(queue string, receipts []string, action, reason string) {
	b.t.Helper()
	result, err := b.broker.Nack(b.t.Context(), commands.NackRequest{
		SettleRequest: commands.SettleRequest{Queue: queue, Receipts: receipts}, Action: action, Reason: reason,
	})
	require.NoError(b.t, err)
	require.Equal(b.t, len(receipts), result.Settled)
}

func (b bench) ack(queue string, receipts []string) {
	b.t.Helper()
	result, err := b.broker.Ack(b.t.Context(), commands.SettleRequest{Queue: queue, Receipts: receipts})
	require.NoError(b.t, err)
	require.Equal(b.t, len(receipts), result.Settled)
}

// code returns the code of a refusal, or "" for any other result.
func code(err error) domain.Code {
	if e, ok := errors.AsType[*domain.Error](err); ok {
		return e.Code
	}
	return ""
}

func ids(messages []queries.Message) []domain.MessageID {
	list := make([]domain.MessageID, len(messages))
	for i, m := range messages {
		list[i] = m.ID
	}
	return list
}
