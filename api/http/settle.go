package httpapi

import (
	"net/http"
	"time"

	"leat/api"
	"leat/api/internal/wire"
	"leat/commands"
	"leat/eventstore/priority"
)

const settleResponseDoc = "The result for all receipts. Receipts in failed changed nothing."

var ackDoc = operation{
	id: "ack", summary: "Acknowledge messages as processed", highTraffic: true,
	bodies: jsonBody[api.SettleRequest](), responses: okResponses[api.SettleResult](settleResponseDoc),
	example: `{"receipts":["57:12"]}`,

	inputClass: priority.Settlement,
}

func (s *server) ack(c *call) error {
	var body api.SettleRequest
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	result, err := s.Commands.Ack(c.ctx(), c.settleRequest(body.Receipts))
	if err != nil {
		return err
	}
	return s.respondWithSettlement(c, wire.Settled(result))
}

var nackDoc = operation{
	id: "nack", summary: "Negatively acknowledge messages: retry, dead-letter or discard them", highTraffic: true,
	bodies: jsonBody[api.NackRequest](), responses: okResponses[api.SettleResult](settleResponseDoc),
	example: `{"receipts":["57:12"],"reason":"the warehouse does not respond"}`,

	inputClass: priority.Settlement,
}

func (s *server) nack(c *call) error {
	var body api.NackRequest
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	if body.Action == "" {
		body.Action = "retry"
	}
	result, err := s.Commands.Nack(c.ctx(), commands.NackRequest{
		SettleRequest: c.settleRequest(body.Receipts),
		Action:        body.Action,
		Delay:         (*time.Duration)(body.Delay),
		Reason:        body.Reason,
		ErrorClass:    body.ErrorClass,
		Stack:         body.Stack,
	})
	if err != nil {
		return err
	}
	return s.respondWithSettlement(c, wire.Settled(result))
}

var extendDoc = operation{
	id: "extend", summary: "Extend the leases of messages", highTraffic: true,
	bodies: jsonBody[api.ExtendRequest](), responses: okResponses[api.SettleResult](settleResponseDoc),
	example: `{"receipts":["57:12"],"lease":"1m"}`,

	inputClass: priority.Settlement,
}

func (s *server) extend(c *call) error {
	body := api.ExtendRequest{Lease: wire.NoLease}
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	lease, err := wire.Lease(body.Lease)
	if err != nil {
		return err
	}
	result, until, err := s.Commands.Extend(c.ctx(), commands.ExtendRequest{
		SettleRequest: c.settleRequest(body.Receipts), Lease: lease,
	})
	if err != nil {
		return err
	}
	return s.respondWithSettlement(c, wire.Extended(result, until))
}

var releaseDoc = operation{
	id: "release", summary: "Release messages without counting the attempt, at once or after a delay", highTraffic: true,
	bodies: jsonBody[api.ReleaseRequest](), responses: okResponses[api.SettleResult](settleResponseDoc),

	inputClass: priority.Settlement,
}

func (s *server) release(c *call) (err error) {
	var body api.ReleaseRequest
	if err := c.decodeBody(&body); err != nil {
		return err
	}
	var result commands.SettleResult
	if body.Delay == 0 {
		result, err = s.Messages.Release(c.ctx(), c.settleRequest(body.Receipts))
	} else {
		result, err = s.Commands.Snooze(c.ctx(), c.settleRequest(body.Receipts), time.Duration(body.Delay))
	}
	if err != nil {
		return err
	}
	return s.respondWithSettlement(c, wire.Settled(result))
}

var purgeDoc = operation{
	id: "purge", summary: "Remove all ready, delayed and held messages; messages in flight and other dead letters stay",
	bodies: optionalJSONBody[api.PurgeRequest](), responses: okResponses[api.PurgeResult]("The number of removed messages."),
}

func (s *server) purge(c *call) error {
	var req api.PurgeRequest
	if err := c.decodeBody(&req); err != nil {
		return err
	}
	purge := commands.PurgeRequest{Queue: c.nameParam(), Actor: c.actor, ToID: req.ToID}
	if req.DryRun {
		c.op.readOnly = true
		result, err := s.Commands.PreviewRemoval(c.ctx(), purge, nil)
		if err != nil {
			return err
		}
		return c.respond(http.StatusOK, api.PurgeResult{Purged: result.Removed, Held: result.Held, InFlight: result.InFlight, ToID: result.ToID})
	}
	result, err := s.Commands.Purge(c.ctx(), purge)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.PurgeResult{
		Purged: result.Removed, InFlight: result.InFlight, Warning: inFlightWarning(result.InFlight), Event: result.Event,
	})
}

// respondWithSettlement responds with the result of a settlement, and logs rejected receipts.
func (s *server) respondWithSettlement(c *call, result api.SettleResult) error {
	s.logRejectedReceipts(c, result.Failed)
	return c.respond(http.StatusOK, result)
}

func (s *server) logRejectedReceipts(c *call, failed []api.FailedReceipt) {
	if len(failed) > 0 {
		s.logRejectedItems(c, len(failed), failed[0].Code, failed[0].Detail)
	}
}

func (c *call) settleRequest(receipts []string) commands.SettleRequest {
	return commands.SettleRequest{Queue: c.nameParam(), Actor: c.actor, Receipts: receipts}
}
