package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

const maxTransactionParts = 100

var transactDoc = operation{
	id: "transact", summary: "Publish, ack, cancel and commit replication points atomically", highTraffic: true,
	description: "Each part needs the right that its own route needs. A transaction with an ack or a commit is idempotent; " +
		"any other is idempotent if it has messages, all with a dedupId.",
	bodies: jsonBody[api.Transaction](), responses: okResponses[api.TransactionResult]("The transaction is committed."),
	example: `{"publish":[{"channel":"events","messages":[{"payload":{"order":4711}}]}],"ack":[{"queue":"orders","receipts":["57:12"]}]}`,

	inputClass: priority.CarriesAcks,
}

// transactionBody mirrors api.Transaction, but keeps the messages as raw JSON, so that they can be decoded one by one
// within the memory budget.
type transactionBody struct {
	Publish []struct {
		Channel          string            `json:"channel"`
		Messages         []json.RawMessage `json:"messages"`
		ExpectedVersions expectedVersions  `json:"expectedVersions"`
		Calls            []api.OutboxCall  `json:"calls"`
	} `json:"publish"`
	Ack    []api.TransactionAck    `json:"ack"`
	Commit []api.TransactionCommit `json:"commit"`
	Cancel []api.TransactionCancel `json:"cancel"`

	NoAutoCause bool `json:"noAutoCause"`
	Disjoint    bool `json:"disjoint"`
}

// expectedVersions has pointers, so that null is not read as version 0.
type expectedVersions map[string]*int64

// withoutNulls returns the expected versions by routing key, without the null entries. As in a message's expectedVersion
// field, null means no version check.
func (e expectedVersions) withoutNulls() map[string]int64 {
	if len(e) == 0 {
		return nil
	}
	versions := make(map[string]int64, len(e))
	for key, version := range e {
		if version != nil {
			versions[key] = *version
		}
	}
	return versions
}

func (s *server) transact(c *call) error {
	data, err := c.readBody(s.PublishBody)
	if err == nil {
		err = c.memoryAccount.Take(strict.Cost(data))
	}
	var body transactionBody
	if err == nil {
		err = strict.Decode(data, &body)
	}
	if err != nil {
		return err
	}
	if len(body.Publish)+len(body.Ack)+len(body.Commit)+len(body.Cancel) > maxTransactionParts {
		return domain.NewError(domain.BatchTooLarge, "A transaction has at most %d parts.", maxTransactionParts)
	}
	if err := admitTransaction(c, &body); err != nil {
		return err
	}
	t, err := s.parseAcksAndCommits(c, body)
	if err != nil {
		return err
	}
	if t.Cancel, err = s.cancelRequestsOf(c, body); err != nil {
		return err
	}
	if t.Publish, err = s.publishRequestsOf(c, body); err != nil {
		return err
	}
	result, err := s.Commands.Transact(c.ctx(), t)
	if err != nil {
		return err
	}
	wire := api.TransactionResult{Duplicate: result.Duplicate, Publish: make([]api.PublishResult, len(result.Publish))}
	for i, p := range result.Publish {
		wire.Publish[i] = api.PublishResult{Position: p.Position, Messages: []api.Published{}}
		for _, m := range p.Messages {
			wire.Publish[i].Messages = append(wire.Publish[i].Messages, publishedOf(m))
		}
	}
	for _, cancelled := range result.Cancel {
		wire.Cancel = append(wire.Cancel, cancelResultOf(cancelled))
	}
	return c.respond(http.StatusOK, wire)
}

// admitTransaction treats a transaction without acks or commits like any other publish.
func admitTransaction(c *call, body *transactionBody) error {
	if len(body.Ack)+len(body.Commit) > 0 {
		return nil
	}
	if err := c.admitWithoutAcks(); err != nil || len(body.Publish) == 0 {
		return err
	}
	return c.admitPublish()
}

func (s *server) parseAcksAndCommits(c *call, body transactionBody) (t commands.Transaction, err error) {
	t.NoAutoCause, t.Disjoint = body.NoAutoCause, body.Disjoint
	for _, ack := range body.Ack {
		if err := s.authorize(c, access.Consume, ack.Queue); err != nil {
			return t, err
		}
		t.Ack = append(t.Ack, commands.SettleRequest{Queue: ack.Queue, Actor: c.actor, Receipts: ack.Receipts})
	}
	for i, commit := range body.Commit {
		if err := s.authorize(c, access.Consume, commit.Stream); err != nil {
			return t, err
		}
		if commit.Offset == nil {
			return t, invalidFieldError(fmt.Sprintf("commit[%d].offset", i), "must be given: the last one that was processed")
		}
		t.Commit = append(t.Commit, commands.PointCommit{
			Stream: commit.Stream, Point: commit.Point, Actor: c.actor, From: *cmp.Or(commit.From, commit.Offset),
			Last: domain.StreamPosition{Epoch: commit.Epoch, Offset: *commit.Offset}, Lease: commit.Lease, Generation: commit.Generation,
			Reader: commit.Reader,
		})
	}
	return t, nil
}

func (s *server) cancelRequestsOf(c *call, body transactionBody) (requests []commands.CancelRequest, err error) {
	for _, part := range body.Cancel {
		if err := s.authorize(c, access.Recover|access.Cancel, part.Queue); err != nil {
			return nil, err
		}
		requests = append(requests, commands.CancelRequest{Queue: part.Queue, Actor: c.actor, RoutingKey: part.RoutingKey})
	}
	return requests, nil
}

func (s *server) publishRequestsOf(c *call, body transactionBody) (requests []commands.PublishRequest, err error) {
	var all publishBody // all publishes of a transaction share the limits of one publish request
	for i, part := range body.Publish {
		if err := s.authorizeEntry(c, entry.Publish, "", part.Channel); err != nil {
			return nil, err
		}
		before := all.totalMessages
		for n, item := range part.Messages {
			if err := errors.Join(all.checkMessageLimits(c), all.add(decodeMessage(item))); err != nil {
				return nil, err
			}
			if len(all.itemErrors) > 0 {
				e := &all.itemErrors[0]
				e.Index = n
				e.Field = strings.TrimSuffix(fmt.Sprintf("publish[%d].%s", i, e.Field), ".")
				return nil, e
			}
		}
		if err := addCalls(all.messages[before:], part.Calls, i); err != nil {
			return nil, err
		}
		requests = append(requests, commands.PublishRequest{
			Channel: part.Channel, Actor: c.actor, Messages: all.messages[before:], ExpectedVersions: part.ExpectedVersions.withoutNulls(),
			AllowCause: s.causeAuthorizer(c, all.messages[before:]),
		})
	}
	return requests, nil
}

// addCalls tells the messages of a part who has published them to an outbox, and when.
func addCalls(messages []commands.Message, calls []api.OutboxCall, part int) error {
	if len(calls) > 0 && len(calls) != len(messages) {
		return invalidFieldError(fmt.Sprintf("publish[%d].calls", part), "must have one element for each message")
	}
	for n, call := range calls {
		if call.At.IsZero() {
			return invalidFieldError(fmt.Sprintf("publish[%d].calls[%d].at", part, n), "must be given")
		}
		messages[n].Client, messages[n].CalledAt = call.Client, call.At
	}
	return nil
}
