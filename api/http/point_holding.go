package httpapi

import (
	"cmp"
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/eventstore"
)

// declareHoldingPoint serves a declaration with holdKeysIn. If nothing is missing, it needs no right to change anything.
func (s *server) declareHoldingPoint(c *call, spec api.PointSpec) error {
	queue := spec.HoldKeysIn
	if !eventstore.IsName(queue) {
		return invalidFieldError("holdKeysIn", eventstore.NameRule)
	}
	if cmp.Or(spec.From, "earliest") != "earliest" || spec != (api.PointSpec{From: spec.From, Partitions: spec.Partitions, HoldKeysIn: queue}) {
		return invalidFieldError("holdKeysIn", "can only be combined with partitions, and with earliest as from")
	}
	if err := s.authorize(c, access.Consume, queue); err != nil {
		return err
	}
	point, pointErr := s.Queries.Point(c.ctx(), c.nameParam(), c.pathParam("point"))
	if pointErr != nil || !point.HoldKeys || point.ParkIn != queue {
		if err := s.authorizeEntry(c, entry.Park, c.nameParam(), queue); err != nil {
			return err
		}
	}
	refusal := s.authorize(c, access.Configure, queue)
	created, err := s.Commands.DeclareHolding(c.ctx(), commands.Holding{
		Stream: c.nameParam(), Point: c.pathParam("point"), Actor: c.actor, Partitions: spec.Partitions, Queue: queue, QueueRefusal: refusal,
	})
	if err != nil {
		return err
	}
	s.Points.Changed()
	if created {
		return s.respondWithPlacedPoint(c, http.StatusCreated)
	}
	return s.respondWithPoint(c)
}
