package httpapi

import (
	"cmp"
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

var listPointsDoc = operation{
	id: "listPoints", cacheable: true, summary: "List the replication points of a stream by name, with lag and readers",
	responses: okResponses[api.PointPage]("All points of the stream."),
}

func (s *server) listPoints(c *call) error {
	points, err := s.Queries.Points(c.ctx(), c.nameParam())
	if err != nil {
		return err
	}
	page := api.PointPage{Points: make([]api.Point, len(points))}
	for i := range points {
		page.Points[i] = pointOf(&points[i])
	}
	return c.respond(http.StatusOK, page)
}

var declarePointDoc = operation{
	id: "declarePoint", summary: "Create a replication point; an existing point does not move",
	bodies: optionalJSONBody[api.PointSpec](),
	responses: []responseSpec{
		jsonResponse[api.Point](http.StatusCreated, "The point did not exist before."),
		jsonResponse[api.Point](http.StatusOK, "The point exists already. It may be at another offset."),
	},
	example: `{"from":"earliest"}`,
}

func (s *server) declarePoint(c *call) error {
	var spec api.PointSpec
	if err := c.decodeBody(&spec); err != nil {
		return err
	}
	if spec.HoldKeysIn != "" {
		return s.declareHoldingPoint(c, spec)
	}
	start, err := parseStreamStart(cmp.Or(spec.From, "earliest"), spec.Epoch)
	if err != nil {
		return err
	}
	if err := s.checkExpectedWait(c, spec.ExpectedWait); err != nil {
		return err
	}
	patch := api.PointPatch{ExpectedWait: spec.ExpectedWait}
	if spec.SingleActive {
		patch.SingleActive = new(true)
	}
	declare := s.Points.DeclareMatching
	if spec.Recreate {
		declare = s.Points.Recreate
	}
	created, err := declare(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), spec.Partitions, start, spec.Match)
	if err == nil && patch != (api.PointPatch{}) {
		c.mayHaveCommitted = true
		err = s.patchPoint(c, patch)
	}
	if err != nil {
		return err
	}
	if created {
		return s.respondWithPlacedPoint(c, http.StatusCreated)
	}
	return s.respondWithPoint(c)
}

var getPointDoc = operation{
	id: "getPoint", summary: "Get a replication point, with lag and readers",
	query:     pointWaitParameters,
	responses: okResponses[api.Point]("The point."),
}

func (s *server) getPoint(c *call) error {
	if c.query.has("minOffset") {
		return s.awaitPoint(c)
	}
	return s.respondWithPoint(c)
}

var alterPointDoc = operation{
	id: "alterPoint", summary: "Pause or resume a replication point, or change its settings",
	bodies:    jsonBody[api.PointPatch](),
	responses: okResponses[api.Point]("The point as it is now. A user who may only configure the stream gets its name and expectedWait."),
}

func (s *server) alterPoint(c *call) error {
	var patch api.PointPatch
	invalid := c.decodeBody(&patch)
	onlyExpectedWait := patch.ExpectedWait != nil && patch == api.PointPatch{ExpectedWait: patch.ExpectedWait}
	if !onlyExpectedWait {
		if err := s.authorize(c, access.Consume, c.nameParam()); err != nil {
			return err
		}
	}
	if invalid != nil {
		return invalid
	}
	if err := s.checkExpectedWait(c, patch.ExpectedWait); err != nil {
		return err
	}
	if err := s.patchPoint(c, patch); err != nil {
		return err
	}
	if onlyExpectedWait && !s.hasRight(c, access.Consume|access.Read, c.nameParam()) { // the point's errors may quote a message
		return c.respond(http.StatusOK, api.Point{
			Stream: c.nameParam(), Point: c.pathParam("point"), Members: []api.PointMember{}, ExpectedWait: *patch.ExpectedWait,
		})
	}
	return s.respondWithPoint(c)
}

// checkExpectedWait requires the right configure, so that a reader cannot silence the alerts about itself. It also checks the value, so
// that a refused declaration creates no point.
func (s *server) checkExpectedWait(c *call, wait *api.Duration) error {
	if wait == nil {
		return nil
	}
	if err := s.authorize(c, access.Configure, c.nameParam()); err != nil {
		return err
	}
	return commands.PointPatch{ExpectedWait: (*time.Duration)(wait)}.CheckExpectedWait()
}

var deletePointDoc = operation{
	id: "deletePoint", summary: "Delete a replication point, and end the subscriptions that read with it",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The point is deleted."}},
}

func (s *server) deletePoint(c *call) error {
	if err := s.Points.Delete(c.ctx(), c.actor, c.nameParam(), c.pathParam("point")); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var commitPointDoc = operation{
	id:        "commitPoint",
	summary:   "Commit an offset: all messages up to it are processed, in all partitions or in the partition of a lease",
	bodies:    jsonBody[api.PointCommit](),
	responses: okResponses[api.Point]("The point as it is now."),
	example:   `{"offset":0}`,

	inputClass: priority.Settlement,
}

func (s *server) commitPoint(c *call) error {
	var commit api.PointCommit
	if err := c.decodeBody(&commit); err != nil {
		return err
	}
	if commit.Offset == nil {
		return invalidFieldError("offset", "must be given: the last one that was processed")
	}
	last := domain.StreamPosition{Epoch: commit.Epoch, Offset: *commit.Offset}
	if err := s.Points.CommitAs(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), commit.Reader, commit.Generation, commit.Lease, last); err != nil {
		return err
	}
	return s.respondWithPoint(c)
}

var resetPointDoc = operation{
	id:        "resetPoint",
	summary:   "Reset a replication point to any offset; its consumers are disconnected and resume there",
	bodies:    jsonBody[api.PointStart](),
	responses: okResponses[api.Point]("The point as it is now."),
}

func (s *server) resetPoint(c *call) error {
	to, start, err := decodeReset(c)
	if err != nil {
		return err
	}
	if err := s.Points.ResetWith(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), start, resetModeOf(to)); err != nil {
		return err
	}
	if to.KeepAhead {
		return s.respondWithPoint(c)
	}
	return s.respondWithPlacedPoint(c, http.StatusOK)
}

var alignPointDoc = operation{
	id: "alignPoint", summary: "Compare a point with the offsets that its read model has stored, and reset it if messages are missing",
	description: "The projectors of the clients call this every few seconds, before the first batch of each connection or lease, and when " +
		"the stored offsets are not those that they wrote last.",
	bodies: jsonBody[domain.AlignRequest](), responses: okResponses[domain.Alignment]("How the projector continues."),
}

func (s *server) alignPoint(c *call) error {
	var request domain.AlignRequest
	if err := c.decodeBody(&request); err != nil {
		return err
	}
	alignment, err := s.Queries.PointAlignment(c.ctx(), c.nameParam(), c.pathParam("point"), request)
	if err == nil && alignment.AcceptsReset {
		err = s.Points.AcceptReset(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), alignment.Generation)
	}
	if err == nil && alignment.ResetTo != nil {
		err = s.Points.Align(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), alignment.Generation, *alignment.ResetTo)
	}
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, alignment.Response)
}

// respondWithPoint responds with the current state of the point in the path.
func (s *server) respondWithPoint(c *call) error {
	c.mayHaveCommitted = true
	point, err := s.Queries.Point(c.ctx(), c.nameParam(), c.pathParam("point"))
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, pointOf(&point))
}

// respondWithPlacedPoint responds with a point that the request has created or reset, and with any warning about its start.
func (s *server) respondWithPlacedPoint(c *call, status int) error {
	c.mayHaveCommitted = true
	point, err := s.Queries.Point(c.ctx(), c.nameParam(), c.pathParam("point"))
	if err != nil {
		return err
	}
	wire := pointOf(&point)
	wire.Warning, err = s.Queries.PointStartWarning(c.ctx(), &point)
	if err != nil {
		return err
	}
	return c.respond(status, wire)
}

func pointOf(p *eventstore.Point) api.Point {
	wire := api.Point{
		Stream: p.Stream, Point: p.Name, Epoch: p.Next.Epoch, Next: p.Next.Offset, End: p.End, Lag: p.Lag, Lost: p.Lost,
		LagSeconds: api.SecondsOf(p.Age), MaxAttempts: p.MaxAttempts, ParkIn: p.ParkIn,
		Paused: p.Paused, CreatedAt: p.CreatedAt.UTC(), Members: make([]api.PointMember, len(p.Members)),
		Retry: &p.Retry, Match: p.Match, Generation: p.Generation, SingleActive: p.SingleActive, Retrying: p.Retrying,
		ExpectedWait: api.Duration(p.ExpectedWait), HoldKeys: p.HoldKeys, HeldKeys: p.HeldKeys,
	}
	if len(p.Partitions) > 1 {
		wire.Partitions = make([]api.PointPartition, len(p.Partitions))
		for i, q := range p.Partitions {
			wire.Partitions[i] = api.PointPartition{
				Partition: q.Partition, Next: q.Next, CommittedAt: q.CommittedAt.UTC(), Member: q.Member,
			}
		}
	}
	for i, m := range p.Members {
		wire.Members[i] = api.PointMember{Member: m.Name, Broker: m.Broker, Client: m.Client}
	}
	if offset, stopped := p.StoppedAt(); stopped {
		wire.StoppedAt = &api.PoisonMessage{Offset: offset, MessageID: p.StoppedMessageID}
	}
	return wire
}
