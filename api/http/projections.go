package httpapi

import (
	"context"
	"net/http"

	"leat/api"
	"leat/projections/async"
	"leat/queries"
)

var listProjectionsDoc = operation{
	id: "listProjections", cacheable: true, summary: "List the projections, with their lag",
	responses: okResponses[api.ProjectionList]("The projections."),
}

func (s *server) listProjections(c *call) error {
	list, err := s.projections(c.ctx())
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.ProjectionList{Projections: list})
}

func (s *server) projections(ctx context.Context) ([]api.Projection, error) {
	found, err := s.Queries.Projections(ctx)
	list := make([]api.Projection, len(found))
	for i := range found {
		list[i] = projectionOf(&found[i])
	}
	return list, err
}

func projectionOf(p *queries.Projection) api.Projection {
	wire := api.Projection{
		Name: p.Name, Generation: p.Generation, Version: p.Version, State: p.State, Stopped: p.Stopped, Position: p.Position,
		LagPositions: int64(p.Settled - p.Position), LagSeconds: api.SecondsOf(p.Lag), MovedAt: p.MovedAt.UTC(),
	}
	if p.FailedPosition != nil && p.FailedAt != nil {
		wire.Failure = &api.ProjectionFailure{Position: *p.FailedPosition, At: p.FailedAt.UTC(), Error: p.Error}
	}
	return wire
}

func projectionActionDoc(id, summary string) operation {
	return operation{id: id, summary: summary, bodies: optionalJSONBody[struct{}](), responses: okResponses[api.ProjectionResult]("The response says whether anything changed.")}
}

var (
	stopProjectionDoc      = projectionActionDoc("stopProjection", "Stop a projection, at all brokers, until it is started again")
	startProjectionDoc     = projectionActionDoc("startProjection", "Start a projection that was stopped")
	retryProjectionDoc     = projectionActionDoc("retryProjection", "Retry the event at which a projection failed")
	skipProjectionEventDoc = projectionActionDoc("skipProjection", "Skip the event at which a projection failed")
)

var rebuildProjectionDoc = operation{
	id: "rebuildProjection", summary: "Rebuild a projection from the log, while queries read the old one",
	description: "If old partitions have left the log, the new projection would lack their events. So the broker refuses the rebuild as events_gone.",
	bodies:      optionalJSONBody[struct{}](),
	query: []parameter{
		queryParameter[bool]("force", "rebuild the projection even if the log has lost its beginning, and lose what the old projection has of these events; default false"),
	},
	responses: okResponses[api.ProjectionResult]("The response says whether anything changed."),
}

func (s *server) rebuildProjection(c *call) error {
	force := c.query.boolean("force", false)
	if c.query.err != nil {
		return c.query.err
	}
	return s.projectionHandler(func(a *async.Service, ctx context.Context, name, actor string) (bool, error) {
		return a.Rebuild(ctx, name, actor, force)
	})(c)
}

// projectionHandler wraps a function that changes a projection's state in an HTTP handler.
func (s *server) projectionHandler(do func(*async.Service, context.Context, string, string) (bool, error)) func(*call) error {
	return func(c *call) error {
		var none struct{}
		if err := c.decodeBody(&none); err != nil {
			return err
		}
		changed, err := do(s.Async, c.ctx(), c.nameParam(), c.actor)
		if err != nil {
			return err
		}
		return c.respond(http.StatusOK, api.ProjectionResult{Changed: changed})
	}
}
