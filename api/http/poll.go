package httpapi

import (
	"context"
	"math"
	"net/http"
	"time"

	"leat/api"
	"leat/api/internal/wire"
	"leat/commands"
	"leat/eventstore/priority"
)

var pollDoc = operation{
	id: "poll", summary: "Poll a queue and lease its messages, with optional long polling", highTraffic: true,
	bodies:    optionalJSONBody[api.PollRequest](),
	responses: okResponses[api.PollResult]("The messages. The list is empty if no message came in time."),
	example:   `{"max":10,"wait":"5s"}`,

	inputClass: priority.CarriesAcks,
}

// defaultPollMessages is how many messages a poll takes at most, unless the request says.
const defaultPollMessages = 10

// noMax is what a request's max holds before decoding, to distinguish an absent field from any that a caller would send.
const noMax = math.MinInt

func (s *server) poll(c *call) error {
	body := api.PollRequest{Max: noMax, Lease: wire.NoLease}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	if len(body.Ack) == 0 {
		if err := c.admitWithoutAcks(); err != nil {
			return err
		}
	}
	request := commands.PollRequest{
		Queue: c.nameParam(), Consumer: body.Consumer, Max: body.Max,
		Wait: time.Duration(body.Wait), RoutingKeys: body.RoutingKeys,
	}
	if body.Max == noMax { // a caller that has not asked for a batch may not know to release the rest of a key after a failure
		request.Max, request.OnePerKey = defaultPollMessages, true
	} else if body.Max < 1 {
		return invalidFieldError("max", "must be at least 1")
	}
	var err error
	if request.Consumer, err = c.consumerActor(request.Consumer); err != nil {
		return err
	}
	if request.Lease, err = wire.Lease(body.Lease); err != nil {
		return err
	}
	ctx := c.ctx()
	if request.Wait > 0 && c.identity.User != "" { // end a long poll if the user's access is revoked
		held, release := s.Access.Hold(ctx, c.identity, c.requiredRight, c.channel)
		defer release()
		ctx = held
	}
	deliveries, err := s.ackAndPoll(ctx, c, body.Ack, request)
	if err != nil {
		return contextCauseOr(ctx, err)
	}
	err = context.Cause(ctx)
	if err == nil {
		err = c.respond(http.StatusOK, api.PollResult{Deliveries: wire.Deliveries(deliveries), Acked: c.ackResult})
	}
	if len(deliveries) == 0 || err == nil && c.flush() == nil {
		return err
	}
	s.releaseUndelivered(c, request, deliveries)
	return err
}

// ackAndPoll polls, and leaves the result of the acks in c.acked.
func (s *server) ackAndPoll(ctx context.Context, c *call, receipts []string, request commands.PollRequest) ([]commands.Delivery, error) {
	if len(receipts) == 0 {
		return s.Messages.Poll(ctx, request)
	}
	result, err := s.Commands.AckAndPoll(ctx, receipts, request)
	if result.Acked != nil {
		c.ackResult = new(wire.Settled(*result.Acked))
		s.logRejectedReceipts(c, c.ackResult.Failed)
	}
	return result.Deliveries, err
}

// releaseTimeout is the timeout for releasing messages that the client did not get.
const releaseTimeout = 5 * time.Second

// releaseUndelivered releases messages that the client did not get.
func (s *server) releaseUndelivered(c *call, request commands.PollRequest, deliveries []commands.Delivery) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.ctx()), releaseTimeout)
	defer cancel()
	receipts := make([]string, len(deliveries))
	for i := range deliveries {
		receipts[i] = deliveries[i].Receipt.String()
	}
	_, err := s.Messages.Release(ctx, commands.SettleRequest{Queue: request.Queue, Actor: request.Consumer, Receipts: receipts})
	if err != nil {
		s.Logger.WarnContext(ctx, "release messages of a client that has disconnected: they are delivered again when their lease ends",
			"request", requestID(c.r), "queue", request.Queue, "messages", len(deliveries), "error", err)
	}
}
