package apptx

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// role says which messages write a row. doc.go describes the notes that tell them apart.
type role int

const (
	exclusiveRow role = iota // only this message
	originRow                // this original, and its copies as a sharedRow
	copyRow                  // this copy, and the failures in its queue as a sharedRow
	sharedRow                // several messages
)

// row is one of the rows of an entry.
type row struct {
	text    string
	role    role
	decides bool // the entry is new only if this row is
	isNew   bool
}

// insertion writes the rows of one entry.
type insertion struct {
	inbox *Inbox
	query Query
	kind  string
	rows  []row

	prefix       *string // what precedes the rows, or nil while that is unknown
	serializable bool
	txID         int64
}

// run reports whether the entry is new. It takes one statement for a new entry, unless that has a log and the transaction
// is serializable.
func (in *insertion) run(ctx context.Context, log domain.LogID) (first bool, err error) {
	if log == "" {
		err = in.insertRows(ctx, false, "")
	} else {
		err = in.insertInLog(ctx, string(log))
	}
	for n := 0; err == nil && n < len(in.rows); n++ {
		r := &in.rows[n]
		if !r.isNew && r.decides && r.role != exclusiveRow {
			r.isNew, err = in.belongsToAnother(ctx, r)
		}
		if err == nil && !r.isNew {
			r.isNew, err = in.shareNumber(ctx, r)
		}
		if !r.isNew && r.decides {
			return false, err
		}
	}
	return err == nil, err
}

// isTagged reports whether a row needs a note that says whether it is a message ID or a business key.
func (in *insertion) isTagged(r *row) bool {
	return in.kind != "" && strings.Trim(r.text, "0123456789") == ""
}

// insertInLog puts the log before the rows, unless it is the first log that the consumer has met.
func (in *insertion) insertInLog(ctx context.Context, log string) error {
	if err := in.insertRows(ctx, true, log); err != nil || in.prefix != nil {
		return err
	}
	adopted, err := in.hasNote(ctx, "log:"+log)
	if err != nil {
		return err
	}
	if adopted {
		return in.insertRows(ctx, false, "")
	}
	return in.insertRows(ctx, false, log+":")
}

const serializableSQL = `current_setting('transaction_isolation') = 'serializable'`

// insertRows inserts the rows and their notes. With lookUp, the argument is their log, and if the prefix of that remains
// unknown, the statement only tries to adopt the log. Otherwise the argument is the prefix, and the statement reads nothing.
func (in *insertion) insertRows(ctx context.Context, lookUp bool, argument string) error {
	b := in.inbox
	prefix := `$3::text`
	if lookUp {
		prefix = `case when not ` + serializableSQL + ` then (
			select case count(*) when 2 then '' when 1 then $3::text || ':' end from ` + b.table + `
			where consumer = $2::text and message in ('adopted', 'log:' || $3::text)) end`
	}
	var inserts, results string
	args := []any{b.consumer, b.bookkeepingConsumer, argument}
	targets := []any{&in.prefix, &in.serializable, &in.txID}
	for n := range in.rows {
		insert, isNew := in.rowSQL(n, lookUp)
		inserts += insert
		results += ", " + isNew
		args = append(args, in.rows[n].text)
		targets = append(targets, &in.rows[n].isNew)
	}
	return in.query.Row(ctx, `-- inbox.enter
		with place as (select `+prefix+` as prefix),
		claim as (insert into `+b.table+` (consumer, message, at) select $2::text, 'adopted', '9999-01-01' from place
			where prefix is null on conflict do nothing returning 1),
		home as (insert into `+b.table+` (consumer, message, at) select $2::text, 'log:' || $3::text, '9999-01-01' from claim
			on conflict do nothing)`+inserts+`
		select prefix, `+serializableSQL+`, txid_current()`+results+` from place`, args...).Scan(targets...)
}

// rowSQL returns the CTEs that insert a row with its notes, and the condition under which it is new.
func (in *insertion) rowSQL(n int, lookUp bool) (inserts, isNew string) {
	r, table := &in.rows[n], in.inbox.table
	text := fmt.Sprintf("prefix || $%d::text", n+4)
	insert := func(name, values, condition string) (inserted string) {
		inserts += fmt.Sprintf(`,
		%s%d as (insert into %s (consumer, message) select %s from place
			where prefix is not null and (%s) on conflict do nothing returning 1)`, name, n, table, values, condition)
		return fmt.Sprintf("exists (select from %s%d)", name, n)
	}
	added := insert("row", "$1::text, "+text, "true")
	if in.isTagged(r) {
		insert("tag", "$2::text, '"+in.kind+":' || "+text, "prefix = '' and "+added)
	}
	isNew = added
	if lookUp && (r.role == originRow || r.role == sharedRow) {
		isNew += ` or case when ` + serializableSQL + ` then false else exists (select from ` + table + `
			where consumer = $2::text and message in ('origin:' || ` + text + `, 'copy:' || ` + text + `)) end`
	}
	switch r.role {
	case originRow:
		isNew = added + " or " + insert("note", "$2::text, 'origin:' || "+text, isNew)
	case sharedRow:
		insert("note", "$2::text, 'copy:' || "+text, added)
	default: // the other rows need no note
	}
	return inserts, isNew
}

// belongsToAnother reports whether a row that exists was written for another message. The insertion has not seen its note if
// it could not read, or had to wait for that message's commit.
func (in *insertion) belongsToAnother(ctx context.Context, r *row) (bool, error) {
	text := *in.prefix + r.text
	ofCopy, err := in.hasNote(ctx, "copy:"+text)
	switch {
	case err != nil:
		return false, err
	case ofCopy && r.role != sharedRow:
		return in.addNote(ctx, "origin:"+text)
	case ofCopy || r.role != sharedRow:
		return ofCopy, nil
	default:
		return in.hasNote(ctx, "origin:"+text)
	}
}

// shareNumber reports whether a number that has a row is new all the same, because that row stands for the other kind.
func (in *insertion) shareNumber(ctx context.Context, r *row) (bool, error) {
	if !in.isTagged(r) || *in.prefix != "" {
		return false, nil
	}
	other := MessageID
	if in.kind == MessageID {
		other = BusinessKey
	}
	if found, err := in.hasNote(ctx, other+":"+r.text); err != nil || !found {
		return false, err
	}
	added, err := in.addNote(ctx, in.kind+":"+r.text)
	if added && r.role == originRow {
		_, err = in.addNote(ctx, "origin:"+r.text)
	} else if added && r.role == sharedRow {
		_, err = in.addNote(ctx, "copy:"+r.text)
	}
	return added, err
}

// hasNote reports whether a bookkeeping row exists. In a serializable transaction, it does so without a read.
func (in *insertion) hasNote(ctx context.Context, note string) (bool, error) {
	if !in.serializable {
		return hasRow(in.query.Row(ctx, `-- inbox.hasNote
			select 1 from `+in.inbox.table+` where consumer = $1 and message = $2`, in.inbox.bookkeepingConsumer, note))
	}
	if err := in.query.Exec(ctx, "savepoint leat_probe"); err != nil {
		return false, err
	}
	added, err := in.addNote(ctx, note)
	if err == nil && added {
		err = in.query.Exec(ctx, "rollback to savepoint leat_probe")
	}
	if err != nil {
		return false, err
	}
	return !added, in.query.Exec(ctx, "release savepoint leat_probe")
}

func (in *insertion) addNote(ctx context.Context, note string) (added bool, err error) {
	return hasRow(in.query.Row(ctx, `-- inbox.addNote
		insert into `+in.inbox.table+` (consumer, message) values ($1, $2) on conflict do nothing returning 1`, in.inbox.bookkeepingConsumer, note))
}

func hasRow(row pgx.Row) (bool, error) {
	err := row.Scan(new(int))
	if errors.Is(err, pgx.ErrNoRows) {
		return false, nil
	}
	return err == nil, err
}
