package apptx

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// insertion writes the rows of one entry. doc.go describes them.
type insertion struct {
	inbox *Inbox
	query Query
	kind  string
	keys  [2]string // the second may be ""

	prefix       *string // what precedes the keys, or nil while that is unknown
	added        [2]bool // which keys are new
	serializable bool
	txID         int64
}

// run takes one statement for a new entry, unless it has a log and the transaction is serializable.
func (in *insertion) run(ctx context.Context, log domain.LogID) error {
	readable := in.inbox.hasSelectPrivilege.Load()
	if log == "" || !readable {
		if err := in.insertKeys(ctx, givenPrefix, ""); err != nil {
			return err
		}
	} else if err := in.insertMessageIDs(ctx, string(log)); err != nil {
		return err
	}
	for n, key := range in.keys {
		if !in.added[n] && in.tag(key) != "" && *in.prefix == "" && readable {
			var err error
			if in.added[n], err = in.shareNumber(ctx, key); err != nil {
				return err
			}
		}
	}
	return nil
}

// tag returns the bookkeeping row that says whether a number is a message ID or a business key, or "" for another key.
func (in *insertion) tag(key string) string {
	if in.kind == "" || key == "" || strings.Trim(key, "0123456789") != "" {
		return ""
	}
	return in.kind + ":" + key
}

// insertMessageIDs puts the log before the keys, unless it is the first log that the consumer has met.
func (in *insertion) insertMessageIDs(ctx context.Context, log string) error {
	lookUpPrefix := `case when current_setting('transaction_isolation') <> 'serializable' then (
		select case count(*) when 2 then '' when 1 then $3::text || ':' end from ` + in.inbox.table + `
		where consumer = $2::text and message in ('adopted', 'log:' || $3::text)) end`
	if err := in.insertKeys(ctx, lookUpPrefix, log); err != nil || in.prefix != nil {
		return err
	}
	adopted, err := in.hasNote(ctx, "log:"+log)
	if err != nil {
		return err
	}
	if adopted {
		return in.insertKeys(ctx, givenPrefix, "")
	}
	return in.insertKeys(ctx, givenPrefix, log+":")
}

// givenPrefix reads nothing, so it works without the privilege SELECT.
const givenPrefix = `$3::text`

// insertKeys inserts the keys and their tags. prefixSQL computes their prefix from the argument. If it gives null, the
// argument is a log, and the statement only tries to adopt that.
func (in *insertion) insertKeys(ctx context.Context, prefixSQL, argument string) error {
	b := in.inbox
	return in.query.Row(ctx, `-- inbox.enter
		with place as (select `+prefixSQL+` as prefix),
		claim as (insert into `+b.table+` (consumer, message, at) select $2::text, 'adopted', '9999-01-01' from place
			where prefix is null on conflict do nothing returning 1),
		home as (insert into `+b.table+` (consumer, message, at) select $2::text, 'log:' || $3::text, '9999-01-01' from claim
			on conflict do nothing),
		a as (insert into `+b.table+` (consumer, message) select $1::text, prefix || $4::text from place
			where prefix is not null on conflict do nothing returning 1),
		b as (insert into `+b.table+` (consumer, message) select $1::text, prefix || $5::text from place
			where prefix is not null and $5::text <> '' on conflict do nothing returning 1),
		tags as (insert into `+b.table+` (consumer, message) select $2::text, tag
			from place, (select $6::text from a union all select $7::text from b) added (tag)
			where prefix = '' and tag <> '' on conflict do nothing)
		select prefix, exists (select from a), exists (select from b), current_setting('transaction_isolation') = 'serializable', txid_current()
		from place`,
		b.consumer, b.bookkeepingConsumer, argument, in.keys[0], in.keys[1], in.tag(in.keys[0]), in.tag(in.keys[1]),
	).Scan(&in.prefix, &in.added[0], &in.added[1], &in.serializable, &in.txID)
}

// shareNumber reports whether a number that has a row is new all the same, because that row stands for the other kind.
func (in *insertion) shareNumber(ctx context.Context, key string) (bool, error) {
	other := MessageID
	if in.kind == MessageID {
		other = BusinessKey
	}
	if found, err := in.hasNote(ctx, other+":"+key); err != nil || !found {
		return false, err
	}
	return in.addNote(ctx, in.tag(key))
}

// hasNote reports whether a bookkeeping row exists. In a serializable transaction it does so without a read.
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
