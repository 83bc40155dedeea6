package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// SetAsideRow is a row whose dedup ID was used for other content. It has moved to leat.outbox_set_aside, where no forwarder of any
// release looks for it. A retry would store it as soon as the broker has forgotten the ID.
type SetAsideRow struct {
	Row     int64  `json:"row"`
	Channel string `json:"channel"`
	Error   string `json:"error"`
}

const setAsideError = "dedup_conflict: its dedupId was used for a message with other content"

const setAsideSQL = `-- outbox.setAside
with moved as (delete from leat.outbox d where d.ctid = any (array(select o.ctid` + fromSpansSQL + `)) returning d.*)
insert into leat.outbox_set_aside table moved`

// setAside sets the rows of a batch aside that have these IDs, and returns them.
func setAside(ctx context.Context, tx pgx.Tx, batch []part, ids []int64) (aside []part, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	if e, err := readExtent(ctx, tx); err != nil || !e.setsAside { // the batch may be that of a forwarder with another role
		return nil, err
	}
	for _, p := range batch {
		for _, id := range p.IDs {
			if slices.Contains(ids, id) {
				aside = addToParts(aside, rowKey{p.Channel, id})
			}
		}
	}
	_, err = tx.Exec(ctx, setAsideSQL, spansOf(aside)...)
	return aside, err
}

const readSetAsideSQL = `-- outbox.readSetAside
select a.id, a.channel, (select count(*) from leat.outbox_set_aside) from leat.outbox_set_aside a order by a.id limit $1`

// readSetAside returns how many rows are set aside, and the first ones. limit is at least 1.
func readSetAside(ctx context.Context, tx pgx.Tx, limit int) (count int64, first []SetAsideRow, err error) {
	first = []SetAsideRow{}
	if e, err := readExtent(ctx, tx); err != nil || !e.readsSetAside {
		return 0, first, err
	}
	r := SetAsideRow{Error: setAsideError}
	rows, _ := tx.Query(ctx, readSetAsideSQL, limit) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&r.Row, &r.Channel, &count}, func() error {
		first = append(first, r)
		return nil
	})
	return count, first, err
}

const oldestSetAsideSQL = `-- outbox.oldestSetAside
select extract(epoch from clock_timestamp() - min(a.created_at))::float8 from leat.outbox_set_aside a`

// skipSetAsideSQL deletes the row $1, and with $2 the others of its channel.
const skipSetAsideSQL = `-- outbox.skipSetAside
with deleted as (
    delete from leat.outbox_set_aside a
    where a.id = $1 or $2 and a.channel = (select n.channel from leat.outbox_set_aside n where n.id = $1)
    returning a.channel
)
select coalesce(min(d.channel), ''), count(*) from deleted d`

// skipSetAside is Skip for a row that is set aside.
func skipSetAside(ctx context.Context, tx pgx.Tx, id int64, all bool) (s Skipped, err error) {
	e, err := readExtent(ctx, tx)
	if err == nil && e.readsSetAside {
		err = tx.QueryRow(ctx, skipSetAsideSQL, id, all).Scan(&s.Channel, &s.Deleted)
	}
	if err == nil && s.Deleted == 0 {
		err = ErrNotRefused
	}
	return s, err
}

// Sent says which row Send has put back.
type Sent struct {
	Row     int64  `json:"row"`
	Channel string `json:"channel"`
}

// ErrNotSetAside says that no row with an ID is set aside.
var ErrNotSetAside = errors.New("no such row is set aside")

const sendSQL = `-- outbox.send
select coalesce(leat.outbox_send($1), '')`

// Send puts a row that is set aside back into the outbox, without its dedup ID. A forwarder then sends it like any other.
func Send(ctx context.Context, url string, id int64) (Sent, error) {
	conn, err := connectURL(ctx, url)
	if err != nil {
		return Sent{}, err
	}
	defer conn.Close(ctx)
	s := Sent{Row: id}
	e, err := readExtent(ctx, conn)
	if err == nil && e.migrated {
		err = conn.QueryRow(ctx, sendSQL, id).Scan(&s.Channel)
	}
	if err == nil && s.Channel == "" {
		err = ErrNotSetAside
	}
	if err != nil {
		return Sent{}, fmt.Errorf("send row %d: %w", id, err)
	}
	return s, nil
}
