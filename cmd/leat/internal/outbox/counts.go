package outbox

import (
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"leat/api"
)

// counts are the rows that the broker has accepted, but that no consumer gets. Only its response tells which they are, so those of a
// batch whose response is lost are not counted.
type counts struct{ duplicates, unroutable int64 }

// count counts and logs such rows of a batch that was stored.
func (f *forwarder) count(rows []row, results []api.Published) {
	var duplicates, unroutable []part
	for i := range results {
		if results[i].Duplicate {
			duplicates = addToParts(duplicates, rows[i].rowKey)
		} else if results[i].Unroutable {
			unroutable = addToParts(unroutable, rows[i].rowKey)
		}
	}
	f.counts = counts{int64(countRows(duplicates)), int64(countRows(unroutable))}
	f.logRows(slog.LevelInfo, "the broker has taken rows for duplicates, and has not stored them again", duplicates)
	f.logRows(slog.LevelWarn, "rows were unroutable, because no link of their exchange matches", unroutable)
}

const addCountsSQL = `-- outbox.addCounts
insert into leat.outbox_state as s (format, duplicates, unroutable) values (1, $1, $2)
on conflict (format) do update set (duplicates, unroutable) = (s.duplicates + $1, s.unroutable + $2)`

// write adds the counts to those of the outbox, if it has any.
func (c counts) write(ctx context.Context, tx pgx.Tx) error {
	if c == (counts{}) {
		return nil
	}
	e, err := readExtent(ctx, tx)
	if err == nil && e.migrated {
		_, err = tx.Exec(ctx, addCountsSQL, c.duplicates, c.unroutable)
	}
	return err
}

const readCountsSQL = `-- outbox.readCounts
select coalesce(max(s.duplicates), 0), coalesce(max(s.unroutable), 0) from leat.outbox_state s`

func readCounts(ctx context.Context, db querier) (duplicates, unroutable int64, err error) {
	e, err := readExtent(ctx, db)
	if err == nil && e.migrated {
		err = db.QueryRow(ctx, readCountsSQL).Scan(&duplicates, &unroutable)
	}
	return duplicates, unroutable, err
}
