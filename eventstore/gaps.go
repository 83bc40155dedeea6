package eventstore

import (
	"cmp"
	"context"
	"fmt"
)

const gapsWithinSQL = `-- eventstore.gapsWithin
select jsonb_agg(jsonb_build_array(g.low, g.high) order by g.low) from leat.log_gaps g where g.low > $1 and g.low <= $2`

const trimGapsSQL = `-- eventstore.trimGaps
select leat_core.trim_gaps($1)`

// TrimGaps looks for new gaps in the log, and logs an error. Streams that have lost messages then begin after the gap.
func (s *Store) TrimGaps(ctx context.Context) error {
	var gaps string
	seen := cmp.Or(s.lastSeenLogGaps.Load(), new(string))
	if err := s.pool.QueryRow(ctx, trimGapsSQL, *seen).Scan(&gaps); err != nil {
		return fmt.Errorf("look for gaps of the log: %w", FromPg(err))
	}
	s.lastSeenLogGaps.Store(&gaps)
	if gaps != "" && gaps != *seen {
		s.logger().Error("positions are missing from the log, though retention has not dropped them: their partitions were dropped or detached by hand, or a restore has skipped them",
			"positions", gaps)
	}
	return nil
}
