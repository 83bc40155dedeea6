package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"leat/api"
	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

var eraseDoc = operation{
	id: "erase", summary: "Permanently erase the content of messages",
	description: "Erases payloads, headers, routing keys, dedup ids and failure reasons, with all copies in all queues and streams, and the snapshots that contain them. " +
		"A message that waits in a queue is removed from it. " +
		"The log keeps the events of the messages. A message.erased event names the user that erased them. Seals and " +
		"proofs stay valid. In place of their payloads, the messages have the header leat-erased. Its value is the position of that event.\n\n" +
		"If the request ends early, what it has erased stays erased. Repeat it for the rest. A broker with --archive then erases the messages there, also those that the log has dropped, and includes them in its result. Other archives are erased by their next leat archive. If the result has pendingArchives, the erasure is unfinished until then.",
	bodies: jsonBody[api.EraseRequest](),
	responses: []responseSpec{
		jsonResponse[api.Erasure](http.StatusOK, "The messages are erased in the log."),
		{http.StatusOK, "If Accept asks for NDJSON: a line with the progress after each step. The last line is the response.", nil, ndjsonType},
	},
}

// maxEraseBodyBytes is the body size limit of an erase request. It fits the 100,000 archived messages that leat erase sends at
// most.
const maxEraseBodyBytes = 32 << 20

func (s *server) erase(c *call) error {
	var wire struct {
		api.EraseRequest
		Channel *string `json:"channel"` // distinguishes an empty name from an absent one
	}
	if err := c.decodeBodyUpTo(maxEraseBodyBytes, &wire); err != nil {
		return err
	}
	if wire.Channel != nil && *wire.Channel == "" {
		return invalidFieldError("channel", "must not be empty: leave it out to erase in all channels")
	}
	req := commands.EraseRequest{
		IDs: wire.MessageIDs, Channel: *cmp.Or(wire.Channel, new("")), RoutingKey: wire.RoutingKey, WithoutKey: wire.WithoutKey,
		Headers: nilIfJSONNull(wire.Headers), Actor: c.actor, Reason: wire.Reason, DryRun: wire.DryRun, From: wire.From,
		WithEffects: wire.WithEffects, FindEffects: s.Queries.Effects,
	}
	for _, m := range wire.Archived {
		req.Archived = append(req.Archived, commands.ArchivedMessage(m))
	}
	for _, r := range wire.Residues {
		req.Residues = append(req.Residues, erasure.Residue(r))
	}
	var (
		unread string
		plan   archive.ErasurePlan
	)
	req.FindArchived = func(ctx context.Context, end domain.Position) (found commands.ArchiveSearch, err error) {
		found, unread, err = s.planArchiveErasure(ctx, &req, end, &plan)
		return found, err
	}
	c.op.readOnly = req.DryRun
	return runWithProgress(c, erasureOf, func(progress func(commands.Erasure)) (commands.Erasure, error) {
		req.Progress = progress
		result, err := s.Commands.Erase(c.ctx(), req)
		if unread != "" && req.DryRun {
			detail := "The erasure also reaches the messages that only " + unread + " has, which this broker has not counted. " +
				"leat erase --dry-run --archive counts them."
			result.Remains = cmp.Or(result.Remains, &commands.Remains{})
			result.Remains.Places = append(result.Remains.Places, commands.Remnant{Kind: "archive", Name: unread, Detail: detail})
		}
		if plan.OldVersions != "" && (result.Remains != nil || req.DryRun) {
			result.Remains = cmp.Or(result.Remains, &commands.Remains{})
			result.Remains.Places = append(result.Remains.Places, commands.Remnant{Kind: "backup", Detail: plan.OldVersions})
		}
		if plan.Damaged != nil {
			p, _ := api.ProblemOf(plan.Damaged)
			result.Remains = cmp.Or(result.Remains, &commands.Remains{})
			result.Remains.Places = append(result.Remains.Places, commands.Remnant{Kind: "archive", Detail: p.Detail +
				" Messages there are not counted, and their erasure stays pending until the file is put back."})
		}
		return result, err
	})
}

// archiveSearchTimeout is how long an erasure in the log waits for the search of the archive.
const archiveSearchTimeout = 20 * time.Second

// planArchiveErasure plans an erasure in the continuous archive, for a dry run and a real run alike. A slow or unreachable archive
// does not hold up the real run: its list of effects is then incomplete, and the archiver erases the rest. It copies the plan
// into made, for its warnings.
func (s *server) planArchiveErasure(
	ctx context.Context, req *commands.EraseRequest, end domain.Position, made *archive.ErasurePlan,
) (found commands.ArchiveSearch, unread string, err error) {
	if !req.DryRun {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, archiveSearchTimeout)
		defer cancel()
	}
	selection := archive.Selection{MessageIDs: req.IDs, Channel: req.Channel, RoutingKey: req.RoutingKey, Headers: req.Headers, WithEffects: req.WithEffects, To: end}
	if req.WithoutKey {
		selection.RoutingKey = new("")
	}
	plan, unread, err := s.Queries.PlanErasure(ctx, selection)
	found.Selected, found.To = plan.Searched()
	if err != nil && req.DryRun {
		return found, "", err
	} else if err != nil {
		s.Logger.WarnContext(ctx, "an erasure leaves the rest of its search of the archive to the archiver", "error", err)
		found.Truncated = true
		return found, "", nil
	}
	*made = *plan
	for _, m := range plan.Messages {
		if !m.Foreign {
			found.Messages = append(found.Messages, commands.ArchivedMessage{MessageID: m.MessageID, Channel: m.Channel, Effect: m.Effect})
		}
	}
	found.Truncated = plan.Truncated || unread != "" && req.WithEffects
	return found, unread, nil
}

func erasureOf(e commands.Erasure) api.Erasure {
	wire := api.Erasure{Messages: e.Messages, Snapshots: e.Snapshots, Archived: e.Archived, Purged: e.Purged, Next: e.Next, End: e.End, Finished: e.Finished()}
	if e.Remains != nil {
		wire.Remains = &api.Remains{}
		for _, place := range e.Remains.Places {
			wire.Remains.Places = append(wire.Remains.Places, api.Remnant(place))
		}
	}
	for _, a := range e.PendingArchives {
		wire.PendingArchives = append(wire.PendingArchives, api.PendingArchive(a))
	}
	if e.Effects != nil {
		wire.Effects = &api.ErasureEffects{Count: e.Effects.Count, Messages: []api.ErasureEffect{}, Complete: e.Effects.Complete}
		for _, m := range e.Effects.Messages {
			wire.Effects.Messages = append(wire.Effects.Messages, api.ErasureEffect(m))
		}
	}
	return wire
}
