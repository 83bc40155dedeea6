// Package inbox makes the effects of a message in a PostgreSQL database happen exactly once. It stores the
// message's id in the same transaction as the effects. The Python and TypeScript clients use the same table.
package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// DB is a pool or connection of the application's database, in which handlers make their changes.
type DB interface {
	Begin(ctx context.Context) (pgx.Tx, error)
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
}

// Inbox remembers the messages that one consumer has processed.
type Inbox struct {
	table    string // quoted identifier
	consumer string
}

// New returns an inbox. Handlers that each process the same messages need different consumer names, but may share a
// table. The table name may be schema-qualified, and defaults to leat_inbox.
func New(consumer, table string) (*Inbox, error) {
	if consumer == "" {
		return nil, errors.New("new inbox: the consumer has no name")
	}
	return &Inbox{table: pgx.Identifier(strings.Split(cmp.Or(table, "leat_inbox"), ".")).Sanitize(), consumer: consumer}, nil
}

// Create creates the table if it does not exist.
func (b *Inbox) Create(ctx context.Context, db DB) error {
	err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		// Take a lock, because "create table if not exists" can fail when workers run it concurrently.
		_, err := tx.Exec(ctx, `-- inbox.create
			select pg_advisory_xact_lock(hashtext('leat_inbox'));
			create table if not exists `+b.table+` (
				consumer text not null,
				message text not null,
				at timestamptz not null default clock_timestamp(),
				primary key (consumer, message)
			)`)
		return err
	})
	if err != nil {
		return fmt.Errorf("create inbox %s: %w", b.table, err)
	}
	return nil
}

// Once runs the effect callback in a transaction and commits it, unless the id was processed before. It reports whether
// this call committed the effect. An error rolls the transaction back. The id is a business key or the message's
// OriginMessageID. With the latter, a republished message counts as already processed, as it does in the inboxes of
// Leat's other clients. Copies in different channels have the same origin, so give each channel its own consumer name.
func (b *Inbox) Once(ctx context.Context, db DB, id string, effect func(pgx.Tx) error) (first bool, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) (err error) {
		if first, err = b.Enter(ctx, tx, id); err != nil || !first {
			return err
		}
		return effect(tx)
	})
	return first && err == nil, err
}

// Enter records an id in the caller's transaction, and reports whether this is the first time. If another
// transaction is recording the same id, Enter waits for its end.
func (b *Inbox) Enter(ctx context.Context, tx pgx.Tx, id string) (first bool, err error) {
	tag, err := tx.Exec(ctx, `-- inbox.enter
		insert into `+b.table+` (consumer, message) values ($1, $2) on conflict do nothing`, b.consumer, id)
	if err != nil {
		return false, fmt.Errorf("enter inbox %s: %w", b.table, err)
	}
	return tag.RowsAffected() == 1, nil
}

// Prune forgets the ids that are older than age, and returns their number. Age must be longer than the longest
// time between two deliveries of a message.
func (b *Inbox) Prune(ctx context.Context, db DB, age time.Duration) (int64, error) {
	tag, err := db.Exec(ctx, `-- inbox.prune
		delete from `+b.table+` where consumer = $1 and at < clock_timestamp() - $2::interval`, b.consumer,
		pgtype.Interval{Microseconds: age.Microseconds(), Valid: true})
	if err != nil {
		return 0, fmt.Errorf("prune inbox %s: %w", b.table, err)
	}
	return tag.RowsAffected(), nil
}
