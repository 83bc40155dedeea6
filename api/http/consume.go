package httpapi

import (
	"context"
	"net/http"
	"reflect"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore/domain"
)

var consumeDoc = operation{
	id: "consume", summary: "Consume a queue: the broker pushes its messages over a WebSocket", servesWebSocket: true, description: consumeDescription,
	query: []parameter{
		queryParameter[int]("prefetch", "how many deliveries may be outstanding, 1 to 65535; default 100"),
		queryParameter[string]("lease", "lease of each delivery, such as 30s; default: the lease of the queue's policy"),
		queryParameter[string]("consumer", "name of the consumer in the log; default: the Leat-Client header, or else the remote host"),
		queryParameter[[]string]("routingKeys", "only messages with this routing key (repeatable)"),
		queryParameter[bool]("exclusive", "whether the queue takes no other consumer, at any broker, while this one is connected"),
		queryParameter[bool]("single", "whether the consumer gets messages only when all single consumers that came earlier, to any broker, have left"),
		queryParameter[int]("priority", "a broker gives messages to its waiting consumers with the highest priority first; default 0"),
		ticketParameter,
	},
	responses: []responseSpec{{http.StatusSwitchingProtocols, "A WebSocket that carries frames.", nil, ""}},
	webSocketFrameTypes: []reflect.Type{
		reflect.TypeFor[api.ConsumingFrame](), reflect.TypeFor[api.DeliveriesFrame](), reflect.TypeFor[api.SettledFrame](),
		reflect.TypeFor[api.HeartbeatFrame](), reflect.TypeFor[api.ErrorFrame](), reflect.TypeFor[api.RevokedFrame](), reflect.TypeFor[api.FlowFrame](),
		reflect.TypeFor[api.SettleFrame](), reflect.TypeFor[api.NackFrame](), reflect.TypeFor[api.ExtendFrame](), reflect.TypeFor[api.WorkingFrame](),
	},
}

// consumeDescription is the OpenAPI description of the consume protocol, beyond its parameters and schemas.
var consumeDescription = "Every frame is a JSON object in a text message. The broker first sends a ConsumingFrame. After it come " +
	"DeliveriesFrames with messages, as many as prefetch allows, and a HeartbeatFrame after 15 s without messages. " +
	"When the queue is paused, a HeartbeatFrame with paused asks the client to release the deliveries that it has not begun. " +
	"The response to each settlement is a SettledFrame with its id. An ErrorFrame with an id says that the settlement with this id was refused, " +
	"or has to be repeated. An ErrorFrame without an id and without close says that the broker cannot deliver at the moment; " +
	"it resumes automatically. The client sends SettleFrame (ack, release), NackFrame and ExtendFrame, and may send WorkingFrame, FlowFrame and HeartbeatFrame. " +
	"Its frames have at most 1 MiB. The broker responds to settlements of one type in order.\n\n" +
	"A delivery is outstanding until it is settled or its lease ends. When the connection ends, the broker releases all outstanding " +
	"deliveries at once: other consumers get the messages, and the attempt does not count. Those that a WorkingFrame has started " +
	"are the exception: they fail with the error class ConsumerLost, or keep their leases if the broker has ended the connection. Consumers of a queue at one broker get " +
	"equal shares of the messages.\n\n" +
	"If the broker refuses the request, it sends an ErrorFrame and closes the connection. Only a page of a forbidden origin gets " +
	"the status 403 instead.\n\n" + describeCloseCodes()

// defaultPrefetch is how many deliveries may be outstanding if the request does not say.
const defaultPrefetch = 100

// consume pushes the messages of a queue over a WebSocket.
func (s *server) consume(c *call) error {
	q := &c.query
	request := commands.ConsumeRequest{
		Queue: c.nameParam(), Consumer: q.nonEmptyText("consumer"), Client: c.r.RemoteAddr, Prefetch: defaultPrefetch,
		Lease: q.duration("lease"), RoutingKeys: q.raw["routingKeys"],
		Exclusive: q.boolean("exclusive", false), Single: q.boolean("single", false), Priority: int(q.number("priority")),
	}
	if q.has("prefetch") {
		request.Prefetch = int(q.numberUpTo("prefetch", 65_535))
	}
	if q.err != nil {
		return q.err
	}
	var err error
	if request.Consumer, err = c.consumerActor(request.Consumer); err != nil {
		return err
	}
	if lostItsUpgrade(c.r) {
		return errUpgradeLost
	}
	if !ws.IsUpgrade(c.r) {
		return domain.NewError(domain.InvalidRequest, "This address serves WebSockets only. To take messages without one, POST to %s.", "/v1/queues/{name}/poll")
	}
	return s.serveWebSocket(c, func(life context.Context, done func(ws.Summary)) error {
		return s.webSockets.Consume(life, c.w, c.r, request, done)
	})
}

const releaseConsumerDescription = "The consumer may be connected to any broker. The attempts do not count. " +
	"The response is not_found if the consumer has neither a connection nor messages. "

var releaseConsumerDoc = operation{
	id: "releaseConsumer", summary: "Release all messages of a consumer, so that other consumers get them",
	description: releaseConsumerDescription + "The consumer gets no messages for 10 s, unless it acks one.",
	bodies:      jsonBody[api.RelieveRequest](), responses: okResponses[api.RelieveResult]("What the consumer had."),
}

var disconnectConsumerDoc = operation{
	id: "disconnectConsumer", summary: "Disconnect a consumer, and release all its messages",
	description: releaseConsumerDescription + "A WebSocket ends with consumer_disconnected, after which clients do not reconnect. An AMQP consumer is cancelled. " +
		"The channel may also be a stream, and the consumer a member of its points. Its partitions then go to the other members.",
	bodies: jsonBody[api.RelieveRequest](), responses: okResponses[api.RelieveResult]("What the consumer had."),
}

func (s *server) releaseConsumer(c *call) error { return s.releaseOrDisconnect(c, false) }

func (s *server) disconnectConsumer(c *call) error { return s.releaseOrDisconnect(c, true) }

func (s *server) releaseOrDisconnect(c *call, disconnect bool) error {
	var body api.RelieveRequest
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	result, err := s.Commands.Relieve(c.ctx(), commands.RelieveRequest{
		Queue: c.nameParam(), Actor: c.actor, Consumer: body.Consumer, Address: body.Address, Disconnect: disconnect,
	})
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.RelieveResult(result))
}
