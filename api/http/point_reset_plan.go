package httpapi

import (
	"errors"
	"net/http"

	"leat/api"
	"leat/eventstore/domain"
	"leat/queries"
	"leat/replication"
)

var planResetDoc = operation{
	id: "planPointReset", summary: "Say what a reset would mean for the readers of a point, and change nothing", readOnly: true,
	description: "It is refused if the reset would be.",
	bodies:      jsonBody[api.PointStart](),
	responses:   okResponses[api.ResetPlan]("What the same request to reset would do now."),
}

func (s *server) planReset(c *call) error {
	to, start, err := decodeReset(c)
	if err != nil {
		return err
	}
	before, after, err := s.Points.TryReset(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), start, resetModeOf(to))
	if err != nil {
		return err
	}
	plan, err := s.Queries.ResetEffect(c.ctx(), c.nameParam(), c.pathParam("point"), before, after)
	if err != nil {
		return err
	}
	wire := api.ResetPlan{Next: plan.Next, Again: plan.Again, Missed: plan.Missed, Exact: plan.Exact, Messages: []api.StreamMessage{}}
	audited := false
	for _, offset := range plan.Upcoming {
		page, err := s.Queries.StreamMessages(c.ctx(), c.nameParam(), queries.StreamFilter{Start: domain.Start{Kind: domain.StartOffset, Offset: offset}, Limit: 1})
		if errors.Is(err, &domain.Error{Code: domain.OffsetGone}) { // retention has just removed it
			continue
		}
		if err != nil {
			return err
		}
		audited = page.Audited
		for _, m := range page.Messages {
			wire.Messages = append(wire.Messages, api.StreamMessageOf(m))
		}
	}
	if err := s.auditPageRead(c, audited, nil); err != nil {
		return err
	}
	return c.respond(http.StatusOK, wire)
}

func resetModeOf(to api.PointStart) replication.ResetMode {
	switch {
	case to.KeepAhead:
		return replication.ResetOvertaken
	case to.ForwardOnly:
		return replication.ResetForward
	default:
		return replication.ResetAnywhere
	}
}

// decodeReset reads and checks the body of a reset.
func decodeReset(c *call) (to api.PointStart, start domain.Start, err error) {
	if err := c.decodeBody(&to); err != nil {
		return to, start, err
	}
	if to.From == "" {
		return to, start, invalidFieldError("from", "must be given: earliest, latest, an offset, or a time")
	}
	start, err = parseStreamStart(to.From, to.Epoch)
	if err == nil && to.KeepAhead && start != (domain.Start{Kind: domain.StartEarliest}) {
		err = invalidFieldError("keepAhead", "goes only with from earliest, and without an epoch")
	}
	return to, start, err
}
