package httpapi

import (
	"net/http"
	"slices"

	"leat/api"
)

func healthDoc(id string) operation {
	return operation{
		id: id, summary: "Check liveness", highTraffic: true,
		responses: okResponses[api.Readiness]("The process is alive."),
	}
}

func (s *server) getLiveness(c *call) error {
	return c.respond(http.StatusOK, api.Readiness{Status: "ok"})
}

var getReadinessDoc = operation{
	id: "readyz", summary: "Check readiness; fails while the database is unavailable, its disk is full, or the queue views are rebuilt", highTraffic: true,
	query: []parameter{
		queryParameter[bool]("verbose", "list all checks; default false"),
		queryParameter[bool]("views", "require the queue views; with false, the broker stays ready during a rebuild, when it can still publish and stream; default true"),
	},
	responses: []responseSpec{
		jsonResponse[api.Readiness](http.StatusOK, "The broker can serve."),
		jsonResponse[api.Readiness](http.StatusServiceUnavailable, "The broker cannot serve now; the checks say why."),
	},
}

func (s *server) getReadiness(c *call) error {
	verbose := c.query.boolean("verbose", false)
	views := c.query.boolean("views", true)
	if c.query.err != nil {
		return c.query.err
	}
	checks := s.Readiness.Ready(c.ctx())
	if slices.ContainsFunc(checks, func(check api.Check) bool { return !check.OK && (views || check.Name != "views") }) {
		c.w.Header().Set("Retry-After", "1")
		return c.respond(http.StatusServiceUnavailable, api.Readiness{Status: "unavailable", Checks: checks})
	}
	response := api.Readiness{Status: "ok"}
	if verbose {
		response.Checks = checks
	}
	return c.respond(http.StatusOK, response)
}
