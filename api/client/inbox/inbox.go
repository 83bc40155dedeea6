// Package inbox makes the effects of a message in a PostgreSQL database happen exactly once. It stores the
// message's id in the same transaction as the effects. The Python and TypeScript clients use the same table.
//
// Inbox works with pgx, and SQL with database/sql and the ORMs on top of it.
package inbox

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/api"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
)

// DB is a pool or connection of the application's database, in which handlers make their changes.
type DB interface {
	Begin(ctx context.Context) (pgx.Tx, error)
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
}

// Inbox remembers the messages that one consumer has processed.
type Inbox struct {
	store *apptx.Inbox
}

// New returns an inbox. Handlers that each process the same messages need different consumer names, but may share a
// table. The table name may be schema-qualified, and defaults to leat_inbox.
func New(consumer, table string) (*Inbox, error) {
	rows, err := apptx.NewInbox(consumer, table)
	if err != nil {
		return nil, err
	}
	return &Inbox{rows}, nil
}

// Create creates the table if it does not exist.
func (b *Inbox) Create(ctx context.Context, db DB) error { return b.store.Create(ctx, apptx.Pgx(db)) }

// Once runs the effect callback in a transaction and commits it, unless the id was processed before. It reports whether
// this call committed the effect. An error other than client.ErrStop rolls the transaction back. The effect must not
// end the transaction.
//
// The id is a business key, or the message's OriginMessageID, which stands for the message's key: see OnceDelivery.
//
// Pass the handler's context, in which Once finds the message. Use OnceDelivery after a poll, for a business key that is
// a number, and in a batch of an error queue, where Once fails if an origin has several messages.
func (b *Inbox) Once(ctx context.Context, db DB, id string, effect func(pgx.Tx) error) (first bool, err error) {
	return applyByID(ctx, b.store, apptx.Pgx(db), id, effect)
}

// OnceDelivery is Once for a given message of a queue. A key other than "" is a business key that is recorded instead of
// the message's id, so that a recall still repeats the effect.
//
// Without a key, each queue's copy of a message is processed once, and so is each failure in an error queue. A message that
// comes back to its queue counts as processed. So does a republished one, unless it was recalled with --again.
func (b *Inbox) OnceDelivery(ctx context.Context, db DB, d api.Delivery, key string, effect func(pgx.Tx) error) (first bool, err error) {
	return applyOnce(ctx, b.store, apptx.Pgx(db), entryForDelivery(d, key), effect)
}

func entryForDelivery(d api.Delivery, key string) apptx.Entry {
	if key == "" {
		return apptx.MessageEntry(apptx.MessageID, handled.Delivery(&d)).WithOrigin()
	}
	return apptx.Entry{Kind: apptx.BusinessKey, Keys: []string{key}, Message: handled.Delivery(&d)}
}

func applyByID[T any](ctx context.Context, store *apptx.Inbox, db apptx.DB, id string, effect func(T) error) (bool, error) {
	entry, err := entryForID(ctx, id)
	if err != nil {
		return false, err
	}
	return applyOnce(ctx, store, db, entry, effect)
}

func enterByID(ctx context.Context, store *apptx.Inbox, query apptx.Query, id string) (bool, error) {
	entry, err := entryForID(ctx, id)
	if err != nil {
		return false, err
	}
	return store.Enter(ctx, query, entry)
}

// applyOnce commits an effect that returns client.ErrStop too, because its message is acked.
func applyOnce[T any](ctx context.Context, store *apptx.Inbox, db apptx.DB, entry apptx.Entry, effect func(T) error) (bool, error) {
	var stop error
	first, err := apptx.Once(ctx, store, db, entry, func(tx T) error {
		err := effect(tx)
		if handled.Stops(err) {
			stop, err = err, nil
		}
		return err
	})
	return first, cmp.Or(err, stop)
}

// entryForID returns the entry for an id, which may be that of a message of the running handler. It has no kind, because a
// business key may equal that id by chance, and must still match its duplicates.
func entryForID(ctx context.Context, id string) (apptx.Entry, error) {
	entry := apptx.Entry{Keys: []string{id}}
	found := false
	// A batch may have a message and its recalled copy. The copy is the later one, and must not be skipped.
	for _, m := range handled.In(ctx) {
		if m.Channel != "" && m.Origin.String() == id {
			next := apptx.MessageEntry("", m).WithOrigin()
			if found && next.Keys[0] != entry.Keys[0] {
				return entry, fmt.Errorf("enter inbox: the batch has several failures of message %s: pass each to OnceDelivery", id)
			}
			entry, found = next, true
		} else if !found && m.ID.String() == id {
			entry.Log, entry.Message = m.Log, m
		}
	}
	return entry, nil
}

// Enter records an id in the caller's transaction, and reports whether this is the first time. If another
// transaction is recording the same id, Enter waits for its end.
func (b *Inbox) Enter(ctx context.Context, tx pgx.Tx, id string) (first bool, err error) {
	return enterByID(ctx, b.store, apptx.PgxQuery(tx), id)
}

// Prune forgets the ids that are older than age, and returns their number. Age must exceed that of each message that can
// still come back, which includes retries and dead letters. By default, a dead letter waits until an operator acts.
func (b *Inbox) Prune(ctx context.Context, db DB, age time.Duration) (int64, error) {
	return b.store.Prune(ctx, apptx.Pgx(db), age)
}
