// Package projection keeps a read model in a PostgreSQL database up to date with a stream. It stores the offset in
// the same transaction as the changes, so each message takes effect exactly once. The Python and TypeScript clients use
// the same table. docs/guides/read-models.md has an example.
package projection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// DB is a pool of the database with the read model.
type DB interface {
	Begin(ctx context.Context) (pgx.Tx, error)
}

// Config configures Run. Stream and Point are required.
type Config struct {
	// Point is a replication point of Stream. A new one starts at the earliest message.
	Stream, Point string
	// Partitions greater than 1 lets several runners share the point as a consumer group. An existing point may have
	// any multiple of this number. Default: 1.
	Partitions int
	// MaxBatch is the maximum number of messages per transaction. Default: 100.
	MaxBatch int
	// Table has the offsets, and is created if it is missing. It may have a schema. Default: leat_offsets.
	Table string
	// HoldKeysIn names a FIFO queue in which the point parks a poison message and the later messages of its key, while the other
	// keys go on. The projector declares the queue, the point and its parkIn where they are missing, and applies the parked
	// messages with the same handler. Default: none, so that the point's failure policy stays as it is.
	HoldKeysIn string
	// Inbox and InboxTable name the inbox that applies each parked message once, as the arguments of inbox.New do.
	// Default: the name of the queue, and leat_inbox.
	Inbox, InboxTable string
	// Logger reports failed attempts, panics with their stacks, and why the runner waits or skips messages. Default: slog.Default().
	Logger *slog.Logger
}

// Handler applies a message to the read model. It must not end the transaction, or have effects outside it.
type Handler func(ctx context.Context, tx pgx.Tx, m client.Message) error

// ErrOffsetMismatch reports that the read model cannot resume from its stored offset: for example, an operator has reset
// the point behind it, the stream was recreated, or retention has removed a message that was not applied yet. The text of
// the returned error says what to do.
var ErrOffsetMismatch = errors.New("the stream has other messages than those that were applied")

// Run reads a stream from a replication point and applies its messages to the read model, skipping erased ones. A
// message that fails is retried on its own, according to the point's failure policy. While the database is unavailable
// or locked, Run waits without using up attempts. If batches outlast a time limit of the database, it makes them
// smaller. If the read model is restored from a backup, the messages that it lost are redelivered.
//
// Once the context has ended, the handler gets no further message, and those that it has applied are committed.
//
// Run returns nil when the context ends or the handler returns client.ErrStop. It returns the handler's error if that
// stops the point, and may do so if a running handler fails after the context has ended. Its other errors are
// ErrOffsetMismatch, those of client.Subscribe, a failure to create or access the offsets table, a closed pool, and a
// wrong password at the first connection. With HoldKeysIn, it also returns the errors of client.Consume, and point_conflict
// if the point or the queue has been set up otherwise.
func Run(ctx context.Context, leat *client.Client, db DB, config Config, handle Handler) error {
	conn, _ := db.(*pgx.Conn)
	return project(ctx, &projector{leat: leat, db: apptx.Pgx(db), conn: conn, handle: sharingSingly(handle)}, config)
}

// RunBatches is Run with a handler that gets all messages of a transaction, to write them in one statement or one
// pgx.Batch. If the handler fails, it gets each of these messages alone, so that only the one at fault counts an attempt.
func RunBatches(ctx context.Context, leat *client.Client, db DB, config Config,
	handle func(ctx context.Context, tx pgx.Tx, batch []client.Message) error,
) error {
	conn, _ := db.(*pgx.Conn)
	return project(ctx, &projector{leat: leat, db: apptx.Pgx(db), conn: conn, handle: sharing(handle), takesBatches: true}, config)
}

// RunSQL is Run for database/sql or an ORM, through an adapter that pgtx.SQL or pgtx.Adapt returns. The handler gets the
// adapter's kind of transaction, such as a *sql.Tx or a *gorm.DB. If it commits that, RunSQL ends with an error.
func RunSQL[T any](ctx context.Context, leat *client.Client, db pgtx.Adapter[T], config Config,
	handle func(ctx context.Context, tx T, m client.Message) error,
) error {
	if db == nil {
		return errNoDatabase
	}
	return project(ctx, &projector{leat: leat, db: apptx.Adapted(db.Begin), handle: sharingSingly(handle)}, config)
}

// RunSQLBatches is RunBatches for database/sql or an ORM. See RunSQL.
func RunSQLBatches[T any](ctx context.Context, leat *client.Client, db pgtx.Adapter[T], config Config,
	handle func(ctx context.Context, tx T, batch []client.Message) error,
) error {
	if db == nil {
		return errNoDatabase
	}
	return project(ctx, &projector{leat: leat, db: apptx.Adapted(db.Begin), handle: sharing(handle), takesBatches: true}, config)
}

const defaultMaxBatch = 100

var errNoDatabase = errors.New("run projection: there is no database")

// handler is the application's handler, whatever its kind of transaction.
type handler func(context.Context, *apptx.Tx, []client.Message) error

func sharing[T any](handle func(context.Context, T, []client.Message) error) handler {
	return func(ctx context.Context, tx *apptx.Tx, batch []client.Message) error {
		return apptx.Share(ctx, tx, func(own T) error { return handle(ctx, own, batch) })
	}
}

func sharingSingly[T any](handle func(context.Context, T, client.Message) error) handler {
	return sharing(func(ctx context.Context, tx T, one []client.Message) error { return handle(ctx, tx, one[0]) })
}

func project(ctx context.Context, r *projector, config Config) error {
	if config.Stream == "" || config.Point == "" {
		return errors.New("run projection: it needs a stream and a point")
	}
	if config.HoldKeysIn == "" && config.Inbox+config.InboxTable != "" {
		return errors.New("run projection: an inbox needs HoldKeysIn")
	}
	r.log = cmp.Or(config.Logger, slog.Default()).With("stream", config.Stream, "point", config.Point)
	running, stop := context.WithCancel(apptx.WithLogger(ctx, r.log))
	defer stop()
	r.stopSubscription = stop
	r.callerDone = ctx.Done()
	r.partitionStates = map[int]partitionState{}
	if config.MaxBatch <= 0 {
		config.MaxBatch = defaultMaxBatch
	}
	r.limit = batchLimit{size: config.MaxBatch, most: config.MaxBatch}
	r.offsets = offsetStore{table: apptx.Quote(cmp.Or(config.Table, "leat_offsets")), stream: config.Stream, point: config.Point}
	err := r.run(ctx, running, config)
	if failure := r.fatalErr.Load(); failure != nil {
		return *failure
	}
	if !errors.Is(err, errInterrupted) {
		return err
	}
	return nil
}

type projector struct {
	leat             *client.Client
	db               apptx.DB
	conn             *pgx.Conn  // set if db is this single connection
	txMu             sync.Mutex // held during a transaction, because db may be a single connection
	offsets          offsetStore
	handle           handler
	takesBatches     bool // handle gets all new messages of a transaction; otherwise one at a time
	log              *slog.Logger
	callerDone       <-chan struct{}       // closed when the context passed to Run ends
	stopSubscription func()                // ends the subscription, so that an error is not reported as a message's failure
	fatalErr         atomic.Pointer[error] // the error that ended the projector, unless it was a message's failure

	// txMu guards these fields.
	expectsRepeats     bool        // holds make the point deliver messages again that are applied
	hasConnected       bool        // a transaction has begun since the start
	grantShutdownGrace func() bool // lets the running transaction finish during a shutdown

	// Only the subscription's handler uses these fields.
	partitionStates map[int]partitionState // each partition's connection, lease and offset after its last batch
	stopping        bool                   // the handler has returned client.ErrStop
	limit           batchLimit
	handed          []client.Message // what the handler has had in the running transaction
	stored          storedParts
}

// storedParts is what the earlier transactions of a divided batch have committed. If a later one fails, the failure policy
// repeats every message of the batch, and these must not be taken for messages that the broker has redelivered.
type storedParts struct {
	batch    handled.StreamBatch
	messages map[domain.MessageID]bool
	stopping bool // the handler has returned client.ErrStop for one of them
}

var errInterrupted = fmt.Errorf("the runner ended while it waited: %w", context.Canceled)

func (r *projector) run(caller, running context.Context, config Config) error {
	// Reach the database before subscribing, so that a projector that cannot connect does not take the replication
	// point from a working one.
	if err := r.transactWithRetry(running, running, nil, func(tx *apptx.Tx) error { return r.offsets.ensureTable(running, tx) }); err != nil {
		return fmt.Errorf("prepare offsets %s: %w", r.offsets.table, err)
	}
	var watching sync.WaitGroup
	if config.HoldKeysIn != "" {
		inbox, err := r.prepareHolding(running, config)
		if err != nil {
			return err
		}
		watching.Go(func() { r.stopWithError(r.consumeParked(running, inbox, config)) })
	}
	watching.Go(func() { r.stopWithError(r.checkOffsetsLoop(running)) })
	subscription := client.SubscribeConfig{
		Point: config.Point, From: "earliest", Partitions: config.Partitions, MaxBatch: config.MaxBatch, ReportFailures: true, Logger: config.Logger,
	}
	err := r.leat.SubscribeBatches(running, config.Stream, subscription, func(working context.Context, batch []client.Message) error {
		err := r.handleBatch(running, working, batch)
		if caller.Err() != nil {
			r.stopSubscription() // the cancellation may not have reached running yet, and the error would count as an attempt
		}
		return err
	})
	r.stopSubscription()
	watching.Wait()
	return err
}

// stopWithError ends the runner.
func (r *projector) stopWithError(err error) {
	if err != nil && !errors.Is(err, errInterrupted) {
		r.fatalErr.CompareAndSwap(nil, &err)
	}
	r.stopSubscription()
}

// handleBatch applies a batch to the read model. Messages that arrived on different broker connections get separate
// transactions. Of the two contexts, running ends when shutdown begins, and working ends after the shutdown grace
// period.
func (r *projector) handleBatch(running, working context.Context, batch []client.Message) error {
	whole := handled.StreamBatchIn(working)
	if r.stored.batch != whole {
		r.stored = storedParts{batch: whole, messages: map[domain.MessageID]bool{}}
	}
	r.stopping = r.stored.stopping
	needsNoWork := func(m client.Message) bool { return handled.IsErased(m.Content) || r.stored.messages[m.MessageID] }
	for batch = slices.DeleteFunc(slices.Clone(batch), needsNoWork); len(batch) > 0; {
		if ok, err := whole.AwaitTurn(batch[0].Offset); err != nil {
			return err
		} else if !ok {
			break
		}
		n := 1
		for n < len(batch) && connectionIDOf(batch[n]) == connectionIDOf(batch[0]) {
			n++
		}
		n, err := r.alignAndApply(running, working, batch[:n])
		if errors.Is(err, errInterrupted) && working.Err() != nil {
			return working.Err() // the subscription has ended, and reports the real cause itself
		} else if err != nil {
			return err
		}
		if n < len(batch) {
			for _, m := range batch[:n] {
				r.stored.messages[m.MessageID] = true
			}
			r.stored.stopping = r.stopping
		}
		batch = batch[n:]
	}
	if r.stopping {
		return client.ErrStop
	}
	return nil
}

// alignAndApply applies messages that arrived on one connection. If they might not continue from the stored offsets, it has
// the broker check that first. It returns how many messages it is done with.
func (r *projector) alignAndApply(running, working context.Context, batch []client.Message) (done int, err error) {
	firsts := map[int]client.Message{}
	for _, m := range slices.Backward(batch) {
		firsts[m.Lease.Partition] = m
	}
	partitions := slices.Collect(maps.Keys(firsts))
	for follows := false; !follows; {
		var h lockedRows
		err := r.applyWithRetry(running, working, partitions, func(tx *apptx.Tx) (err error) {
			if h, err = r.offsets.lock(running, tx, partitions); err != nil {
				return err
			}
			if follows = !slices.ContainsFunc(partitions, func(n int) bool { return r.partitionStates[n] != partitionStateOf(firsts[n], h.rows) }); !follows {
				return nil
			}
			done, err = r.apply(working, tx, batch[:min(len(batch), r.limit.size)], h)
			return err
		})
		if err != nil {
			return 0, err
		}
		if !follows {
			if h.rows, err = r.alignOffsets(running, working, firsts, nil); err != nil {
				r.stopWithError(err)
				return 0, err
			} else if h.rows == nil {
				clear(r.partitionStates)
				return len(batch), nil
			}
		}
		for partition, m := range firsts {
			r.partitionStates[partition] = partitionStateOf(m, h.rows)
		}
	}
	return done, nil
}

// apply calls the handler for the messages that are new to the read model, and stores their offsets. It stops early at a
// shutdown, if the point is paused or moved, and if a handler has committed, so that the offset of its message is stored before
// another message can fail.
func (r *projector) apply(ctx context.Context, tx *apptx.Tx, batch []client.Message, h lockedRows) (done int, err error) {
	r.grantShutdownGrace()
	passed := 0
	var fresh []client.Message
	for _, m := range batch {
		if len(fresh) == 0 && r.isHeldBack(ctx) {
			break
		}
		_, erased := handled.StreamBatchIn(ctx).Erased(m.Offset)
		switch partition := m.Lease.Partition; {
		case erased: // while the batch waited
		case m.Offset > h.rows[partition].Offset:
			fresh = append(fresh, m)
			h.rows[partition] = domain.StoredOffset{Partition: partition, Offset: m.Offset, MessageID: m.MessageID}
		case m.MessageID > h.rows[partition].MessageID: // a newer id at an applied offset means that the stream was replaced
			r.stopWithError(ErrOffsetMismatch)
			return 0, ErrOffsetMismatch
		default:
			passed++
		}
		done++
		if len(fresh) == 0 || r.takesBatches && done < len(batch) {
			continue
		}
		r.handed = append(r.handed, fresh...)
		err := r.handle(ctx, tx, fresh)
		if handled.Stops(err) {
			// The whole batch counts as handled, so finish it before stopping.
			r.stopping = true
			err = nil
		}
		if err != nil {
			return 0, err
		}
		fresh = fresh[:0]
		if tx.Interrupted(ctx) {
			break
		}
	}
	if passed > 0 && !r.expectsRepeats {
		r.log.Warn("passed messages that were applied before, or that the point gave up on; to rebuild the read model, delete its offsets",
			"messages", passed, "table", r.offsets.table)
	}
	return done, r.offsets.save(ctx, tx, h)
}

func (r *projector) isHeldBack(ctx context.Context) bool {
	batch := handled.StreamBatchIn(ctx)
	select {
	case <-r.callerDone:
		return true
	case <-batch.Paused():
		return true
	case <-batch.Withdrawn():
		return true
	default:
		return false
	}
}
