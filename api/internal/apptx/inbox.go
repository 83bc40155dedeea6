package apptx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"leat/api"
	"leat/api/client"
)

// Inbox is the rows of one consumer in an inbox's table.
type Inbox struct {
	table                         string // quoted identifier
	consumer, bookkeepingConsumer string // bookkeepingConsumer names the bookkeeping rows
}

// NewInbox returns the inbox of a consumer. The table defaults to leat_inbox.
func NewInbox(consumer, table string) (*Inbox, error) {
	if consumer == "" {
		return nil, errors.New("new inbox: the consumer has no name")
	}
	return &Inbox{table: Quote(cmp.Or(table, "leat_inbox")), consumer: consumer, bookkeepingConsumer: "leat:" + consumer}, nil
}

// A table of this name in a later schema of the search path is another inbox.
const tableMissingSQL = `-- inbox.tableMissing
select to_regclass(case when strpos($1, '"."') = 0 then quote_ident(current_schema()) || '.' else '' end || $1) is null`

// Create creates the table if it does not exist.
func (b *Inbox) Create(ctx context.Context, db DB) error {
	_, err := Run(ctx, db, func(tx *Tx) error { return b.CreateIn(ctx, tx) })
	return b.wrapError("create", err)
}

// CreateIn is Create in a running transaction.
func (b *Inbox) CreateIn(ctx context.Context, tx *Tx) error {
	return tx.CreateTable(ctx, b.table, tableMissingSQL, "leat_inbox", `consumer text not null, message text not null,
			at timestamptz not null default clock_timestamp(), primary key (consumer, message)`)
}

func (b *Inbox) wrapError(action string, err error) error {
	if err == nil {
		return nil
	}
	const undefinedTable = "42P01"
	if SQLState(err) == undefinedTable {
		return fmt.Errorf("%s inbox %s: call its method Create first: %w", action, b.table, err)
	}
	return fmt.Errorf("%s inbox %s: %w", action, b.table, err)
}

// Once commits an entry together with its effect, unless it was recorded before. It reports whether it did.
func Once[T any](ctx context.Context, b *Inbox, db DB, e Entry, effect func(T) error) (first bool, err error) {
	const serializationFailure, maxTries = "40001", 3
	for try, again := 1, true; again; try++ {
		again = false
		_, err = Run(ctx, db, func(tx *Tx) (err error) {
			if first, tx.id, err = b.record(ctx, tx.Query, e); err != nil || !first {
				// Another transaction has committed the same row after this one's snapshot. A new snapshot shows that row.
				again = tx.fresh && try < maxTries && SQLState(err) == serializationFailure
				return b.wrapError("enter", err)
			}
			return Share(ctx, tx, effect)
		})
	}
	if errors.Is(err, ErrPartialCommit) {
		err = &client.NackError{Action: "deadLetter", Class: "PartialCommit", Err: err}
	}
	return first && err == nil, err
}

// Enter records an entry in the application's own transaction, and reports whether it is new.
func (b *Inbox) Enter(ctx context.Context, q Query, e Entry) (first bool, err error) {
	first, _, err = b.record(ctx, q, e)
	return first, b.wrapError("enter", err)
}

// record also returns the ID of the transaction.
func (b *Inbox) record(ctx context.Context, q Query, e Entry) (first bool, txID int64, err error) {
	if e.Keys[0] == "" { // all messages that lack their key would count as one
		return false, 0, errors.New("the id is empty")
	}
	in := insertion{inbox: b, query: q, kind: e.Kind, rows: e.rows()}
	if first, err = in.run(ctx, e.Log); err != nil {
		return false, 0, err
	}
	if m := e.Message; !first && m.ID != m.Origin && api.RecallOf(m.Headers) == "" && (len(e.Keys) == 1 || in.rows[1].isNew) {
		slog.WarnContext(ctx, "the inbox skipped a copy of a processed message; to process it, republish it with --again",
			"consumer", b.consumer, "message", e.Message.ID)
	}
	return first, in.txID, nil
}

// Prune forgets the entries that are older than age, and returns their number. It keeps a row until its notes are that old
// too, because each may stand for a later message. Rows and notes have one cutoff, because a row means more without its note.
func (b *Inbox) Prune(ctx context.Context, db DB, age time.Duration) (count int64, err error) {
	_, err = Run(ctx, db, func(tx *Tx) error {
		return tx.Row(ctx, `-- inbox.prune
			with notes as (delete from `+b.table+` where consumer = $2 and at < statement_timestamp() - $3::text::interval),
			pruned as (delete from `+b.table+` entry where consumer = $1 and at < statement_timestamp() - $3::text::interval and not exists (
				select from `+b.table+` note where note.consumer = $2 and note.at >= statement_timestamp() - $3::text::interval
				  and note.message in ('id:' || entry.message, 'key:' || entry.message, 'origin:' || entry.message, 'copy:' || entry.message)
			) returning 1)
			select count(*) from pruned`, b.consumer, b.bookkeepingConsumer, fmt.Sprintf("%d microseconds", age.Microseconds())).Scan(&count)
	})
	if err != nil {
		return 0, b.wrapError("prune", err)
	}
	return count, nil
}
