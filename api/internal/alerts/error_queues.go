package alerts

import (
	"context"
	"slices"

	"leat/queries"
)

// UnexpectedErrorQueues returns the error queues with messages that consumers have failed in one of the state's queues, unless that queue
// expects LeatFailuresForwarded. They raise no alert, but wait for somebody's decision.
func (s *State) UnexpectedErrorQueues(ctx context.Context, q *queries.Queries) ([]queries.ErrorQueue, error) {
	sources := map[string]bool{}
	for _, b := range s.Queues {
		if b.ForwardsDead && !slices.Contains(s.Expectations[b.Queue].Alerts, "LeatFailuresForwarded") {
			sources[b.Queue] = true
		}
	}
	if len(sources) == 0 {
		return nil, nil
	}
	found, err := q.ErrorQueueBacklogs(ctx, "")
	return slices.DeleteFunc(found, func(queue queries.ErrorQueue) bool {
		return !slices.ContainsFunc(queue.FailedIn, func(source string) bool { return sources[source] })
	}), err
}
