package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// authorizeEntry checks that the caller may make messages of source enter target in this way.
func (s *server) authorizeEntry(c *call, way entry.Way, source, target string) error {
	return way.Check(func(need access.Right, channel string) error { return s.authorize(c, need, channel) }, source, target)
}

// authorizeEntryHidingNames is authorizeEntry for channels that were looked up, not named in the request.
func (s *server) authorizeEntryHidingNames(c *call, way entry.Way, source, target string) error {
	return way.Check(func(need access.Right, channel string) error { return s.authorizeHidingNames(c, need, channel) }, source, target)
}

// refusalIfNew returns the refusal of a new route, if there is one, in place of the error by which a declaration with MustExist
// says that it would be new.
func refusalIfNew(refusal, err error) error {
	if refusal != nil && errors.Is(err, &domain.Error{Code: domain.ChannelNotFound}) {
		return refusal
	}
	return err
}

// authorizeRepublish checks the rights to start a republish. A caller who may not publish to a queue can still recall its
// messages, but then the copies must not follow its links. That does not hold for a stream, where a copy is a new fact
// for every reader, or for an exchange, which has nothing but links.
func (s *server) authorizeRepublish(c *call, source, target string) (skipLinks bool, err error) {
	refusal := s.authorizeEntry(c, entry.Republish, source, target)
	if refusal == nil || source != target || !eventstore.IsName(target) {
		return false, refusal
	}
	if err := s.authorizeEntry(c, entry.Recall, source, target); err != nil {
		return false, err
	}
	found, err := s.Commands.Declared(c.ctx(), target)
	if err == nil && found.Kind != spec.Queue {
		err = refusal
	}
	return true, err
}

// authorizeResume checks the rights to continue a republish, whose copies go where they went before.
func (s *server) authorizeResume(c *call, r *eventstore.Republish) error {
	refusal := s.authorizeEntryHidingNames(c, entry.Republish, r.Source, r.Target)
	if refusal == nil || r.Source != r.Target {
		return refusal
	}
	if err := s.authorizeEntryHidingNames(c, entry.Recall, r.Source, r.Target); err != nil || r.SkipLinks {
		return err
	}
	// An earlier release or another user began it. It still stays within a queue that has no links.
	found, err := s.Commands.Declared(c.ctx(), r.Target)
	if err != nil {
		return err
	}
	links, _, err := s.Queries.Links(c.ctx(), queries.LinksFilter{Source: r.Target, Limit: 1})
	if err == nil && (found.Kind != spec.Queue || len(links) > 0) {
		return refusal
	}
	return err
}

// authorizeDeadLetterRoute checks a patch that may redirect a queue's dead letters. Their routing key selects the links of their
// target, so it needs the same rights as choosing the target.
func (s *server) authorizeDeadLetterRoute(c *call, p *api.PolicyPatch) error {
	if p.DeadLetterKey == nil && p.DeadLetterTo == nil || s.hasRight(c, entry.DeadLetter.Target(), "") && s.hasRight(c, entry.ReadSource, c.nameParam()) {
		return nil
	}
	queue, err := s.Queries.Channel(c.ctx(), c.nameParam())
	if err != nil {
		return err
	}
	var amqp api.AMQPSpec
	_ = json.Unmarshal(queue.AMQP, &amqp) // fails only if the queue has no AMQP attributes
	to := *cmp.Or(p.DeadLetterTo, &queue.DeadLetterTo)
	key := *cmp.Or(p.DeadLetterKey, &queue.DeadLetterKey)

	if to != "" && to != queue.DeadLetterTo {
		if err := s.authorizeEntry(c, entry.DeadLetter, queue.Name, to); err != nil {
			return err
		}
	}
	// Without either setting, the arguments apply again, and they may send each dead letter to the queue that its own key names.
	byKey := rabbitmq.DeadLettersByKey(rabbitmq.ParseArguments(amqp.Arguments)) || rabbitmq.DeadLettersByKey(rabbitmq.ParseArguments(amqp.PolicyArguments))
	if byKey && to+key == "" && queue.DeadLetterTo+queue.DeadLetterKey != "" {
		return s.authorizeEntry(c, entry.DeadLetter, queue.Name, "")
	}
	// A dead-letter exchange counts even while it is not connected, because declaring it connects it.
	for _, target := range []string{amqp.Fallback, to} {
		if key != queue.DeadLetterKey && target != "" && err == nil {
			err = s.authorizeEntry(c, entry.DeadLetter, queue.Name, target)
		}
	}
	return err
}

// authorizeDeclaredRoutes checks the settings and AMQP attributes that say where a channel's dead letters or unroutable
// messages go.
func (s *server) authorizeDeclaredRoutes(c *call, way entry.Way, declared api.ChannelSpec) error {
	a := cmp.Or(declared.AMQP, &api.AMQPSpec{})
	for _, target := range []string{*cmp.Or(declared.Policy.DeadLetterTo, new("")), a.Fallback} {
		if target == "" {
			continue
		}
		if err := s.authorizeEntry(c, way, c.nameParam(), target); err != nil {
			return err
		}
	}
	// Without an exchange, the routing key would apply to whichever exchange a policy names later.
	arguments := rabbitmq.ParseArguments(a.Arguments)
	_, hasExchange := arguments["x-dead-letter-exchange"].(string)
	loneKey := arguments["x-dead-letter-routing-key"] != nil && !hasExchange
	if loneKey || len(a.PolicyArguments) > 0 || rabbitmq.DeadLettersByKey(arguments) {
		return s.authorizeEntry(c, way, c.nameParam(), "")
	}
	return nil
}
