package projections

import (
	"context"
	"fmt"

	"leat/eventstore/domain"
)

// Sample is the result of comparing some messages of the queues with the log.
type Sample struct {
	Messages  int64            // messages compared, including those that have left their queues
	Different domain.MessageID // a message whose view differs from the log, or 0
}

const verifySampleSQL = `-- projections.verifySample
select count(distinct s.message_id), coalesce(min(s.message_id) filter (where not s.agrees), 0)
from leat_core.sample_views() s`

// Sample compares the newest messages of the queues with the log, and others that it picks at random. Unlike Verify, it
// costs the same with any backlog and any log. It leaves out the messages of closed partitions, and all other read
// models. Only to confirm that a message is missing does it read all of leat.queue_runs.
func (v *Views) Sample(ctx context.Context) (s Sample, err error) {
	if err := v.pool.QueryRow(ctx, verifySampleSQL).Scan(&s.Messages, &s.Different); err != nil {
		return s, fmt.Errorf("sample queue views: %w", err)
	}
	return s, nil
}
