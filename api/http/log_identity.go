package httpapi

import (
	"net/http"
	"strings"

	"leat/api"
	"leat/eventstore/domain"
)

var getLogIdentityDoc = operation{
	id: "getLogIdentity", cacheable: true, summary: "Get the ID and the name of the log, and whether the database is a copy",
	responses: okResponses[api.LogIdentity]("The identity of the log."),
}

func (s *server) getLogIdentity(c *call) error {
	identity, err := s.Queries.LogIdentity(c.ctx())
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.LogIdentity(identity))
}

var nameLogDoc = operation{
	id: "nameLog", summary: "Give the log a name, such as production",
	bodies:    jsonBody[api.LogName](),
	responses: okResponses[api.LogIdentity]("The identity of the log."),
}

func (s *server) nameLog(c *call) error {
	var wire api.LogName
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	if err := s.Commands.NameLog(c.ctx(), c.actor, wire.Name); err != nil {
		return err
	}
	return s.getLogIdentity(c)
}

// logIDParameter stands in for the header Leat-Log, which a browser cannot send with a WebSocket or an EventSource.
var logIDParameter = queryParameter[string]("log", "ID of the log that the offset or position belongs to; if the broker serves another log, the response is wrong_log")

// checkLogID refuses a request whose receipts, offsets or cursor belong to another log. A publish is exempt, because
// its causes may.
func (c *call) checkLogID() (err error) {
	text := c.r.Header.Get(api.LogHeader)
	if !c.op.ignoresUnknownQuery && c.query.has(logIDParameter.name) {
		text = c.query.nonEmptyText(logIDParameter.name)
	}
	if text != "" {
		if c.requestedLogID, err = domain.ParseLogID(text); err != nil {
			return domain.NewError(domain.InvalidRequest, "The log of the request %v.", err)
		}
	}
	if c.op.id == publishDoc.id {
		return nil
	}
	if c.query.has("cursor") {
		if c.query.raw["cursor"][0], err = c.stripCursorLogID(c.query.text("cursor")); err != nil {
			return err
		}
	}
	return c.servedLogID.Check("The request", c.requestedLogID)
}

// cursorWithLogID ties the cursor of a query to this log.
func (c *call) cursorWithLogID(next string) string {
	if next == "" || c.servedLogID == "" {
		return next
	}
	return next + "@" + string(c.servedLogID)
}

// stripCursorLogID undoes cursorWithLogID. The cursors of earlier releases name no log.
func (c *call) stripCursorLogID(text string) (string, error) {
	next, suffix, _ := strings.Cut(text, "@")
	if log, err := domain.ParseLogID(suffix); err == nil && next != "" {
		return next, c.servedLogID.Check("The cursor", log)
	}
	return text, nil
}
