package compare

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/spec"
)

// The contenders that read the log.
const leatLog, leatFind, sqlCopy = "leat log", "leat find", "COPY"

const (
	readingMessages  = 30_000 // in the stream, and in the queue
	readingBatch     = 100
	exportedMessages = 2000
)

// measureReading reads what the first turn has stored. A turn lasts until it has read all of that.
func (a *arena) measureReading(workload, name string) (got figures) {
	on, program := a.serverOf(workload, name), *compareLeat
	way, released := strings.CutSuffix(name, "-release")
	if released {
		program = *compareRelease
	}
	if !on.filled {
		a.fillForReading(on)
		on.filled = true
	}
	ctx, cancel := context.WithTimeout(a.b.Context(), turnTimeout)
	defer cancel()
	a.settle()
	before, began := cpuTime(a.b, on.pid), time.Now()
	items := readingMessages
	switch way {
	case "jetstream":
		a.catchUpOnJetStream(ctx, on)
	case "http":
		a.catchUp(ctx, on)
	case sqlCopy:
		items = a.copyLog(ctx, on)
	case leatLog:
		items = a.countLines(ctx, on, program, "log")
		require.Greater(a.b, items, 2*readingMessages)
	case leatFind:
		items = a.countLines(ctx, on, program, "find", "orders", "--all", "--to", on.exportTo.String(), "-o", "csv") - 1 // the header
		require.Equal(a.b, exportedMessages, items)
	}
	got[throughput] = float64(items) / time.Since(began).Seconds()
	got[cpu] = float64((cpuTime(a.b, on.pid) - before).Microseconds()) / float64(items)
	return got
}

func typicalBatch() []api.Message {
	messages := make([]api.Message, readingBatch)
	for i := range messages {
		messages[i] = bench.TypicalMessage()
		messages[i].Payload = bench.Payload(time.Now(), 256)
	}
	return messages
}

// fillForReading fills the stream sales. In Leat, as many messages also pass through the queue orders.
func (a *arena) fillForReading(on *contestant) {
	if on.nats != "" {
		a.fillJetStream(on)
		return
	}
	b, ctx := a.b, a.b.Context()
	_, err := on.http.DeclareChannel(ctx, "sales", api.ChannelSpec{Kind: spec.Stream})
	require.NoError(b, err)
	_, err = on.http.DeclareChannel(ctx, "orders", api.ChannelSpec{})
	require.NoError(b, err)
	conn := a.connect(on, "leat")
	defer conn.Close(ctx)
	var last api.PublishResult
	for count := readingBatch; count <= readingMessages; count += readingBatch {
		for _, channel := range []string{"sales", "orders"} {
			last, err = on.http.PublishBatch(ctx, channel, client.Batch{Messages: typicalBatch()})
			require.NoError(b, err)
		}
		_, err = conn.Exec(ctx, `select leat.ack('orders', array(select receipt from leat.poll('orders', $1)))`, readingBatch)
		require.NoError(b, err)
		if count == exportedMessages {
			on.exportTo = last.Position
		}
	}
	a.awaitIndexes(on, last.Position)
}

func (a *arena) connectToJetStream(on *contestant) jetstream.JetStream {
	connection, err := nats.Connect(on.nats)
	require.NoError(a.b, err)
	js, err := jetstream.New(connection)
	require.NoError(a.b, err)
	return js
}

func (a *arena) fillJetStream(on *contestant) {
	js := a.connectToJetStream(on)
	defer js.Conn().Close()
	_, err := js.CreateStream(a.b.Context(), jetstream.StreamConfig{Name: "sales", Subjects: []string{"sales.>"}})
	require.NoError(a.b, err)
	for range readingMessages / readingBatch {
		require.NoError(a.b, publishToJetStream(a.b.Context(), js, "sales", typicalBatch()))
	}
}

// catchUpOnJetStream uses an ordered consumer, which stores no position, like a subscriber without a point.
func (a *arena) catchUpOnJetStream(ctx context.Context, on *contestant) {
	js := a.connectToJetStream(on)
	defer js.Conn().Close()
	consumer, err := js.OrderedConsumer(ctx, "sales", jetstream.OrderedConsumerConfig{})
	require.NoError(a.b, err)
	reading, count := untilAllRead(ctx)
	consuming, err := consumer.Consume(func(jetstream.Msg) { count() })
	require.NoError(a.b, err)
	defer consuming.Stop()
	<-reading.Done()
	require.ErrorIs(a.b, context.Cause(reading), io.EOF)
}

func (a *arena) catchUp(ctx context.Context, on *contestant) {
	reading, count := untilAllRead(ctx)
	err := on.http.Subscribe(reading, "sales", client.SubscribeConfig{From: "earliest"}, func(context.Context, client.Message) error {
		count()
		return nil
	})
	require.ErrorIs(a.b, context.Cause(reading), io.EOF, "the subscription has ended with %v", err)
}

// untilAllRead returns a context that ends with the cause io.EOF once each message of the stream is counted.
func untilAllRead(ctx context.Context) (_ context.Context, count func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	read := 0
	return ctx, func() {
		read++
		if read == readingMessages {
			cancel(io.EOF)
		}
	}
}

func (a *arena) copyLog(ctx context.Context, on *contestant) (rows int) {
	conn := a.connect(on, "leat")
	defer conn.Close(ctx)
	copied, err := conn.PgConn().CopyTo(ctx, io.Discard, `copy (select * from leat.events) to stdout (format binary)`)
	require.NoError(a.b, err)
	return int(copied.RowsAffected())
}

// countLines runs a command of the CLI, and counts the lines of its output.
func (a *arena) countLines(ctx context.Context, on *contestant, program string, args ...string) int {
	var lines lineCount
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = []string{fmt.Sprint("LEAT_URL=http://", on.httpAddress)}
	cmd.Stdout, cmd.Stderr = &lines, os.Stderr
	require.NoError(a.b, cmd.Run())
	return int(lines)
}

type lineCount int

func (n *lineCount) Write(text []byte) (int, error) {
	*n += lineCount(bytes.Count(text, []byte{'\n'}))
	return len(text), nil
}
