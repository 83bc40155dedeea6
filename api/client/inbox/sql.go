package inbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/api/client/pgtx"
	"leat/api/internal/apptx"
)

// SQL is an Inbox for database/sql or an ORM. Its effects get the adapter's kind of transaction, such as a *sql.Tx or a
// *gorm.DB. They must leave Commit and Rollback to the inbox, which cannot defer them as it does with pgx.
type SQL[T any] struct {
	store *apptx.Inbox
	db    apptx.DB
}

// NewSQL returns an inbox in the database of an adapter, which pgtx.SQL or pgtx.Adapt returns. The consumer and the
// table are those of New.
func NewSQL[T any](db pgtx.Adapter[T], consumer, table string) (*SQL[T], error) {
	if db == nil {
		return nil, errors.New("new inbox: there is no database")
	}
	store, err := apptx.NewInbox(consumer, table)
	if err != nil {
		return nil, err
	}
	return &SQL[T]{store, apptx.Adapted(db.Begin)}, nil
}

// Create creates the table if it does not exist.
func (b *SQL[T]) Create(ctx context.Context) error { return b.store.Create(ctx, b.db) }

// Once runs the effect in a new transaction and commits it, unless the id was processed before. See Inbox.Once.
func (b *SQL[T]) Once(ctx context.Context, id string, effect func(T) error) (first bool, err error) {
	return applyByID(ctx, b.store, b.db, id, effect)
}

// OnceDelivery is Once for a given message of a queue. See Inbox.OnceDelivery.
func (b *SQL[T]) OnceDelivery(ctx context.Context, d api.Delivery, key string, effect func(T) error) (first bool, err error) {
	return applyOnce(ctx, b.store, b.db, entryForDelivery(d, key), effect)
}

// Enter records an id in a transaction that you have begun and will commit, and reports whether this is the first time.
// See Inbox.Enter.
func (b *SQL[T]) Enter(ctx context.Context, tx pgtx.Tx, id string) (first bool, err error) {
	query, err := apptx.SQLQuery(tx)
	if err != nil {
		return false, fmt.Errorf("enter inbox: %w", err)
	}
	return enterByID(ctx, b.store, query, id)
}

// Prune forgets the ids that are older than age, and returns their number. See Inbox.Prune.
func (b *SQL[T]) Prune(ctx context.Context, age time.Duration) (int64, error) {
	return b.store.Prune(ctx, b.db, age)
}
