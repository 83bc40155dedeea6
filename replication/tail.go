package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

const (
	connectTimeout = 10 * time.Second // connect timeout, because a connection can hang without an error
	reconnectMin   = 100 * time.Millisecond
	reconnectMax   = 5 * time.Second
)

// TailConfig configures a Tail. URL and Pool are required.
type TailConfig struct {
	// URL must lead to PostgreSQL itself, because poolers do not support replication.
	URL string
	// Pool serves queries beside the replication connection, such as which transaction the
	// slot waits for.
	Pool *pgxpool.Pool
	// Decoder is PgOutput or Wal2JSON. Default: PgOutput.
	Decoder string
	// Off switches the tail off.
	Off bool
	// Wanted reports whether the broker needs the write-ahead log. PostgreSQL decodes the
	// whole log for each tail, which is too expensive for queues alone. Default: always.
	Wanted func() bool
	// Sink gets the messages of streams. Default: Silent.
	Sink Sink
	// Logger gets changes of the mode and interruptions. Default: slog.Default().
	Logger *slog.Logger

	// StatusEvery is the interval of standby status updates. If the server has been silent this long, the update
	// requests a reply. Default: 10 s.
	StatusEvery time.Duration
	// Silence is how long the server may be silent before the tail closes the connection.
	// Default: 30 s.
	Silence time.Duration
	// WatchEvery is how often the tail checks whether an operator has altered the publication. Default: 2 s.
	WatchEvery time.Duration
	// Linger is how long the tail still reads after Wanted has become false. Default: 1
	// min.
	Linger time.Duration
	// RetryEvery is the pause after an error that an operator has to solve. Default: 30 s.
	RetryEvery time.Duration
}

func (c TailConfig) withDefaults() TailConfig {
	c.Decoder = cmp.Or(c.Decoder, PgOutput)
	c.StatusEvery = cmp.Or(c.StatusEvery, 10*time.Second)
	c.Silence = cmp.Or(c.Silence, 30*time.Second)
	c.WatchEvery = cmp.Or(c.WatchEvery, 2*time.Second)
	c.Linger = cmp.Or(c.Linger, time.Minute)
	c.RetryEvery = cmp.Or(c.RetryEvery, 30*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Wanted == nil {
		c.Wanted = func() bool { return true }
	}
	if c.Sink == nil {
		c.Sink = Silent{}
	}
	return c
}

// Tail reads the end of the write-ahead log through its own temporary logical slot,
// whenever the server allows one.
type Tail struct {
	cfg TailConfig

	receivedLSN atomic.Uint64 // for State.Received

	mu    sync.Mutex
	state State
}

// NewTail returns a tail, which starts with Run.
func NewTail(cfg TailConfig) *Tail {
	cfg = cfg.withDefaults()
	t := &Tail{cfg: cfg, state: State{Mode: ModeNotify, Since: time.Now(), Decoder: cfg.Decoder}}
	reason := "the broker is starting"
	if cfg.Off {
		reason = "switched off by the setting tail"
	}
	t.noteNoSlot(reason)
	return t
}

// Run reads until ctx ends, and reconnects after each failure. It returns an error only if the configuration is not
// valid.
func (t *Tail) Run(ctx context.Context) error {
	config, err := pgsession.Parse(t.cfg.URL)
	if err != nil {
		return fmt.Errorf("parse URL of the tail: %w", err)
	}
	if _, err := newDecoder(t.cfg.Decoder); err != nil {
		return err
	}
	if t.cfg.Off {
		<-ctx.Done()
		return nil
	}
	task := supervise.Task{Name: "WAL tail", Logger: t.cfg.Logger, Backoff: supervise.Backoff{Min: reconnectMin, Max: reconnectMax}}
	task.Repeat(ctx, func(ctx context.Context) (time.Duration, error) {
		if !t.awaitDemand(ctx) {
			return 0, nil
		}
		s, err := openWALSession(ctx, t, config)
		if err != nil {
			return t.noteOpenFailure(ctx, err)
		}
		task.Report(nil)
		return 0, t.runSession(ctx, s)
	})
	return nil
}

// runSession reads with one slot until this slot ends.
func (t *Tail) runSession(ctx context.Context, s *walSession) error {
	defer s.close()
	t.noteLive(s.slotName)
	t.cfg.Sink.Live()
	err := s.streamWAL(ctx)
	t.cfg.Sink.Interrupted()
	switch {
	case ctx.Err() != nil:
	case errors.Is(err, errNoStreamReaders):
		s.close() // close the slot before reporting the tail as idle
		t.noteIdle()
		return nil
	default:
		t.noteSlotLost(serverErrorText(err))
	}
	return err
}

// noteOpenFailure records why no session could be opened. A server that is not set up for logical replication is a supported
// configuration: that is logged once, and does not count as a failure.
func (t *Tail) noteOpenFailure(ctx context.Context, err error) (pause time.Duration, failure error) {
	changed := ctx.Err() == nil && t.noteNoSlot(serverErrorText(err))
	if !isPermanent(err) {
		return 0, err
	}
	if changed {
		t.cfg.Logger.Warn("the broker cannot read the write-ahead log: it reads streams from the table",
			"reason", err, "again_in", t.cfg.RetryEvery)
	}
	return supervise.Jitter(t.cfg.RetryEvery), nil
}

// serverErrorText returns the server's message if the error comes from the server. Its detail may name the right or setting
// that is missing.
func serverErrorText(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.TrimSuffix(pg.Message+": "+pg.Detail, ": ")
	}
	return err.Error()
}

// demandCheckInterval is how often an idle WAL tail checks whether the broker needs it.
const demandCheckInterval = 200 * time.Millisecond

var errNoStreamReaders = errors.New("no client of this broker reads a stream")

// awaitDemand waits until the broker needs the tail. It returns false when ctx has ended.
func (t *Tail) awaitDemand(ctx context.Context) bool {
	if ctx.Err() == nil && t.cfg.Wanted() {
		return true
	}
	t.noteNoSlot(errNoStreamReaders.Error())
	ticker := time.NewTicker(demandCheckInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-ticker.C:
			if t.cfg.Wanted() {
				return true
			}
		}
	}
	return false
}

// Sink takes the messages that a tail has read, in the order of their commits, and only when other sessions can see them.
// One goroutine calls all methods. They must not block for long, because the tail does not read meanwhile.
type Sink interface {
	// Live tells the sink that it will receive every commit from now on. Any message that a later read of the log table
	// does not see is therefore sure to reach the sink, unless its commit was already waiting for a standby. The tail may
	// call Live twice without Interrupted in between.
	Live()
	// Interrupted reports that the sink may miss commits until the next Live.
	Interrupted()
	// Wants reports whether this broker has a subscription to the stream. If not, the tail skips the row.
	// The tail calls it for every row, with the stream's new end offset.
	Wants(channel domain.ChannelID, end domain.Offset) bool
	// Message takes one message. The sink may keep it.
	Message(channel domain.ChannelID, message *domain.StreamMessage)
	// Batch announces n routed copies that share one log row, starting at the given offset. That row has no payloads:
	// they are in the rows of the original messages.
	Batch(channel domain.ChannelID, first domain.Offset, n int)
	// Flush tells the sink to deliver the messages that it has. The tail calls it when no
	// more data has arrived, or after some hundred messages.
	Flush()
}

// Silent is a sink that wants no messages.
type Silent struct{}

// Live does nothing.
func (Silent) Live() {}

// Interrupted does nothing.
func (Silent) Interrupted() {}

// Wants returns false.
func (Silent) Wants(domain.ChannelID, domain.Offset) bool { return false }

// Message does nothing.
func (Silent) Message(domain.ChannelID, *domain.StreamMessage) {}

// Batch does nothing.
func (Silent) Batch(domain.ChannelID, domain.Offset, int) {}

// Flush does nothing.
func (Silent) Flush() {}
