//go:build unix

package system

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
)

// tailing is `leat tail` with a replication point. It is killed again and again.
type tailing struct {
	*torture
	output string // file with the combined output of all processes
	lives  []life
	stop   chan struct{} // closed when everything was read
	ended  chan struct{}
}

// life is one run of leat tail.
type life struct {
	from int64 // the replication point's next offset at process start; -1 if it did not exist yet
	size int   // size of the output when the process began
}

func (t *torture) startTail(running *sync.WaitGroup) *tailing {
	l := &tailing{torture: t, output: filepath.Join(t.TempDir(), "printed"), stop: make(chan struct{}), ended: make(chan struct{})}
	running.Go(func() {
		defer close(l.ended)
		r := t.random("tail")
		for l.one(50*time.Millisecond + time.Duration(r.Int64N(int64(2*time.Second)))) {
			t.pause(t.Context(), 20*time.Millisecond)
		}
	})
	return l
}

// one runs leat tail once, and kills it after the given lifetime. Once fault injection has ended, the process may keep
// running.
func (l *tailing) one(lifetime time.Duration) (again bool) {
	from, ok := l.committed()
	if !ok {
		return false
	}
	out, err := os.OpenFile(l.output, os.O_APPEND|os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		l.Error(err)
		return false
	}
	defer out.Close()
	l.lives = append(l.lives, life{from, len(l.printed())})
	tail := exec.CommandContext(l.Context(), clitest.Program(l.T), "tail", "events", "--point", "p", "--from", "earliest", "-o", "json", "--url", l.clients[0].URL())
	tail.Env = clitest.Environ("LEAT_TOKEN=" + l.token)
	tail.Stdout = out
	if err := tail.Start(); err != nil {
		l.Error(err)
		return false
	}
	ended := make(chan struct{})
	go func() {
		_ = tail.Wait() // it is killed, or gives up while its broker is unavailable
		close(ended)
	}()
	again = true
	kill := time.After(lifetime)
	if l.isCalm() {
		kill = nil
	}
	select {
	case <-kill:
	case <-ended:
	case <-l.stop:
		again = false
	}
	_ = tail.Process.Kill() // the process may have exited
	<-ended
	return again && l.Context().Err() == nil
}

const pointSQL = `select next_offset from leat.point_cursors where name = 'p'`

// committed returns the replication point's next offset, or -1 if there is none yet. It retries while PostgreSQL is
// unavailable. The offset may still advance, because a commit from the killed process may be in progress.
func (l *tailing) committed() (next int64, ok bool) {
	for l.Context().Err() == nil {
		rows, err := l.pool.Query(l.Context(), pointSQL)
		if err == nil {
			var offsets []int64
			if offsets, err = pgx.CollectRows(rows, pgx.RowTo[int64]); err == nil {
				return append(offsets, -1)[0], true
			}
		}
		l.pause(l.Context(), 10*time.Millisecond)
	}
	return 0, false
}

func (l *tailing) printed() []byte {
	text, err := os.ReadFile(l.output)
	if err != nil {
		l.Error(err)
	}
	return text
}

// finish waits until the point is at the end of the stream.
func (l *tailing) finish() {
	l.Helper()
	l.atEnd("events", "p")
	close(l.stop)
	<-l.ended
}

// atEnd waits until a point has come to the end of the stream.
func (t *torture) atEnd(stream, point string) {
	t.Helper()
	var seen api.Point
	require.Eventually(t, func() bool {
		var err error
		seen, err = bounded(t.Context(), func(ctx context.Context) (api.Point, error) { return t.clients[0].Point(ctx, stream, point) })
		return err == nil && seen.Next == seen.End
	}, 2*timeout, 50*time.Millisecond, sight(func() string { return fmt.Sprintf("the point does not come to the end of the stream: %+v", seen) }))
}

// check compares the tail command's output with the log. After each restart, the command must resume without a gap, and
// must not repeat messages whose offsets it had committed.
func (l *tailing) check() {
	l.Helper()
	text := l.printed()
	next := int64(0) // one past the highest offset seen so far in the tail command's output
	for i, life := range l.lives {
		end := len(text)
		if i+1 < len(l.lives) {
			end = l.lives[i+1].size
		}
		expected := int64(-1)
		for line := range bytes.Lines(text[life.size:end]) {
			if line[len(line)-1] != '\n' {
				break // a kill truncated the line
			}
			var m api.StreamMessage
			require.NoError(l, json.Unmarshal(line, &m), "%s", line)
			offset := int64(m.Offset)
			switch {
			case expected >= 0 && offset != expected:
				l.violation(int64(m.MessageID), "tail %d: offset %d came instead of %d", i, offset, expected)
			case expected < 0 && (offset > next || offset < life.from):
				l.violation(int64(m.MessageID), "tail %d began at offset %d; %d was committed, %d was printed", i, offset, life.from, next)
			}
			stored := l.responses.stream[offset]
			if stored != string(m.Payload) && (len(m.Payload) > 0 || !l.responses.sent[stored].erased) {
				l.violation(int64(m.MessageID), "tail %d: offset %d is %s, and %s in the log", i, offset, m.Payload, stored)
			}
			expected = offset + 1
			next = max(next, expected)
		}
	}
	if next != int64(len(l.responses.stream)) {
		l.violation(0, "the tail printed the offsets up to %d of %d", next, len(l.responses.stream))
	}
	l.count("messages read from the stream", int(next))
	l.count("starts of the stream's reader", len(l.lives))
}

// group is the members of a consumer group, which come and go.
type group struct {
	*torture
	mu      sync.Mutex
	handled []client.Message
	unowned []client.Message // begun by a member that knew that another one may have the partition
}

func (t *torture) startGroup(ctx context.Context, running *sync.WaitGroup) *group {
	g := &group{torture: t}
	for i := range 2 {
		r := t.random(fmt.Sprint("member ", i))
		running.Go(func() {
			for ctx.Err() == nil {
				lifetime := 500*time.Millisecond + time.Duration(r.Int64N(int64(3*time.Second)))
				if t.isCalm() {
					lifetime = time.Hour
				}
				living, end := context.WithTimeout(ctx, lifetime)
				g.subscribe(living, t.any(r), "g", g.record)
				end()
			}
		})
	}
	// Each broker also has a slow member of another group. So whichever one fails, a member is left with a full buffer.
	for i, c := range t.clients {
		running.Go(func() {
			for ctx.Err() == nil {
				g.subscribe(ctx, c, fmt.Sprint("slow-", i), func(client.Message) { pauseFor(ctx, 200*time.Millisecond) })
				t.pause(ctx, 20*time.Millisecond)
			}
		})
	}
	return g
}

// subscribe runs one member, and notes each handler that it begins for a partition that it knows it may have lost.
func (g *group) subscribe(ctx context.Context, c *client.Client, point string, handle func(client.Message)) {
	var (
		held  []int
		begun int // handlers since held last changed. The first one may have been running already
	)
	assign := func(partitions []int) {
		g.mu.Lock()
		defer g.mu.Unlock()
		if !slices.Equal(held, partitions) {
			held, begun = partitions, 0
		}
	}
	err := c.Subscribe(ctx, "events", client.SubscribeConfig{
		Point: point, Partitions: 4, From: "earliest", Grace: 100 * time.Millisecond,
		OnAssigned: assign, OnLost: func(error, time.Duration) { assign(nil) },
	}, func(_ context.Context, m client.Message) error {
		g.mu.Lock()
		if begun++; begun > 1 && !slices.Contains(held, m.Lease.Partition) {
			g.unowned = append(g.unowned, m)
		}
		g.mu.Unlock()
		handle(m)
		return nil
	})
	if err != nil {
		g.note(fmt.Sprintf("a member of the group %s ended: %v", point, err))
	}
}

func (g *group) record(m client.Message) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handled = append(g.handled, m)
}

func (g *group) finish() {
	g.Helper()
	g.atEnd("events", "g")
}

// check: every message was handled, each routing key in its order, and no member has gone on with a partition that it may
// have lost.
func (g *group) check() {
	g.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.unowned {
		g.violation(int64(m.MessageID), "never two at once: a member began offset %d after it had lost partition %d or its connection", m.Offset, m.Lease.Partition)
	}
	seen, last := map[int64]bool{}, map[string]int64{}
	for _, m := range g.handled {
		offset := int64(m.Offset)
		if seen[offset] {
			continue // a redelivery after a fault
		}
		seen[offset] = true
		if before, ok := last[m.RoutingKey]; ok && offset < before && m.RoutingKey != "" { // erased messages have lost their different keys
			g.violation(int64(m.MessageID), "the group handled offset %d of key %q after %d", offset, m.RoutingKey, before)
		}
		last[m.RoutingKey] = offset
	}
	for offset := range int64(len(g.responses.stream)) {
		// Erased messages may be missed: erasure removes the routing key, which determines the message's group
		// partition.
		if !seen[offset] && !g.responses.sent[g.responses.stream[offset]].erased {
			g.violation(0, "the group never handled offset %d, %s", offset, g.responses.stream[offset])
		}
	}
}
