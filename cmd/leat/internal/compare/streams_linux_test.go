package compare

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/supervise"
)

const (
	// peerCommitInterval is how often the subscribers of other servers store their position, as Leat does for its own.
	peerCommitInterval = time.Second
	// The event-sourcing workloads start with entityKeys routing keys of entityEvents events each.
	entityKeys, entityEvents = 200, 20
	// longEntities is the workload that has longer histories instead, and fewer of them, because each turn stores them anew.
	longEntities                     = "command-copies"
	longEntityKeys, longEntityEvents = 50, 200
)

// entitiesOf returns with how many keys an event-sourcing workload starts, and how many events each has.
func entitiesOf(workload string) (keys, events int) {
	if workload == longEntities {
		return longEntityKeys, longEntityEvents
	}
	return entityKeys, entityEvents
}

// startNATS runs JetStream with an fsync before each confirmation, which makes it as durable as the other servers.
func (a *arena) startNATS() *contestant {
	b, dir, address := a.b, a.folder(), a.freeAddress()
	config := filepath.Join(dir, "nats.conf")
	require.NoError(b, os.WriteFile(config, fmt.Appendf(nil, "listen: %q\njetstream {store_dir: %q, sync_interval: always}\n", address, dir), 0o600))
	cmd := exec.Command(filepath.Join(a.peers(), "nats-server"), "--config", config)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	require.NoError(b, cmd.Start())
	b.Cleanup(func() { require.NoError(b, errors.Join(cmd.Process.Signal(syscall.SIGINT), cmd.Wait())) })
	require.Eventually(b, func() bool {
		connection, err := nats.Connect(address)
		connection.Close()
		return err == nil
	}, time.Minute, 100*time.Millisecond, "NATS does not start")
	return &contestant{pid: cmd.Process.Pid, nats: address}
}

// overJetStream publishes to a stream on disk, with the routing key in the subject. Each subscriber has a connection and a
// durable consumer. A batch is pipelined.
func (a *arena) overJetStream(l *bench.Run, on *contestant) (remove func()) {
	ctx := a.b.Context()
	connections := make([]jetstream.JetStream, 1+l.Subscribers)
	for i := range connections {
		connection, err := nats.Connect(on.nats)
		require.NoError(a.b, err)
		connections[i], err = jetstream.New(connection)
		require.NoError(a.b, err)
	}
	producer := connections[0]
	_, err := producer.CreateStream(ctx, jetstream.StreamConfig{Name: l.Channel, Subjects: []string{l.Channel + ".>"}})
	require.NoError(a.b, err)
	consumers := make(chan jetstream.Consumer, l.Subscribers)
	for i, connection := range connections[1:] {
		consumer, err := connection.CreateConsumer(ctx, l.Channel, jetstream.ConsumerConfig{Durable: strconv.Itoa(i), AckPolicy: jetstream.AckAllPolicy, MaxAckPending: -1})
		require.NoError(a.b, err)
		consumers <- consumer
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		return publishToJetStream(ctx, producer, l.Channel, messages)
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		var committed time.Time
		consuming, err := (<-consumers).Consume(func(m jetstream.Msg) {
			if l.ConsumeCounter.RecordSuccess(1, bench.MessageAge(api.Content{Payload: m.Data()})); time.Since(committed) > peerCommitInterval {
				committed = time.Now()
				l.ConsumeCounter.RecordFailure(ctx, m.Ack())
			}
		})
		if connected(); err != nil {
			l.ConsumeCounter.RecordFailure(ctx, err)
			return
		}
		<-ctx.Done()
		consuming.Stop()
	}
	return func() {
		require.NoError(a.b, producer.DeleteStream(ctx, l.Channel))
		for _, connection := range connections {
			connection.Conn().Close()
		}
	}
}

func publishToJetStream(ctx context.Context, producer jetstream.JetStream, stream string, messages []api.Message) (err error) {
	confirms := make([]jetstream.PubAckFuture, len(messages))
	for i, m := range messages {
		var headers struct{ Type, Traceparent string }
		if err := json.Unmarshal(m.Headers, &headers); err != nil {
			return err
		}
		confirms[i], err = producer.PublishMsgAsync(&nats.Msg{
			Subject: stream + "." + m.RoutingKey, Data: m.Payload, Header: nats.Header{"type": {headers.Type}, "traceparent": {headers.Traceparent}},
		}, jetstream.WithMsgID(m.DedupID))
		if err != nil {
			return err
		}
	}
	for _, confirm := range confirms {
		select {
		case <-confirm.Ok():
		case <-ctx.Done():
			return ctx.Err()
		case err := <-confirm.Err():
			return err
		}
	}
	return nil
}

// startMessageDB runs a PostgreSQL with an empty message store.
func (a *arena) startMessageDB() *contestant {
	on, peers := a.startPostgreSQL(nil), a.peers()
	for _, part := range []string{"schema", "types", "tables", "functions", "indexes"} {
		files, err := filepath.Glob(filepath.Join(peers, "message-db", part, "*.sql"))
		require.NoError(a.b, err)
		require.NotEmpty(a.b, files, ".ci/peers installs Message DB")
		for _, file := range files {
			script, err := os.ReadFile(file)
			require.NoError(a.b, err)
			_, err = on.pool.Exec(a.b.Context(), string(script))
			require.NoError(a.b, err, file)
		}
	}
	return on
}

// overMessageDB writes each routing key to a stream of one category, and a batch in one transaction. Subscribers poll the
// category, every 5 ms when idle.
func (a *arena) overMessageDB(l *bench.Run, on *contestant, workload string) (remove func()) {
	const writeSQL = `select write_message($1, $2, 'OrderPlaced', $3, $4, $5::bigint - 1)` // subtract 1, because Message DB counts versions from 0
	l.Send = func(ctx context.Context, messages []api.Message) error {
		var batch pgx.Batch
		for _, m := range messages {
			batch.Queue(writeSQL, m.DedupID, "orders-"+m.RoutingKey, m.Payload, m.Headers, m.ExpectedVersion)
		}
		return on.pool.SendBatch(ctx, &batch).Close()
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		connected()
		var (
			position         int64
			payload, headers []byte
			committed        time.Time
		)
		point, uncancelled := fmt.Sprint("orders:position-", rand.Int()), context.WithoutCancel(ctx) // cancelling would close the connection
		for ctx.Err() == nil {
			rows, _ := on.pool.Query(uncancelled, `select global_position, data, metadata from get_category_messages('orders', $1)`, position+1)
			read, err := pgx.ForEachRow(rows, []any{&position, &payload, &headers}, func() error { return nil })
			if err == nil && position > 0 && time.Since(committed) > peerCommitInterval {
				committed = time.Now()
				_, err = on.pool.Exec(uncancelled, writeSQL, bench.TypicalMessage().DedupID, point, strconv.FormatInt(position, 10), nil, nil)
			}
			if err != nil {
				l.ConsumeCounter.RecordFailure(ctx, err)
				return
			}
			if l.ConsumeCounter.RecordSuccess(int(read.RowsAffected())); read.RowsAffected() == 0 {
				supervise.Sleep(ctx, 5*time.Millisecond)
			}
		}
	}
	a.withEntities(l, workload, func(ctx context.Context, key string, apply func([]byte) error) (int, error) {
		if apply != nil {
			return replayMessageDB(ctx, on, key, apply)
		}
		read, err := on.pool.Exec(ctx, `select * from get_stream_messages($1)`, "orders-"+key)
		return int(read.RowsAffected()), err
	})
	return func() {
		_, err := on.pool.Exec(a.b.Context(), `truncate messages`)
		require.NoError(a.b, err)
	}
}

// replayMessageDB decodes the columns that Leat's client also decodes.
func replayMessageDB(ctx context.Context, on *contestant, key string, apply func([]byte) error) (int, error) {
	var (
		id, stream, kind  string
		version, position int64
		payload, headers  []byte
		at                time.Time
	)
	rows, _ := on.pool.Query(ctx, `select * from get_stream_messages($1)`, "orders-"+key) // ForEachRow returns the error
	read, err := pgx.ForEachRow(rows, []any{&id, &stream, &kind, &version, &position, &payload, &headers, &at}, func() error { return apply(payload) })
	return int(read.RowsAffected()), err
}

func eventSourced(workload string) bool {
	kind, _, _ := strings.Cut(workload, "-")
	return kind == "load" || kind == "append" || kind == "command"
}

// keyLoader reads all events of a key, and passes their payloads to apply, unless that is nil.
type keyLoader func(ctx context.Context, key string, apply func(payload []byte) error) (events int, err error)

func loadOverHTTP(broker *client.Client, stream string) keyLoader {
	return func(ctx context.Context, key string, apply func([]byte) error) (int, error) {
		page, err := broker.Load(ctx, stream, key)
		for i := 0; apply != nil && err == nil && i < len(page.Messages); i++ {
			err = apply(page.Messages[i].Bytes())
		}
		return len(page.Messages), err
	}
}

// withStoredEntities makes the load generator load keys, which are in a closed partition if old is true. All turns share
// them, so that the background work that follows their publishing does not count.
func (a *arena) withStoredEntities(l *bench.Run, on *contestant, old bool) {
	if on.loadKey != nil {
		l.Send = on.loadKey
		return
	}
	a.overHTTP(l, on, "http", "load")
	a.withEntities(l, "load", loadOverHTTP(on.http, l.Channel))
	ctx, conn := a.b.Context(), a.connect(on, "leat")
	defer conn.Close(ctx)
	// The partition before the current one stays active, so two have to end.
	for closed, began := false, time.Now(); old && !closed; {
		require.Less(a.b, time.Since(began), turnTimeout, "no partition closes")
		require.NoError(a.b, l.PublishBatch(ctx, []api.Message{{RoutingKey: "other", Payload: []byte("0")}}))
		for _, sql := range []string{`select leat_core.end_partition('0')`, `select leat.make_partitions()`} {
			_, err := conn.Exec(ctx, sql)
			require.NoError(a.b, err)
		}
		require.NoError(a.b, conn.QueryRow(ctx, `select exists (select from leat.closed_partitions)`).Scan(&closed))
	}
	on.loadKey = l.Send
}

// withEntities sets up an event-sourcing workload, and does nothing for others. It fills the stream. Instead of
// publishing, the load generator then loads a key's events, appends with an expected version, or for a command does both.
func (a *arena) withEntities(l *bench.Run, workload string, loadKey keyLoader) {
	if !eventSourced(workload) {
		return
	}
	keys, length := entitiesOf(workload)
	send, events := l.Send, make([]api.Message, keys*length)
	for i := range events {
		events[i] = bench.TypicalMessage()
		events[i].RoutingKey, events[i].Payload = strconv.Itoa(i%keys), bench.Payload(time.Now(), l.PayloadSize)
	}
	for batch := range slices.Chunk(events, bench.MaxBatch) {
		require.NoError(a.b, send(a.b.Context(), batch))
	}
	free, versions := make(chan int, keys), slices.Repeat([]int64{int64(length)}, keys) // a key has one writer at a time
	for key := range keys {
		free <- key
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		key := <-free
		defer func() { free <- key }()
		switch {
		case strings.HasPrefix(workload, "load"):
			got, err := loadKey(ctx, strconv.Itoa(key), nil)
			return expectMessages(length, got, err)
		case strings.HasPrefix(workload, "command"):
			var state string
			got, err := loadKey(ctx, strconv.Itoa(key), func(payload []byte) error { return json.Unmarshal(payload, &state) })
			if err := expectMessages(int(versions[key]), got, err); err != nil {
				return err
			}
		}
		messages[0].RoutingKey, messages[0].ExpectedVersion = strconv.Itoa(key), new(versions[key])
		versions[key]++
		return send(ctx, messages)
	}
}

// expectMessages fails if a query returned the wrong number of messages, so that a fast but wrong result does not
// count.
func expectMessages(want, got int, err error) error {
	if err == nil && got != want {
		return fmt.Errorf("got %d messages instead of %d", got, want)
	}
	return err
}
