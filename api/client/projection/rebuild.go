package projection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// RebuildResult says what has become of the keys of a rebuild.
type RebuildResult struct {
	// Rebuilt is the number of keys that were rebuilt. A key without messages counts too.
	Rebuilt int
	// Refused has the other keys, with the reason: domain.KeyParked or domain.KeyTrimmed.
	Refused map[string]domain.KeyRefusal
}

// RebuildKeys rebuilds the rows of some routing keys in the read model of a projector, which may be running. It takes that
// projector's configuration and handler. For each key, one transaction calls deleteRows, and applies the key's messages up
// to where the projector is. Erased messages are left out, so an erased key ends without rows.
//
// It refuses a key that has a message in the point's parking queue, or whose messages retention may have removed.
//
// It waits for locks, and repeats a transaction after a deadlock or a serialization failure. It ends at any other error,
// with the result so far, and can then be called again. The error is ErrOffsetMismatch if the projector has never run, or
// its offsets belong to another stream.
func RebuildKeys(ctx context.Context, leat *client.Client, db DB, config Config, keys []string,
	deleteRows func(ctx context.Context, tx pgx.Tx, key string) error, handle Handler,
) (RebuildResult, error) {
	config.MaxBatch = 1
	return rebuildKeys(ctx, leat, apptx.Pgx(db), config, keys, deleteRows, sharingSingly(handle))
}

// RebuildKeysBatches is RebuildKeys for the handler of RunBatches. The messages of a batch have the same key.
func RebuildKeysBatches(ctx context.Context, leat *client.Client, db DB, config Config, keys []string,
	deleteRows func(ctx context.Context, tx pgx.Tx, key string) error, handle func(ctx context.Context, tx pgx.Tx, batch []client.Message) error,
) (RebuildResult, error) {
	return rebuildKeys(ctx, leat, apptx.Pgx(db), config, keys, deleteRows, sharing(handle))
}

// RebuildKeysSQL is RebuildKeys for the adapter and the handler of RunSQL.
func RebuildKeysSQL[T any](ctx context.Context, leat *client.Client, db pgtx.Adapter[T], config Config, keys []string,
	deleteRows func(ctx context.Context, tx T, key string) error, handle func(ctx context.Context, tx T, m client.Message) error,
) (RebuildResult, error) {
	config.MaxBatch = 1
	return RebuildKeysSQLBatches(ctx, leat, db, config, keys, deleteRows, func(ctx context.Context, tx T, one []client.Message) error {
		return handle(ctx, tx, one[0])
	})
}

// RebuildKeysSQLBatches is RebuildKeys for the adapter and the handler of RunSQLBatches.
func RebuildKeysSQLBatches[T any](ctx context.Context, leat *client.Client, db pgtx.Adapter[T], config Config, keys []string,
	deleteRows func(ctx context.Context, tx T, key string) error, handle func(ctx context.Context, tx T, batch []client.Message) error,
) (RebuildResult, error) {
	if db == nil {
		return RebuildResult{}, errors.New("rebuild keys: there is no database")
	}
	return rebuildKeys(ctx, leat, apptx.Adapted(db.Begin), config, keys, deleteRows, sharing(handle))
}

func rebuildKeys[T any](ctx context.Context, leat *client.Client, db apptx.DB, config Config, keys []string,
	deleteRows func(context.Context, T, string) error, handle handler,
) (RebuildResult, error) {
	if config.Stream == "" || config.Point == "" || deleteRows == nil {
		return RebuildResult{}, errors.New("rebuild keys: it needs a stream, a point, and a function that deletes a key's rows")
	}
	if config.MaxBatch <= 0 {
		config.MaxBatch = defaultMaxBatch
	}
	r := rebuilder{
		db: db, handle: handle, maxBatch: config.MaxBatch,
		log:     cmp.Or(config.Logger, slog.Default()).With("stream", config.Stream, "point", config.Point),
		offsets: offsetStore{table: apptx.Quote(cmp.Or(config.Table, "leat_offsets")), stream: config.Stream, point: config.Point},
		reader:  keyReader{leat: leat, stream: config.Stream, point: config.Point, keys: distinct(keys)},
		deleteRows: func(ctx context.Context, tx *apptx.Tx, key string) error {
			return apptx.Share(ctx, tx, func(own T) error { return deleteRows(ctx, own, key) })
		},
	}
	return r.run(apptx.WithLogger(ctx, r.log))
}

func distinct(keys []string) (once []string) {
	seen := map[string]bool{}
	for _, key := range keys {
		if !seen[key] {
			seen[key] = true
			once = append(once, key)
		}
	}
	return once
}

// rebuilder serves one call of RebuildKeys. docs/reference/read-models.md has its protocol.
type rebuilder struct {
	db         apptx.DB
	offsets    offsetStore
	reader     keyReader
	deleteRows func(context.Context, *apptx.Tx, string) error
	handle     handler
	maxBatch   int
	log        *slog.Logger
	checkedLog domain.LogID // the offsets are known to belong to this one
}

// refusedError rolls back the transaction of a key that the broker has refused.
type refusedError struct{ reason domain.KeyRefusal }

func (e refusedError) Error() string { return "the key is " + string(e.reason) }

// otherPartitionError rolls back a transaction that has locked the wrong row, as it does during a split.
type otherPartitionError struct{ partition int }

func (e otherPartitionError) Error() string {
	return fmt.Sprint("the key is in partition ", e.partition)
}

// conflictPattern matches the SQLSTATEs of a deadlock, a serialization failure and a lock timeout.
var conflictPattern = regexp.MustCompile(`^(40001|40P01|55P03)`)

var errEndedTransaction = errors.New("the transaction was ended before the key was complete")

func (r *rebuilder) run(ctx context.Context) (RebuildResult, error) {
	result := RebuildResult{Refused: map[string]domain.KeyRefusal{}}
	if err := r.reader.open(ctx); err != nil {
		return result, fmt.Errorf("rebuild keys: %w", err)
	}
	if _, err := apptx.Run(ctx, r.db, func(tx *apptx.Tx) error { return r.offsets.ensureTable(ctx, tx) }); err != nil {
		return result, fmt.Errorf("prepare offsets %s: %w", r.offsets.table, err)
	}
	for ; len(r.reader.keys) > 0; r.reader.nextKey() {
		key := r.reader.keys[0]
		err := r.rebuild(ctx, key)
		if refused, ok := errors.AsType[refusedError](err); ok {
			result.Refused[key] = refused.reason
		} else if err != nil {
			return result, fmt.Errorf("rebuild key %q: %w", key, err)
		} else {
			result.Rebuilt++
		}
	}
	return result, nil
}

// rebuild rebuilds a key, and does so again if the repair of a parked message may have overlapped its transaction.
func (r *rebuilder) rebuild(ctx context.Context, key string) error {
	for {
		page, err := r.reader.catchUp(ctx)
		if err != nil {
			return err
		} else if page.Refusal != "" {
			return refusedError{page.Refusal}
		}
		if err := r.transact(ctx, key, page.Partition); err != nil || page.ParkedFrom == nil {
			return err
		}
		if page, err = r.reader.request(ctx, domain.PointKeysRequest{ParkedFrom: page.ParkedFrom}); err != nil || !page.Repeat {
			return err
		}
	}
}

// transact repeats the transaction of a key until it has had the right lock, and no conflict.
func (r *rebuilder) transact(ctx context.Context, key string, partition int) error {
	backoff := supervise.Backoff{Min: 10 * time.Millisecond, Max: time.Second}
	for pause := time.Duration(0); ; {
		_, err := apptx.Run(ctx, r.db, func(tx *apptx.Tx) error { return r.replaceRows(ctx, tx, key, partition) })
		if other, ok := errors.AsType[otherPartitionError](err); ok {
			partition = other.partition
			continue
		}
		if !conflictPattern.MatchString(apptx.SQLState(err)) {
			return err
		}
		if apptx.SQLState(err) == lockNotAvailable {
			r.log.Warn("waiting for a lock to rebuild a key", "error", err)
		}
		if pause = backoff.Next(pause); !supervise.Sleep(ctx, supervise.Jitter(pause)) {
			return ctx.Err()
		}
	}
}

// replaceRows is the transaction of a key.
func (r *rebuilder) replaceRows(ctx context.Context, tx *apptx.Tx, key string, partition int) error {
	page, err := r.readLocked(ctx, tx, partition, r.reader.readLast)
	if err != nil {
		return err
	}
	if page.Log != r.checkedLog {
		if err := r.offsets.bindToLog(ctx, tx, page.Log); err != nil {
			return err
		}
		r.checkedLog = page.Log
	}
	if err := r.deleteRows(ctx, tx, key); err != nil {
		return err
	}
	below := page.Below
	if err := r.apply(ctx, tx, r.reader.histories[key], below); err != nil {
		return err
	}
	for page.More { // the history does not fit in memory
		page, err = r.readLocked(ctx, tx, partition, func(ctx context.Context, offsets []domain.StoredOffset) (api.PointKeysPage, error) {
			return r.reader.request(ctx, domain.PointKeysRequest{Cursor: page.Cursor, Offsets: offsets})
		})
		if err != nil {
			return err
		}
		if err := r.apply(ctx, tx, messagesOf(page), below); err != nil {
			return err
		}
	}
	return nil
}

// readLocked locks the stored offset of a partition, and reads a page. Locking again for each page shows the projector that this
// session is not frozen.
func (r *rebuilder) readLocked(ctx context.Context, tx *apptx.Tx, partition int,
	read func(context.Context, []domain.StoredOffset) (api.PointKeysPage, error),
) (page api.PointKeysPage, err error) {
	held, err := r.offsets.lock(ctx, tx, []int{partition})
	if err != nil {
		return page, err
	}
	limited, cancel := context.WithTimeout(ctx, alignTimeout)
	defer cancel()
	switch page, err = read(limited, slices.Collect(maps.Values(held.rows))); {
	case err != nil:
		return page, err
	case page.Mismatch != "":
		return page, offsetMismatchError(page.Mismatch)
	case page.Refusal != "":
		return page, refusedError{page.Refusal}
	case page.Partition != partition:
		return page, otherPartitionError{page.Partition}
	}
	return page, nil
}

// apply calls the handler for the messages below an offset.
func (r *rebuilder) apply(ctx context.Context, tx *apptx.Tx, messages []client.Message, below domain.Offset) error {
	due := slices.DeleteFunc(slices.Clone(messages), func(m client.Message) bool { return m.Offset >= below })
	for batch := range slices.Chunk(due, r.maxBatch) {
		if tx.Interrupted(ctx) {
			return errEndedTransaction
		}
		offset := batch[0].Offset
		if err := r.handle(ctx, tx, batch); err != nil && !handled.Stops(err) {
			return fmt.Errorf("offset %d: %w", offset, err)
		}
	}
	return nil
}
