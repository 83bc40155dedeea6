// Package inbox makes the effects of a message in a PostgreSQL database happen exactly once. It stores the
// message's id in the same transaction as the effects. The Python and TypeScript clients use the same table.
//
// Inbox works with pgx, and SQL with database/sql and the ORMs on top of it.
package inbox

import (
	"cmp"
	"context"
	"slices"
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
// The id is a business key or the message's OriginMessageID. With the latter, a republished message counts as already
// processed, unless it was recalled with --again. Copies in different channels have the same origin, so give each
// channel its own consumer name.
//
// Pass the handler's context: Once finds the message there, and with it the log to which its id belongs. After a poll,
// or for a business key that is a number, use OnceDelivery.
func (b *Inbox) Once(ctx context.Context, db DB, id string, effect func(pgx.Tx) error) (first bool, err error) {
	return applyOnce(ctx, b.store, apptx.Pgx(db), entryForID(ctx, id), effect)
}

// OnceDelivery is Once for a given message of a queue. A key other than "" is a business key that is recorded instead of
// the message's id, so that a recall still repeats the effect.
//
// Without a key, it records the message's OriginMessageID, which all copies of a fan-out share. So give each queue its own
// consumer name. With one name for two queues, the copy that arrives second is skipped.
func (b *Inbox) OnceDelivery(ctx context.Context, db DB, d api.Delivery, key string, effect func(pgx.Tx) error) (first bool, err error) {
	return applyOnce(ctx, b.store, apptx.Pgx(db), entryForDelivery(d, key), effect)
}

func entryForDelivery(d api.Delivery, key string) apptx.Entry {
	message := handled.Message{ID: d.MessageID, Origin: d.OriginMessageID, Headers: d.Headers}
	entry := apptx.Entry{Kind: apptx.BusinessKey, Keys: []string{key}, Message: message}
	if key == "" {
		entry.Kind = apptx.MessageID
		entry.Log = d.Log
		entry.Keys[0] = d.OriginMessageID.String()
	}
	return entry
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
func entryForID(ctx context.Context, id string) apptx.Entry {
	entry := apptx.Entry{Keys: []string{id}}
	// A batch may have a message and its recalled copy. The copy is the later one, and must not be skipped.
	for _, m := range slices.Backward(handled.In(ctx)) {
		if m.Origin.String() == id || m.ID.String() == id {
			entry.Log = m.Log
			entry.Message = m
			break
		}
	}
	return entry
}

// Enter records an id in the caller's transaction, and reports whether this is the first time. If another
// transaction is recording the same id, Enter waits for its end.
func (b *Inbox) Enter(ctx context.Context, tx pgx.Tx, id string) (first bool, err error) {
	return b.store.Enter(ctx, apptx.PgxQuery(tx), entryForID(ctx, id))
}

// Prune forgets the ids that are older than age, and returns their number. Age must be longer than the longest
// time between two deliveries of a message.
func (b *Inbox) Prune(ctx context.Context, db DB, age time.Duration) (int64, error) {
	return b.store.Prune(ctx, apptx.Pgx(db), age)
}
