package httpapi

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/queries"
)

var returnDeadLettersDoc = operation{
	id: "returnDeadLetters", summary: "Return the messages of an error queue to the queues in which they failed",
	description: "The caller also needs the right recover on each of those queues. With to, the messages go to that queue instead, on which the caller needs the right publish. A message that cannot return stays, and is counted with its reason.",
	bodies:      jsonBody[api.ReturnRequest](),
	responses: []responseSpec{
		jsonResponse[api.ReturnResult](http.StatusOK, "The result for all selected messages. If the request ends earlier, the steps before its end stay done."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) returnDeadLetters(c *call) error {
	var wire api.ReturnRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	filter, err := returnFilterOf(wire.Filter)
	if err != nil {
		return err
	}
	c.op.readOnly = wire.DryRun
	req := commands.ReturnRequest{Queue: c.nameParam(), Actor: c.actor, IDs: wire.IDs, Filter: filter, All: wire.All, ToID: wire.ToID, DryRun: wire.DryRun}
	if wire.To != nil {
		err = s.authorizeMove(c, &req, *wire.To)
	} else {
		err = s.authorizeReturn(c, &req)
	}
	if err != nil {
		return err
	}
	req.MayDelay = func(source string) (bool, error) { return s.Queries.MayDelay(c.ctx(), source) }
	return runWithProgress(c, returnResultOf, func(progress func(commands.ReturnResult)) (commands.ReturnResult, error) {
		req.Progress = progress
		return s.Commands.Return(c.ctx(), req)
	})
}

func returnFilterOf(f *api.ReturnFilter) (*commands.ReturnFilter, error) {
	switch { // an empty field would select more than the caller meant
	case f == nil:
		return nil, nil
	case f.From != nil && *f.From == "":
		return nil, invalidFieldError("filter.from", "must not be empty")
	case f.Reason != nil && *f.Reason == "":
		return nil, invalidFieldError("filter.reason", "must not be empty")
	}
	return &commands.ReturnFilter{
		From: *cmp.Or(f.From, new("")), Reason: *cmp.Or(f.Reason, new("")), RoutingKey: f.RoutingKey, WithoutKey: f.WithoutKey,
		Detail: f.Detail, ErrorClass: f.ErrorClass, DiedAfter: *cmp.Or(f.DiedAfter, &time.Time{}), DiedBefore: *cmp.Or(f.DiedBefore, &time.Time{}),
	}, nil
}

// authorizeReturn lets the messages go to those of their sources on which the caller has the right.
func (s *server) authorizeReturn(c *call, req *commands.ReturnRequest) error {
	req.Permits = func(source string) bool { // a lacking right is no denial of the request, but a lost one ends it
		return s.hasRight(c, entry.Return.Target(), source) && s.authorizeEntry(c, entry.Return, req.Queue, source) == nil
	}
	if req.Filter == nil || req.Filter.From == "" {
		return nil
	}
	return s.authorizeEntry(c, entry.Return, req.Queue, req.Filter.From)
}

// authorizeMove lets the messages go to a named queue, like a redrive. That needs no right on their sources.
func (s *server) authorizeMove(c *call, req *commands.ReturnRequest, to string) error {
	if to == "" {
		return invalidFieldError("to", "must not be empty: leave it out to return each message to the queue in which it failed")
	}
	req.To = to
	req.Permits = func(source string) bool { return s.hasRight(c, access.Recover|access.Read, source) }
	return s.authorizeEntry(c, entry.Redrive, req.Queue, to)
}

func returnResultOf(r commands.ReturnResult) api.ReturnResult {
	result := api.ReturnResult{
		CircuitOpen: r.CircuitOpen, Queues: []api.ReturnedToQueue{}, Skipped: []api.SkippedReturns{}, Failed: []api.FailedReturn{}, Position: r.Position,
		ToID: r.ToID,
	}
	for _, queue := range slices.Sorted(maps.Keys(r.Returned)) {
		result.Returned += r.Returned[queue]
		result.Queues = append(result.Queues, api.ReturnedToQueue{Channel: queue, Returned: r.Returned[queue]})
	}
	for obstacle, n := range r.Skipped {
		result.Remaining += n
		result.Skipped = append(result.Skipped, api.SkippedReturns{ReturnObstacle: returnObstacleOf(obstacle), Messages: n})
	}
	slices.SortFunc(result.Skipped, func(a, b api.SkippedReturns) int {
		return cmp.Or(cmp.Compare(a.Channel, b.Channel), cmp.Compare(a.Reason, b.Reason))
	})
	for _, id := range slices.Sorted(maps.Keys(r.Failed)) {
		result.Failed = append(result.Failed, api.FailedReturn{ID: id, ReturnObstacle: returnObstacleOf(r.Failed[id])})
	}
	return result
}

var returnObstacleDetails = map[string]string{
	"not_dead_letter": "No queue has forwarded the message as a dead letter. To move it anyway, name a target queue.",
	"forbidden":       "The user lacks the right recover on the queue in which the message failed.",
	"source_gone":     "The queue in which the message failed was deleted. To move it anyway, name a target queue.",
	"kept":            "Its queue has kept the dead letter, so a return would run the message twice. Use recover on that queue, unless that was done already. If the dead letter has been removed since, use republish.",
	"delay_queue":     "The message has expired in a delay queue, or in a queue that is too new to tell, so it may not have failed. To send it back anyway, select it by that queue, by the reason expired, or by its ID.",
	"queue_full":      "The queue to which it would go is full, and would evict messages. Try again when consumers have made room.",
	"in_flight":       "A consumer of the error queue has the message.",
	"delayed":         "The message is delayed in the error queue.",
	"dead":            "The message is a dead letter of the error queue itself. Recover it there first.",
	"busy":            "Another transaction holds the message, its key, or the queue to which it would go. Try again.",
	"not_found":       "There is no such message in this queue.",
}

func returnObstacleOf(o commands.ReturnObstacle) api.ReturnObstacle {
	return api.ReturnObstacle{Reason: o.Reason, Channel: o.Source, Detail: returnObstacleDetails[o.Reason]}
}

// visibleForwarding says where a forwarded message has died, if the caller may see the dead letters of that queue.
func (s *server) visibleForwarding(c *call, f *queries.Forwarding) *api.Forwarding {
	if f == nil || !s.hasRight(c, access.Recover|access.Read, f.Channel) {
		return nil
	}
	return &api.Forwarding{
		Channel: f.Channel, MessageID: f.MessageID, Reason: f.Reason, Detail: f.Detail, ErrorClass: f.ErrorClass, DiedAt: f.DiedAt.UTC(), Outcome: f.Outcome,
	}
}
