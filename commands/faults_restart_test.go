package commands_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// load is a number of publishers and consumers, with the responses that they got.
type load struct {
	broker

	finished, stopped chan struct{} // closing finished ends the publishers; closing stopped ends the consumers
	finish, stop      func()
	publishers        sync.WaitGroup
	consumers         sync.WaitGroup

	published atomic.Int64 // confirmed publishes
	settled   atomic.Int64 // confirmed acks

	mu     sync.Mutex
	stored map[domain.MessageID]string // payloads of confirmed publishes
	acked  map[domain.MessageID]bool   // messages with a confirmed ack
	failed map[string]int              // errors by kind
}

const (
	loadKeys      = 4
	loadConsumers = 6
)

// newLoad starts a background workload. It publishes to a standard queue, with and without dedup IDs, and to a FIFO
// queue. Each FIFO publisher has its own routing key, and retries a publish until it gets a response.
func newLoad(b broker) *load {
	retry := commands.PolicyPatch{
		Lease: new(3 * time.Second), MaxDeliveries: new(1000),
		Retry: commands.RetryPatch{BaseDelay: new(time.Duration(0))},
	}
	b.declare("s", spec.Standard, retry)
	b.declare("f", spec.FIFO, retry)
	l := &load{
		broker: b,
		stored: map[domain.MessageID]string{}, acked: map[domain.MessageID]bool{}, failed: map[string]int{},
	}
	l.finished, l.stopped = make(chan struct{}), make(chan struct{})
	l.finish = sync.OnceFunc(func() { close(l.finished) })
	l.stop = sync.OnceFunc(func() { close(l.stopped) })
	b.t.Cleanup(func() {
		l.finish()
		l.stop()
		l.publishers.Wait()
		l.consumers.Wait()
	})
	for i := range loadKeys {
		key := fmt.Sprint("k", i)
		l.publishers.Go(func() { l.publishAll("f", key, true) })
		l.publishers.Go(func() { l.publishAll("s", "with-"+key, true) })
		l.publishers.Go(func() { l.publishAll("s", "without-"+key, false) })
	}
	for range loadConsumers {
		l.consumers.Go(func() { l.consumeAll("s") })
		l.consumers.Go(func() { l.consumeAll("f") })
	}
	return l
}

func ended(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// publishAll publishes numbered messages of a key until the load finishes. With dedup ids,
// it repeats each publish until it gets a response.
func (l *load) publishAll(queue, key string, dedup bool) {
	for n := 0; !ended(l.finished); n++ {
		m := commands.Message{RoutingKey: key, Payload: fmt.Appendf(nil, "%s-%06d", key, n)}
		if dedup {
			m.DedupID = string(m.Payload)
		}
		for !ended(l.stopped) {
			res, err := l.Publish(context.Background(), commands.PublishRequest{Channel: queue, Messages: []commands.Message{m}})
			if err == nil {
				l.mu.Lock()
				l.stored[res.Messages[0].MessageID] = string(m.Payload)
				l.mu.Unlock()
				l.published.Add(1)
				break
			}
			if !l.note("publish", err) || !dedup {
				break
			}
		}
	}
}

// consumeAll polls and acks until the load is stopped.
func (l *load) consumeAll(queue string) {
	consuming, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-l.stopped:
			cancel()
		case <-consuming.Done():
		}
	}()
	for !ended(l.stopped) {
		got, err := l.Poll(consuming, commands.PollRequest{Queue: queue, Max: 5, Wait: 5 * time.Second})
		if err != nil {
			if !errors.Is(err, context.Canceled) {
				l.note("poll", err)
			}
			continue
		}
		if len(got) > 0 {
			l.ackAll(queue, got)
		}
	}
}

// ackAll repeats an ack until it gets a response.
func (l *load) ackAll(queue string, got []commands.Delivery) {
	for !ended(l.stopped) {
		res, err := l.Ack(context.Background(), settle(queue, got...))
		if err != nil {
			if !l.note("ack", err) {
				return
			}
			continue
		}
		lost := map[string]bool{}
		for _, f := range res.Failed {
			lost[f.Receipt] = true
			// ReceiptUnknown is allowed, because the database failure may have lost the delivery itself.
			assert.Contains(l.t, []domain.Code{domain.LeaseLost, domain.ReceiptUnknown}, f.Code)
		}
		l.mu.Lock()
		for _, d := range got {
			if !lost[d.Receipt.String()] {
				l.acked[d.MessageID] = true
			}
		}
		l.mu.Unlock()
		l.settled.Add(int64(len(got) - len(lost)))
		return
	}
}

// note asserts that an error is retryable, counts it, and backs off briefly as a client would.
func (l *load) note(what string, err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	if !assert.True(l.t, ok, "%s: %v", what, err) || !assert.Positive(l.t, e.RetryAfter, "%s: %v", what, err) {
		return false
	}
	l.mu.Lock()
	l.failed[what+" "+string(e.Code)]++
	l.mu.Unlock()
	select {
	case <-time.After(20 * time.Millisecond):
	case <-l.stopped:
	}
	return true
}

// flows waits until publishers and consumers make progress.
func (l *load) flows(after string) {
	l.t.Helper()
	published, settled := l.published.Load(), l.settled.Load()
	require.Eventually(l.t, func() bool {
		return l.published.Load() > published+100 && l.settled.Load() > settled+100
	}, forgiving, 10*time.Millisecond, "after %s", after)
}

// drain ends the publishers, lets the consumers take all messages, and ends them too.
func (l *load) drain() {
	l.t.Helper()
	l.finish()
	l.publishers.Wait()
	require.Eventually(l.t, func() bool { return l.states("s")+l.states("f") == "" }, forgiving, 20*time.Millisecond,
		"s: %s, f: %s", lazy(func() string { return l.states("s") }), lazy(func() string { return l.states("f") }))
	l.stop()
	l.consumers.Wait()
	l.t.Log("published", len(l.stored), "acked", len(l.acked), "refused", l.failed)
}

// logged has the fields of an event that these tests need.
type logged struct {
	Position   domain.Position
	Kind       domain.Kind
	Payload    string
	Key        string
	MessageIDs []domain.MessageID
}

// events returns the log of messages.
func (b broker) events() []logged {
	b.t.Helper()
	rows, err := b.pool.Query(ctx, `
		select position, kind::text, coalesce(convert_from(payload, 'UTF8'), ''), coalesce(routing_key, ''), message_ids
		from leat.events where kind::text like 'message.%' order by position`)
	require.NoError(b.t, err)
	events, err := pgx.CollectRows(rows, pgx.RowToStructByPos[logged])
	require.NoError(b.t, err)
	return events
}

// check compares the clients' responses with the log, and checks the log's own consistency. It uses plain comparisons
// and reports only mismatches, because there are too many messages for an assertion on each.
func (l *load) check() {
	l.t.Helper()
	log := l.readLog()
	for id, payload := range l.stored {
		if m := log[id]; m == nil || m.payload != payload {
			l.t.Errorf("the answered publish %d of %s is lost: %+v", id, payload, m)
		}
	}
	for id := range l.acked {
		if log[id].acks != 1 {
			l.t.Errorf("the answered ack of %d is lost", id)
		}
	}
	times := map[string]int{}
	for id, m := range log {
		times[m.payload]++
		if m.acks != 1 || times[m.payload] > 1 {
			l.t.Errorf("message %d: acked %d times, stored %d times: %s", id, m.acks, times[m.payload], m.payload)
		}
	}
	for i := range loadKeys {
		n := 0
		for times[fmt.Sprintf("k%d-%06d", i, n)] == 1 {
			n++
		}
		require.Positive(l.t, n)
		require.Zero(l.t, times[fmt.Sprintf("k%d-%06d", i, n+1)], "a gap in key k%d", i)
	}
	l.verify()
}

// outcome is the state of a message in the log.
type outcome struct {
	payload, key string
	acks         int
}

// readLog reads the outcomes of all messages. Nothing may happen to a message after its
// ack, and no message of a FIFO key may overtake another.
func (l *load) readLog() map[domain.MessageID]*outcome {
	l.t.Helper()
	log := map[domain.MessageID]*outcome{}
	waiting := map[string][]domain.MessageID{} // messages of each key without an ack, in order
	for _, e := range l.events() {
		if e.Kind == eventstore.MessagePublished {
			id := domain.MessageID(e.Position)
			log[id] = &outcome{payload: e.Payload, key: e.Key}
			waiting[e.Key] = append(waiting[e.Key], id)
			continue
		}
		for _, id := range e.MessageIDs {
			m := log[id]
			place := slices.Index(waiting[m.key], id)
			switch {
			case m.acks > 0:
				l.t.Errorf("message %d was acked, and then %s at %d", id, e.Kind, e.Position)
			case e.Kind == eventstore.MessageAcked:
				m.acks++
				waiting[m.key] = slices.Delete(waiting[m.key], place, place+1)
			case e.Kind == eventstore.MessageDelivered && m.key[0] == 'k':
				for _, before := range waiting[m.key][:place] {
					if !slices.Contains(e.MessageIDs, before) {
						l.t.Errorf("message %d of %s overtook %d at %d", id, m.key, before, e.Position)
					}
				}
			}
		}
	}
	return log
}

// G2: whatever happens to the server, no confirmed publish or ack is lost. Errors are retryable, and the brokers
// recover by themselves.
func TestG2ServerFaultsUnderLoad_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	b := wired(t, server.URL())
	b.declare("idle", spec.Standard, commands.PolicyPatch{})
	idle := make(chan []commands.Delivery, 1)
	go func() {
		var got []commands.Delivery
		for len(got) == 0 && !t.Failed() { // poll again: on a slow machine, the test outlasts a poll's maximum wait
			var err error
			began := time.Now()
			got, err = b.Poll(ctx, commands.PollRequest{Queue: "idle", Max: 1, Wait: 60 * time.Second})
			if time.Since(began) < 59*time.Second { // a poll whose wait ends during an outage reports the outage
				assert.NoError(t, err, "a waiting poll survives")
			}
		}
		idle <- got
	}()
	l := newLoad(b)
	l.flows("the start")

	for _, fault := range []struct {
		name string
		do   func()
	}{
		{"connections killed", func() { killConnections(t, b.pool, 20) }},
		{"fast restart", func() { restart(t, server) }},
		{"immediate restart", func() {
			require.NoError(t, syscall.Kill(server.PID(), syscall.SIGQUIT))
			restart(t, server)
		}},
		{"kill -9", func() {
			server.Kill()
			restart(t, server)
		}},
		{"some seconds away", func() {
			server.Kill()
			<-time.After(2 * time.Second)
			restart(t, server)
		}},
		{"standby, then promoted", func() {
			standBy(t, b.pool)
			restart(t, server)
			<-time.After(time.Second)
			insist(t, b.pool, `select pg_promote()`)
		}},
		{"read-only for a while", func() {
			insist(t, b.pool, `alter database leat set default_transaction_read_only = on`)
			killConnections(t, b.pool, 2)
			<-time.After(time.Second)
			insist(t, b.pool, `set default_transaction_read_only = off`, `alter database leat reset default_transaction_read_only`)
		}},
	} {
		fault.do()
		l.flows(fault.name)
	}
	l.drain()
	l.check()
	b.publishTexts("idle", "", "x")
	select {
	case got := <-idle:
		require.Len(t, got, 1)
	case <-time.After(forgiving):
		t.Fatal("the waiting poll was forgotten")
	}
}

func restart(t *testing.T, server *pgserver.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), forgiving)
	defer cancel()
	require.NoError(t, server.Restart(ctx))
}

// standBy makes the server start as a standby next time.
func standBy(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	var data string
	require.NoError(t, pool.QueryRow(ctx, `show data_directory`).Scan(&data))
	require.NoError(t, os.WriteFile(filepath.Join(data, "standby.signal"), nil, 0o666))
}

// insist repeats statements in one session until they succeed.
func insist(t *testing.T, pool *pgxpool.Pool, statements ...string) {
	t.Helper()
	require.Eventually(t, func() bool {
		return pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
			for _, sql := range statements {
				if _, err := conn.Exec(ctx, sql); err != nil {
					return err
				}
			}
			return nil
		}) == nil
	}, forgiving, 20*time.Millisecond, statements)
}

// killConnections ends random sessions of the database several times.
func killConnections(t *testing.T, pool *pgxpool.Pool, times int) {
	t.Helper()
	conn, err := pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	for range times {
		_, err := conn.Exec(ctx, `
			select pg_terminate_backend(a.pid)
			from (select pid from pg_stat_activity
				where datname = current_database() and pid <> pg_backend_pid() and backend_type = 'client backend'
				order by random() limit 3) a`)
		require.NoError(t, err)
		<-time.After(20 * time.Millisecond)
	}
}
