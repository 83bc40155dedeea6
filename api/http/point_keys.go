package httpapi

import (
	"net/http"

	"leat/api"
	"leat/eventstore/domain"
)

// maxPointKeysBodyBytes has room for 10,000 keys of any length, with JSON's escapes.
const maxPointKeysBodyBytes = 16 << 20

var readPointKeysDoc = operation{
	id: "readPointKeys", summary: "Read the messages from which a key's rows in a read model are rebuilt",
	description: "The clients call this when they rebuild keys: without offsets until they have the key's history, with offsets while they " +
		"hold the lock on them, and with parkedFrom after their commit. It changes nothing.",
	bodies: jsonBody[domain.PointKeysRequest](), responses: okResponses[api.PointKeysPage]("A page of messages, which may be empty although there are more."),
}

func (s *server) readPointKeys(c *call) error {
	var request domain.PointKeysRequest
	if err := c.decodeBodyUpTo(maxPointKeysBodyBytes, &request); err != nil {
		return err
	}
	page, err := s.Queries.PointKeys(c.ctx(), c.nameParam(), c.pathParam("point"), request)
	if err := s.auditPageRead(c, page.Audited, err); err != nil {
		return err
	}
	wire := api.PointKeysPage{KeyRebuild: page.KeyRebuild, Messages: make([]api.StreamMessage, len(page.Messages))}
	for i, m := range page.Messages {
		wire.Messages[i] = api.StreamMessageOf(m)
	}
	return c.respond(http.StatusOK, wire)
}
