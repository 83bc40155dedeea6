package eventstore

import (
	"context"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
)

// Verification reads the whole log, but must not lock all of it at once. So it reads one span (a few partitions) at a
// time, and releases each span's locks before the next. walk.sql does the same for results that are small enough to
// materialize.

const endOfLog = Position(math.MaxInt64)

// spans divides the log into ranges of a few partitions each, given by their last positions.
type spans []Position

const spansSQL = `-- eventstore.spans
select upper(p.range) - 1 from unnest(leat_core.parts($1)) with ordinality p (range, n) where p.n % 8 = 0 order by 1`

func readSpans(ctx context.Context, tx pgx.Tx, after Position) (spans, error) {
	rows, _ := tx.Query(ctx, spansSQL, after)
	return pgx.CollectRows(rows, pgx.RowTo[Position])
}

// of returns the index of the span (group of partitions) that contains a position.
func (s spans) of(p Position) int {
	i, _ := slices.BinarySearch(s, p)
	return i
}

// withScopedLocks runs read, and then releases the locks that it has taken.
func withScopedLocks(ctx context.Context, tx pgx.Tx, read func() error) error {
	if _, err := tx.Exec(ctx, `savepoint span`); err != nil {
		return err
	}
	if err := read(); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, `rollback to savepoint span; release savepoint span`)
	return err
}
