package httpapi

import (
	"net/http"

	"leat/api"
	"leat/commands"
)

var restoreDoc = operation{
	id: "restoreMessages", summary: "Undo a purge or a cancellation, by republishing its messages into their queue",
	description: "The caller also needs the right read. The messages come back in their order, as new ones that follow no links. " +
		"If the request ends early, repeat it: it leaves out what is done.",
	bodies: jsonBody[api.RestoreRequest](),
	responses: []responseSpec{
		jsonResponse[api.RestoreResult](http.StatusOK, "The result for all selected messages."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) restoreMessages(c *call) error {
	if _, err := s.authorizeRepublish(c, c.nameParam(), c.nameParam()); err != nil {
		return err
	}
	var wire api.RestoreRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	c.op.readOnly = wire.DryRun
	toWire := func(r commands.RestoreResult) api.RestoreResult { return api.RestoreResult(r) }
	return runWithProgress(c, toWire, func(progress func(commands.RestoreResult)) (commands.RestoreResult, error) {
		return s.Commands.Restore(c.ctx(), commands.RestoreRequest{
			Queue: c.nameParam(), Actor: c.actor, Events: wire.Events, IDs: wire.IDs, Repeat: wire.Repeat, DryRun: wire.DryRun, Progress: progress,
		})
	})
}
