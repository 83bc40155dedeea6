package commands_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

// timeout is how long a test waits for an expected event.
const timeout = time.Minute

// brief is a lease or a TTL that has to outlast a few commands on a busy machine, and whose end the test then waits for.
const brief = 5 * time.Second

// broker is a running broker on a database of its own.
type broker struct {
	*commands.Broker
	t    testing.TB
	pool *pgxpool.Pool
	stop func() // ends Run and waits for it; called at the end of the test

	tasks *manualTasks // background tasks for the test to trigger; nil if they run periodically
}

// setup runs a broker until the end of the test. See periodic for when its tasks run.
func setup(t testing.TB) broker {
	t.Helper()
	return serve(t, dbtest.Borrow(t), commands.Config{})
}

// setupOwn is setup on a new database, for tests of the product's lock timeouts and of what a statement reads.
func setupOwn(t testing.TB) broker {
	t.Helper()
	return serve(t, dbtest.New(t), commands.Config{})
}

// serve runs a broker on a pool.
func serve(t testing.TB, pool *pgxpool.Pool, cfg commands.Config) broker {
	t.Helper()
	cfg.Pool, cfg.Logger = pool, slog.New(slog.DiscardHandler)
	var tasks *manualTasks
	if cfg.Tasks == nil && !isPeriodic(t) {
		tasks = &manualTasks{}
		cfg.Tasks = &eventstore.Tasks{Manual: tasks.add}
	}
	b := commands.New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- b.Run(ctx) }()
	stopped := false
	stop := func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		select {
		case err := <-done:
			require.NoError(t, err)
		case <-time.After(timeout):
			t.Error("the broker does not stop")
		}
	}
	t.Cleanup(stop)
	return broker{Broker: b, t: t, pool: pool, stop: stop, tasks: tasks}
}

// declare makes a queue.
func (b broker) declare(name, mode string, policy commands.PolicyPatch) commands.Channel {
	b.t.Helper()
	c, created, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: name, Mode: mode, Policy: policy})
	require.NoError(b.t, err)
	require.True(b.t, created)
	return c
}

// ctx is for calls that the test does not cancel.
var ctx = context.Background()

// publish stores messages that must be accepted, and returns their IDs.
func (b broker) publish(queue string, messages ...commands.Message) []domain.MessageID {
	b.t.Helper()
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: queue, Actor: "producer", Messages: messages})
	require.NoError(b.t, err)
	ids := make([]domain.MessageID, len(res.Messages))
	for i, m := range res.Messages {
		ids[i] = m.MessageID
	}
	return ids
}

// publishTexts publishes one message per payload under one key.
func (b broker) publishTexts(queue, key string, payloads ...string) {
	b.t.Helper()
	messages := make([]commands.Message, len(payloads))
	for i, p := range payloads {
		messages[i] = commands.Message{RoutingKey: key, Payload: []byte(p)}
	}
	b.publish(queue, messages...)
}

// poll takes ready messages. It waits only if the request says so.
func (b broker) poll(req commands.PollRequest) []commands.Delivery {
	b.t.Helper()
	if req.Max == 0 {
		req.Max = 100
	}
	deliveries, err := b.Poll(ctx, req)
	require.NoError(b.t, err)
	return deliveries
}

// receive polls until it has n messages. It sweeps while it waits.
func (b broker) receive(queue string, n int) []commands.Delivery {
	b.t.Helper()
	defer b.sweepMeanwhile()()
	var got []commands.Delivery
	deadline := time.Now().Add(timeout)
	for len(got) < n {
		require.True(b.t, time.Now().Before(deadline), "got %d of %d messages", len(got), n)
		got = append(got, b.poll(commands.PollRequest{Queue: queue, Max: n - len(got), Wait: 5 * time.Second})...)
	}
	return got
}

func (b broker) ack(queue string, deliveries ...commands.Delivery) commands.SettleResult {
	b.t.Helper()
	res, err := b.Ack(ctx, settle(queue, deliveries...))
	require.NoError(b.t, err)
	return res
}

func settle(queue string, deliveries ...commands.Delivery) commands.SettleRequest {
	return commands.SettleRequest{Queue: queue, Actor: "consumer", Receipts: receipts(deliveries)}
}

func receipts(deliveries []commands.Delivery) []string {
	out := make([]string, len(deliveries))
	for i, d := range deliveries {
		out[i] = d.Receipt.String()
	}
	return out
}

func payloads(deliveries []commands.Delivery) []string {
	out := make([]string, len(deliveries))
	for i, d := range deliveries {
		out[i] = string(d.Payload)
	}
	return out
}

// endLeases makes leases end now. The next sweep notices that.
func (b broker) endLeases(queue string, deliveries ...commands.Delivery) {
	b.t.Helper()
	_, err := b.pool.Exec(ctx, `select leat.extend($1, $2, '1 microsecond')`, queue, receipts(deliveries))
	require.NoError(b.t, err)
}

// states counts the messages of a queue by state, as "ready:2 dead:1".
func (b broker) states(queue string) string {
	b.t.Helper()
	var got string
	require.NoError(b.t, b.pool.QueryRow(ctx, `
		select coalesce(string_agg(state || ':' || n, ' ' order by state), '')
		from (select state, count(*) as n from leat.queue_messages where channel = $1 group by state) s`, queue).Scan(&got))
	return got
}

// waitStates waits until a queue's messages are in these states. It sweeps while it waits.
func (b broker) waitStates(queue, want string) {
	b.t.Helper()
	defer b.sweepMeanwhile()()
	require.Eventually(b.t, func() bool { return b.states(queue) == want }, timeout, 5*time.Millisecond,
		"want %q, have %q", want, lazy(func() string { return b.states(queue) }))
}

// lazy is a text that is computed when it is printed.
type lazy func() string

func (l lazy) String() string { return l() }

// verify compares the queue views with the log.
func (b broker) verify() {
	b.t.Helper()
	require.Empty(b.t, texts(b.t.(*testing.T), b.pool, `select v::text from leat_core.verify_views() v`))
}

// refusal checks that err is a *domain.Error, and returns it.
func refusal(t testing.TB, err error) *domain.Error {
	t.Helper()
	var e *domain.Error
	require.ErrorAs(t, err, &e)
	return e
}

func headers(t testing.TB, raw json.RawMessage) map[string]any {
	t.Helper()
	var got map[string]any
	require.NoError(t, json.Unmarshal(raw, &got))
	return got
}

func numbered(n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprint(i)
	}
	return out
}

func exec(t *testing.T, pool *pgxpool.Pool, sql string, args ...any) {
	t.Helper()
	_, err := pool.Exec(context.Background(), sql, args...)
	require.NoError(t, err, sql)
}

// texts returns the rows of a query with one text column.
func texts(t testing.TB, pool *pgxpool.Pool, sql string, args ...any) []string {
	t.Helper()
	rows, err := pool.Query(context.Background(), sql, args...)
	require.NoError(t, err, sql)
	found, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err, sql)
	return found
}
