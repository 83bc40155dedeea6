package httpapi

import (
	"net/http"

	"leat/api"
	"leat/commands"
)

const relieveAbout = "The consumer may be connected to any broker. The attempts do not count. " +
	"The response is not_found if the consumer has neither a connection nor messages. "

var releaseConsumerDoc = operation{
	id: "releaseConsumer", summary: "Release all messages of a consumer, so that other consumers get them",
	description: relieveAbout + "The consumer gets no messages for 10 s, unless it acks one.",
	bodies:      jsonBody[api.RelieveRequest](), responses: ok[api.RelieveResult]("What the consumer had."),
}

var disconnectConsumerDoc = operation{
	id: "disconnectConsumer", summary: "Disconnect a consumer, and release all its messages",
	description: relieveAbout + "A WebSocket ends with consumer_disconnected, after which clients do not reconnect. An AMQP consumer is cancelled.",
	bodies:      jsonBody[api.RelieveRequest](), responses: ok[api.RelieveResult]("What the consumer had."),
}

func (s *server) releaseConsumer(c *call) error { return s.relieve(c, false) }

func (s *server) disconnectConsumer(c *call) error { return s.relieve(c, true) }

func (s *server) relieve(c *call, disconnect bool) error {
	var body api.RelieveRequest
	if err := c.decode(&body); err != nil {
		return err
	}
	result, err := s.Commands.Relieve(c.ctx(), commands.RelieveRequest{
		Queue: c.name(), Actor: c.actor, Consumer: body.Consumer, Address: body.Address, Disconnect: disconnect,
	})
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.RelieveResult(result))
}
