// Package projection keeps a read model in a PostgreSQL database up to date with a stream. It stores the offset in
// the same transaction as the changes, so each message takes effect exactly once. The Python and TypeScript clients use
// the same table. docs/guides/read-models.md has an example.
package projection

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api/client"
	"leat/eventstore/supervise"
)

// DB is a pool of the database with the read model.
type DB interface {
	Begin(ctx context.Context) (pgx.Tx, error)
}

// Config configures Run. Stream and Point are required.
type Config struct {
	// Point is a replication point of Stream. A new one starts at the earliest message.
	Stream, Point string
	// Partitions greater than 1 lets several runners share the point as a consumer group. Default: those of an
	// existing point; 1 for a new one.
	Partitions int
	// MaxBatch bounds the messages of one transaction. Default: 100.
	MaxBatch int
	// Table has the offsets, and is created if it is missing. It may have a schema. Default: leat_offsets.
	Table string
	// Logger is told why the runner waits, or passes messages. Default: slog.Default().
	Logger *slog.Logger
}

// Handler applies a message to the read model. It must not end the transaction, or have effects outside it.
type Handler func(ctx context.Context, tx pgx.Tx, m client.Message) error

// ErrOffsetMismatch reports that the read model has messages that the stream no longer has, because the stream was
// recreated or the broker's database was restored. The read model has to be rebuilt.
var ErrOffsetMismatch = errors.New("the stream has other messages than those that were applied")

// Run applies the messages of a point, except erased ones. A message that fails is tried alone, as the failure policy
// of the point says. While the database is unavailable, Run waits, which counts no attempts.
//
// It returns nil when the context has ended or handle returned client.ErrStop, and the error of handle if the point
// stops. Its other errors are ErrOffsetMismatch, those of client.Subscribe, and those of the database at the start.
func Run(ctx context.Context, leat *client.Client, db DB, config Config, handle Handler) error {
	if config.Stream == "" || config.Point == "" {
		return errors.New("run projection: it needs a stream and a point")
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	r := runner{
		db: db, handle: handle, stop: stop,
		offsets: offsets{
			table:  pgx.Identifier(strings.Split(cmp.Or(config.Table, "leat_offsets"), ".")).Sanitize(),
			stream: config.Stream, point: config.Point,
		},
		log: cmp.Or(config.Logger, slog.Default()).With("stream", config.Stream, "point", config.Point),
	}
	if err := r.offsets.create(ctx, db); err != nil {
		return err
	}
	subscription := client.SubscribeConfig{
		Point: config.Point, From: "earliest", Partitions: config.Partitions, MaxBatch: config.MaxBatch, ReportFailures: true,
		CommitInterval: time.Millisecond, // readers wait for the point to see their own writes
	}
	err := leat.SubscribeBatches(running, config.Stream, subscription, func(working context.Context, batch []client.Message) error {
		return r.apply(running, working, batch)
	})
	if errors.Is(err, errInterrupted) {
		return nil
	}
	return err
}

type runner struct {
	db      DB
	offsets offsets
	handle  Handler
	log     *slog.Logger
	stop    func() // a subscription that is ending reports no failures
}

var errInterrupted = errors.New("the runner ended while it waited for its database")

// apply handles a batch in one transaction. The context working outlasts running by the grace period.
func (r runner) apply(running, working context.Context, batch []client.Message) (result error) {
	batch = slices.DeleteFunc(slices.Clone(batch), erased)
	if len(batch) == 0 {
		return nil
	}
	tx, last, err := r.begin(running, working, batch)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback(working) }()
	passed := 0
	for _, m := range batch {
		partition := m.Lease.Partition
		if m.Offset <= last[partition].offset {
			if m.MessageID > last[partition].id { // ids rise with the offsets
				r.stop()
				return ErrOffsetMismatch
			}
			passed++
			continue
		}
		if err := r.handle(working, tx, m); errors.Is(err, client.ErrStop) {
			result = err // the whole batch counts as handled, so the rest follows first
		} else if err != nil {
			return err
		}
		last[partition] = storedOffset{m.Offset, m.MessageID}
	}
	if err := r.offsets.save(working, tx, last); err != nil {
		return err
	}
	if err := tx.Commit(working); err != nil {
		return fmt.Errorf("commit read model: %w", err)
	}
	if passed > 0 {
		r.log.Warn("passed messages that were applied before; to rebuild the read model, delete its offsets",
			"messages", passed, "table", r.offsets.table)
	}
	return result
}

// begin starts a transaction that holds the offsets of a batch. No message is to blame if that fails, so it waits.
func (r runner) begin(running, working context.Context, batch []client.Message) (pgx.Tx, map[int]storedOffset, error) {
	backoff := supervise.Backoff{Min: 50 * time.Millisecond, Max: 10 * time.Second}
	for pause := time.Duration(0); ; {
		tx, err := r.db.Begin(working)
		if err == nil {
			var last map[int]storedOffset
			if last, err = r.offsets.lock(working, tx, batch); err == nil {
				return tx, last, nil
			}
			_ = tx.Rollback(working)
		}
		pause = backoff.Next(pause)
		r.log.Warn("waiting for the database of the read model", "error", err)
		if !supervise.Sleep(running, supervise.Jitter(pause)) {
			return nil, nil, errInterrupted
		}
	}
}

func erased(m client.Message) bool {
	return len(m.Bytes()) == 0 && bytes.Contains(m.Headers, []byte(`"leat-erased"`))
}
