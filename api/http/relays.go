package httpapi

import (
	"net/http"

	"leat/api"
	"leat/commands"
	"leat/queries"
)

var listRelaysDoc = operation{
	id: "listRelays", cacheable: true, summary: "List relays by name, with the numbers of moved and waiting rows",
	responses: okResponses[api.RelayList]("All relays."),
}

func (s *server) listRelays(c *call) error {
	relays, err := s.Queries.Relays(c.ctx())
	if err != nil {
		return err
	}
	list := api.RelayList{Relays: make([]api.Relay, len(relays))}
	for i := range relays {
		list.Relays[i] = relayOf(&relays[i])
	}
	return c.respond(http.StatusOK, list)
}

var declareRelayDoc = operation{
	id: "declareRelay", summary: "Declare a relay (idempotent)",
	bodies: jsonBody[api.RelaySpec](),
	responses: []responseSpec{
		jsonResponse[api.Relay](http.StatusCreated, "The relay did not exist before."),
		jsonResponse[api.Relay](http.StatusOK, "The relay exists with these settings."),
	},
}

func (s *server) declareRelay(c *call) error {
	var spec api.RelaySpec
	if err := c.decodeBody(&spec); err != nil {
		return err
	}
	wanted, err := commands.RelaySpecOf(c.nameParam(), spec)
	if err != nil {
		return err
	}
	created, err := s.Commands.DeclareRelay(c.ctx(), c.actor, wanted)
	if err != nil {
		return err
	}
	if !created {
		return s.getRelay(c)
	}
	return s.respondWithRelay(c, http.StatusCreated)
}

var getRelayDoc = operation{
	id: "getRelay", summary: "Get a relay",
	responses: okResponses[api.Relay]("The relay."),
}

func (s *server) getRelay(c *call) error { return s.respondWithRelay(c, http.StatusOK) }

func (s *server) respondWithRelay(c *call, status int) error {
	c.mayHaveCommitted = true
	relay, err := s.Queries.Relay(c.ctx(), c.nameParam())
	if err != nil {
		return err
	}
	return c.respond(status, relayOf(&relay))
}

var deleteRelayDoc = operation{
	id: "deleteRelay", summary: "Delete a relay and its offset; the table and the channel stay",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The relay is deleted."}},
}

func (s *server) deleteRelay(c *call) error {
	if err := s.Commands.DeleteRelay(c.ctx(), c.actor, c.nameParam()); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var skipRelayDoc = operation{
	id: "skipRelay", summary: "Skip the next row if its channel rejects it; a relay that deletes rows also deletes this one",
	bodies:    jsonBody[api.RelaySkip](),
	responses: okResponses[api.Relay]("The relay as it is now."),
}

func (s *server) skipRelay(c *call) error {
	var skip api.RelaySkip
	if err := c.decodeBody(&skip); err != nil {
		return err
	}
	if err := s.Commands.SkipRelay(c.ctx(), c.actor, c.nameParam(), skip.Offset); err != nil {
		return err
	}
	return s.getRelay(c)
}

func relayOf(r *queries.Relay) api.Relay {
	return api.Relay{
		Relay: r.Name, Table: r.Table, Channel: r.Channel, Key: r.Key, Delete: r.Remove, Every: api.Duration(r.Every),
		Moved: r.Moved, MovedAt: utcOrNil(r.MovedAt), Lag: r.Lag, RestoredAt: utcOrNil(r.RestoredAt),
		Failure: r.Failure, FailedAt: utcOrNil(r.FailedAt), DeclaredAt: r.DeclaredAt.UTC(),
	}
}
