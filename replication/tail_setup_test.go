package replication_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/replication"
)

// taken is a message or a row of copies that a sink has received, as text.
type taken struct {
	Channel domain.ChannelID
	Offset  domain.Offset
	Copies  int // number of routed copies in the batch; 0 for a single published message
	Text    string
}

// sink keeps the messages of a tail after each flush.
type sink struct {
	wanted map[domain.ChannelID]bool // nil means all

	mu        sync.Mutex
	live      bool
	lives     int
	unflushed []taken
	flushed   []taken
	flushes   []int         // number of messages in each flush
	hold      chan struct{} // if not nil, the sink blocks on this channel before the next messages
}

func (s *sink) Live() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.live = true
	s.lives++
}

func (s *sink) Interrupted() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.live = false
}

func (s *sink) Wants(channel domain.ChannelID, _ domain.Offset) bool {
	return s.wanted == nil || s.wanted[channel]
}

func (s *sink) Message(channel domain.ChannelID, m *domain.StreamMessage) {
	var version string
	if m.Version > 0 {
		version = fmt.Sprintf("v%d ", m.Version)
	}
	if m.CausedBy != nil {
		version += fmt.Sprint(m.CausedBy, " ")
	}
	s.take(taken{Channel: channel, Offset: m.Offset, Text: version + fmt.Sprintf("%d %d %q %q %s %s %q", m.MessageID, m.OriginMessageID,
		m.RoutingKey, m.ContentType, string(m.Headers), m.PublishedAt.Format(time.RFC3339Nano), m.Payload)})
}

func (s *sink) Batch(channel domain.ChannelID, first domain.Offset, n int) {
	s.take(taken{Channel: channel, Offset: first, Copies: n})
}

func (s *sink) take(t taken) {
	s.mu.Lock()
	hold := s.hold
	s.unflushed = append(s.unflushed, t)
	s.mu.Unlock()
	if hold != nil {
		<-hold
	}
}

func (s *sink) Flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flushed = append(s.flushed, s.unflushed...)
	s.flushes = append(s.flushes, len(s.unflushed))
	s.unflushed = nil
}

func (s *sink) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.flushed)
}

// next waits for n messages or rows, and removes them.
func (s *sink) next(t *testing.T, n int) []taken {
	t.Helper()
	require.Eventually(t, func() bool { return s.count() >= n }, timeout, 5*time.Millisecond)
	s.mu.Lock()
	defer s.mu.Unlock()
	got := s.flushed[:n:n]
	s.flushed = s.flushed[n:]
	return got
}

// tail is a running tail.
type tail struct {
	*replication.Tail
	sink *sink
	stop func()
}

// startTail runs a tail, and does not wait for its slot.
func startTail(t *testing.T, pool *pgxpool.Pool, address string, change func(*replication.TailConfig)) *tail {
	t.Helper()
	s := &sink{}
	config := replication.TailConfig{URL: address, Pool: pool, Logger: quiet, Sink: s}
	if change != nil {
		change(&config)
	}
	tl := &tail{Tail: replication.NewTail(config), sink: s}
	tl.stop = run(t, tl.Run)
	return tl
}

// live waits until the tail has had n slots in all.
func (tl *tail) live(t *testing.T, n int) {
	t.Helper()
	require.Eventually(t, func() bool {
		tl.sink.mu.Lock()
		defer tl.sink.mu.Unlock()
		return tl.sink.live && tl.sink.lives >= n
	}, timeout, 5*time.Millisecond, "the tail is not live: %+v", tl.State())
}

// put appends a message of a stream to the log.
func put(t *testing.T, pool *pgxpool.Pool, channel domain.ChannelID, offset domain.Offset) {
	t.Helper()
	_, err := pool.Exec(ctx, `
		insert into leat.events (kind, channel_id, stream_offset, routing_key, payload)
		values ('message.published', $1, $2, 'k', 'x')`, channel, offset)
	require.NoError(t, err)
}

func exec(t *testing.T, pool *pgxpool.Pool, sql string) {
	t.Helper()
	_, err := pool.Exec(ctx, sql)
	require.NoError(t, err)
}

func ask[T any](t *testing.T, pool *pgxpool.Pool, sql string, args ...any) T {
	t.Helper()
	rows, err := pool.Query(ctx, sql, args...)
	require.NoError(t, err)
	response, err := pgx.CollectExactlyOneRow(rows, pgx.RowTo[T])
	require.NoError(t, err)
	return response
}
