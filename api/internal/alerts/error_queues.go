package alerts

import (
	"context"
	"slices"

	"leat/queries"
)

// ErrorQueues returns the error queues with messages that consumers have failed in other queues. They raise no alert, but
// wait for somebody's decision. One is expected if all those queues expect LeatFailuresForwarded.
func (s *State) ErrorQueues(ctx context.Context, q *queries.Queries) (unexpected, expected []queries.ErrorQueue, err error) {
	if !slices.ContainsFunc(s.Queues, func(b queries.Backlog) bool { return b.Ready+b.Delayed > 0 }) {
		return nil, nil, nil
	}
	found, err := q.ErrorQueueBacklogs(ctx, "")
	needsAttention := func(source string) bool {
		return !slices.Contains(s.Expectations[source].Alerts, "LeatFailuresForwarded")
	}
	for _, queue := range found {
		if slices.ContainsFunc(queue.FailedIn, needsAttention) {
			unexpected = append(unexpected, queue)
		} else if len(queue.FailedIn) > 0 {
			expected = append(expected, queue)
		}
	}
	return unexpected, expected, err
}
