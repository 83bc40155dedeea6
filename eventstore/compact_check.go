package eventstore

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// errArchiveUnchecked means that a compaction has to wait for a check of the continuous archive. It would drop events that an
// earlier compaction has kept, and their files may have been damaged since.
var errArchiveUnchecked = errors.New("the archive files of kept events are not checked")

// uncheckedRangesSQL returns ranges that cover the events from $1 to before $2, except those that stay ($3) and those whose
// files are checked. It returns null if there are none. Nearby events share a range, which keeps the result small.
const uncheckedRangesSQL = `-- eventstore.uncheckedRanges
select nullif(range_agg(g.positions) - coalesce(
           (select a.checked_kept from leat.archiver a join leat.log_begin b on b.event = a.kept_by), '{}'), '{}')::text
from (
    select int8range(min(l.position), max(l.position), '[]') as positions
    from (select e.position from leat.events e where e.position >= $1 and e.position < $2 except select unnest($3::bigint[])) l
    group by l.position / 1024
) g`

// requireArchiveChecks returns errArchiveUnchecked unless the archiver has checked the files of all events that leave compacted
// partitions. The files of the other partitions are checked before a compaction begins.
func (c *compaction) requireArchiveChecks(ctx context.Context) error {
	for _, part := range c.replacements {
		if c.state.archivedTo == nil || part.High > c.state.Begin {
			continue
		}
		var ranges *string
		if err := c.tx.QueryRow(ctx, uncheckedRangesSQL, pgx.QueryExecModeCacheDescribe, part.Low, part.High, part.Positions).Scan(&ranges); err != nil {
			return err
		}
		if ranges != nil {
			c.uncheckedRanges = append(c.uncheckedRanges, *ranges)
		}
	}
	if len(c.uncheckedRanges) > 0 {
		return errArchiveUnchecked
	}
	return nil
}

// requestKeptCheckSQL asks the archiver for a check. Results add up until the next compaction commits, so that retention catches
// up even if more messages are settled during each check.
const requestKeptCheckSQL = `-- eventstore.requestKeptCheck
update leat.archiver a
set wanted_kept = (select range_agg(r) from unnest($1::text[]) t, unnest(t::int8multirange) r),
    checked_kept = case when a.kept_by = b.event then a.checked_kept else '{}' end,
    kept_by = b.event
from leat.log_begin b`

// requestArchiveChecks asks for the checks that a compaction lacks, and returns errArchiveUnchecked.
func (r *Retention) requestArchiveChecks(ctx context.Context, c *compaction) error {
	if _, err := r.Store.pool.Exec(ctx, requestKeptCheckSQL, c.uncheckedRanges); err != nil {
		return fmt.Errorf("ask for a check of the archive: %w", FromPg(err))
	}
	return errArchiveUnchecked
}

// checkArchiveAndCompact runs one compaction. If this broker archives, it also runs the checks that the compaction waits for.
func (r *Retention) checkArchiveAndCompact(ctx context.Context) (domain.Position, error) {
	checker := r.Store.ArchiveChecker
	to, err := r.compactOnce(ctx, checker != nil)
	for errors.Is(err, errArchiveUnchecked) {
		if checker == nil {
			return 0, nil
		}
		if released, err := checker.Check(ctx); err != nil || !released {
			return 0, err
		}
		to, err = r.compactOnce(ctx, false)
	}
	return to, err
}
