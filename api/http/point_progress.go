package httpapi

import (
	"cmp"
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/eventstore"
	"leat/eventstore/supervise"
)

const maxPointWait = 30 * time.Second

var waitParameters = []parameter{
	query[int64]("minOffset", "wait until the point has committed this offset, to read your own writes from its read model"),
	query[string]("wait", "how long to wait for minOffset before the response is busy; default 5s, at most 30s"),
}

// awaitPoint responds when the point has committed minOffset. It polls, because SQL callers commit without a broker.
func (s *server) awaitPoint(c *call) error {
	offset, wait := eventstore.Offset(c.query.number("minOffset")), cmp.Or(c.query.duration("wait"), 5*time.Second)
	if wait > maxPointWait {
		c.query.note("wait", "must be at most %v", maxPointWait)
	}
	if c.query.err != nil {
		return c.query.err
	}
	backoff := supervise.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond}
	for deadline, pause := time.Now().Add(wait), time.Duration(0); ; {
		point, err := s.Queries.Point(c.ctx(), c.name(), c.param("point"))
		switch {
		case err != nil:
			return err
		case point.Next.Offset > offset:
			return c.answer(http.StatusOK, pointOf(&point))
		case time.Now().After(deadline):
			e := eventstore.NewError(eventstore.Busy, "Point %s has not committed offset %d yet.", point.Name, offset)
			if point.Paused != "" {
				e.Message += " It is paused: " + point.Paused
			}
			e.RetryAfter, e.Resume = time.Second, &point.Next
			return e
		}
		pause = backoff.Next(pause)
		supervise.Sleep(c.ctx(), pause)
	}
}

// patchPoint applies a patch. Parking publishes to the queue, so it needs that right.
func (s *server) patchPoint(c *call, patch api.PointPatch) error {
	if patch == (api.PointPatch{}) {
		return invalid("paused", "must be given, or maxAttempts, or parkIn")
	}
	if patch.Paused != nil && !eventstore.IsLabel(*patch.Paused) {
		return invalid("paused", eventstore.LabelRule)
	}
	if patch.ParkIn != nil && *patch.ParkIn != "" {
		if err := s.allow(c, access.Publish, *patch.ParkIn); err != nil {
			return err
		}
	}
	if patch.ParkIn != nil || patch.MaxAttempts != nil {
		err := s.Commands.SetFailurePolicy(c.ctx(), c.actor, c.name(), c.param("point"), patch.MaxAttempts, patch.ParkIn)
		if err != nil || patch.Paused == nil {
			return err
		}
		c.wrote = true
	}
	return s.Points.Pause(c.ctx(), c.actor, c.name(), c.param("point"), *patch.Paused)
}

var failPointDoc = operation{
	id: "failPoint", summary: "Count a failed attempt at the next message of a point, and apply its failure policy",
	bodies: takes[api.PointFailure](), answers: ok[api.PointOutcome]("What became of the message."),
}

func (s *server) failPoint(c *call) error {
	var failure api.PointFailure
	if err := c.decode(&failure); err != nil {
		return err
	}
	if failure.Offset == nil {
		return invalid("offset", "must be given: that of the message that failed")
	}
	outcome, err := s.Commands.FailPoint(c.ctx(), c.actor, c.name(), c.param("point"), *failure.Offset, failure.Reason)
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, api.PointOutcome{Outcome: outcome})
}
