package rabbitmq

import (
	"cmp"
	"encoding/json"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"leat/commands/internal/check"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// ignored are arguments about how RabbitMQ stores and replicates a queue.
var ignored = []string{
	"queue-mode", "queue-version", "queue-master-locator", "queue-leader-locator", "quorum-initial-group-size",
	"quorum-target-group-size", "initial-cluster-size", "stream-max-segment-size-bytes", "stream-filter-size-bytes", "max-in-memory-length",
	"max-in-memory-bytes", "ha-mode", "ha-params", "ha-sync-mode", "ha-sync-batch-size", "ha-promote-on-shutdown", "ha-promote-on-failure",
	"dead-letter-strategy",
}

func (c *converter) queue(q named) {
	about, s := "queue "+q.Name, settings{arguments: c.arguments(q)}
	c.approximate(s.arguments, about)
	channel, fallback := s.queue(q.VHost)
	channel.AMQP = q.attributes(fallback)
	if fallback != "" && c.taken[fallback] {
		channel.Policy.DeadLetterTo = &fallback
	} else if fallback != "" {
		c.note("keeps its dead letters until a client declares their exchange", about)
	}
	for _, invalid := range s.invalid {
		c.note(invalid.Name+" was left out: "+invalid.Rule, about)
	}
	for name := range s.arguments {
		if name = strings.TrimPrefix(name, "x-"); !slices.Contains(ignored, name) {
			c.note(name+" has no equivalent", about)
		}
	}
	c.channel(address{queue, q.VHost, q.Name}, channel)
}

// approximate replaces values that Leat does not support, where omitting them would drop messages earlier.
func (c *converter) approximate(arguments map[string]any, about string) {
	switch limit, _ := arguments["x-delivery-limit"].(int64); {
	case limit > maxDeliveryLimit:
		c.note("delivery-limit is out of range: maxDeliveries is 1000", about)
		arguments["x-delivery-limit"] = int64(maxDeliveryLimit)
	case limit < 0:
		arguments["x-delivery-limit"] = int64(-1)
	}
	if most, _ := arguments["x-max-priority"].(int64); most > check.MaxPriority {
		c.note("max-priority is out of range: priorities are from 0 to 9", about)
	}
	if arguments["x-overflow"] == "reject-publish-dlx" {
		c.note("refuses messages when it is full, without making dead letters of them", about)
		arguments["x-overflow"] = "reject-publish"
	}
}

// arguments merges the arguments of a queue with its policy. Of two limits the lower one wins, and
// otherwise the argument.
func (c *converter) arguments(q named) map[string]any {
	kind, _ := q.Arguments["x-queue-type"].(string)
	kind = cmp.Or(kind, q.Type, "classic")
	class := kind + "_queues"
	if kind == "stream" {
		class = "streams"
	}
	merged := map[string]any{"x-queue-type": kind}
	for name, value := range c.policyOf(q, "queues", class) {
		merged["x-"+name] = integral(value)
	}
	for name, value := range q.Arguments {
		own, isNumber := integral(value).(int64)
		if limit, ok := merged[name].(int64); !ok || !isNumber || uint64(own) < uint64(limit) { // negative is unlimited
			merged[name] = integral(value)
		}
	}
	return merged
}

// integral converts a whole JSON number to int64.
func integral(value any) any {
	if n, ok := value.(float64); ok && n == float64(int64(n)) {
		return int64(n)
	}
	return value
}

// policyOf returns the definition of the matching policy with the highest priority. classes are values of apply-to.
func (c *converter) policyOf(q named, classes ...string) map[string]any {
	best := policy{Priority: math.MinInt}
	for _, p := range c.Policies {
		applies := p.ApplyTo == "" || p.ApplyTo == "all" || slices.Contains(classes, p.ApplyTo)
		if p.VHost != q.VHost || !applies || best.Priority >= p.Priority {
			continue
		}
		matches, err := regexp.MatchString(p.Pattern, q.Name)
		if err != nil {
			c.note("was left out, because its pattern cannot be read", "policy "+p.Name)
		}
		if matches {
			best = p
		}
	}
	return best.Definition
}

// attributes returns what a client has to repeat when it declares the queue or exchange, or nil for the defaults.
func (n named) attributes(fallback string) *spec.AMQPSpec {
	a := spec.AMQPSpec{AutoDelete: n.AutoDelete, Internal: n.Internal}
	if eventstore.IsName(fallback) {
		a.Fallback = fallback
	}
	if n.Durable != nil && !*n.Durable {
		a.Durable = n.Durable
	}
	if len(n.Arguments) > 0 {
		a.Arguments, _ = json.Marshal(n.Arguments) // they were read from JSON
	}
	if reflect.ValueOf(a).IsZero() {
		return nil
	}
	return &a
}
