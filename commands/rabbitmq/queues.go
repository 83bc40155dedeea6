package rabbitmq

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"leat/eventstore/spec"
)

const (
	classic = "classic"
	quorum  = "quorum"
	stream  = "stream"

	queueTypeKey         = "x-queue-type"
	alternateExchangeKey = "alternate-exchange"
	delayedTypeKey       = "x-delayed-type"

	commonArguments = `queue-type expires message-ttl dead-letter-exchange dead-letter-routing-key max-length max-length-bytes
		overflow single-active-consumer queue-leader-locator `
	classicKeys = "queue-mode queue-master-locator ha-mode ha-params ha-sync-mode ha-promote-on-shutdown ha-promote-on-failure "
	quorumKeys  = "delivery-limit dead-letter-strategy max-in-memory-length max-in-memory-bytes target-group-size "
	streamKeys  = "max-age stream-max-segment-size-bytes initial-cluster-size "
)

// queueTypes follows the capabilities of RabbitMQ 4's queue types.
var queueTypes = map[string]struct {
	applyTo               string   // the apply-to value with which a policy selects this queue type
	comparedArguments     []string // arguments that must match on redeclaration, without the x- prefix
	unsupportedPolicyKeys []string // policy keys that this queue type does not support
}{
	classic: {
		"classic_queues",
		strings.Fields(commonArguments + "max-priority queue-mode queue-version queue-master-locator"),
		strings.Fields(quorumKeys + streamKeys),
	},
	quorum: {
		"quorum_queues",
		strings.Fields(commonArguments + "delivery-limit dead-letter-strategy max-in-memory-length max-in-memory-bytes quorum-initial-group-size"),
		strings.Fields(classicKeys + streamKeys),
	},
	stream: {
		"streams",
		strings.Fields("queue-type max-length-bytes queue-leader-locator " + streamKeys),
		strings.Fields(classicKeys + quorumKeys + "expires message-ttl dead-letter-exchange dead-letter-routing-key max-length overflow"),
	},
}

// QueueType returns the queue type given by the x-queue-type argument, or "classic" if there is none.
func QueueType(arguments map[string]any) string {
	kind, _ := arguments[queueTypeKey].(string)
	return cmp.Or(kind, classic)
}

// Inequivalent returns the first argument in which a declaration differs from the current one, or "". As in RabbitMQ,
// arguments without a meaning for this type of queue or exchange are not compared.
func Inequivalent(exchange bool, received, current map[string]any) string {
	prefix := ""
	names := []string{alternateExchangeKey, delayedTypeKey}
	if !exchange {
		if QueueType(received) != QueueType(current) {
			return queueTypeKey
		}
		prefix = "x-"
		names = queueTypes[QueueType(current)].comparedArguments
	}
	for _, name := range names {
		if name = prefix + name; name != queueTypeKey && !reflect.DeepEqual(received[name], current[name]) {
			return name
		}
	}
	return ""
}

// temporaryQueueIdleTimeout is the idle timeout of an exclusive or auto-delete queue, which deletes it if its broker was killed. A
// live connection marks the queue as used four times per timeout.
const temporaryQueueIdleTimeout = spec.Duration(40 * time.Second)

// Declaration is what a client or a definitions file says about a queue or an exchange.
type Declaration struct {
	Address
	Arguments             map[string]any // integers are int64
	AutoDelete, Exclusive bool
}

// Translation is the Leat channel configuration that corresponds to an AMQP queue or exchange declaration.
type Translation struct {
	Kind     string           // of the channel; "" is a queue
	Settings spec.PolicyPatch // the channel's settings, except DeadLetterTo
	Fallback Address          // dead-letter or alternate exchange, or dead-letter queue; zero for none
	Policy   string           // name of the policy that applies
	// PolicyArguments has the policy's values that Settings cannot express, as a JSON object, or is empty.
	// leat_core.amqp_argument reads them.
	PolicyArguments string
}

// Definition returns the definition of the policy that applies to a declaration. Do not modify it.
func (v VHost) Definition(d Declaration) map[string]any {
	return v.policyOf(d.Address, QueueType(d.Arguments)).definition
}

// Translate combines a declaration with the policy that applies to it. Invalid arguments count as absent.
func (v VHost) Translate(d Declaration) Translation {
	kind := QueueType(d.Arguments)
	p := v.policyOf(d.Address, kind)
	if d.Exchange {
		t := Translation{Kind: spec.Exchange, Policy: p.name}
		to, own := d.Arguments[alternateExchangeKey].(string)
		if !own {
			to, _ = p.definition[alternateExchangeKey].(string)
		}
		if to != "" && to != d.Name {
			t.Fallback = Address{d.VHost, to, true}
		}
		return t
	}
	arguments := p.merge(d.Arguments, kind)
	channel, fallback, _ := Queue(d.VHost, arguments)
	t := Translation{Kind: channel.Kind, Settings: channel.Policy, Policy: p.name}
	t.PolicyArguments = string(policyArguments(d.Arguments, arguments))
	if to, _ := arguments["x-dead-letter-exchange"].(string); fallback != "" && to != "" {
		t.Fallback = Address{d.VHost, to, true}
	} else if fallback != "" {
		t.Fallback = Address{d.VHost, strings.TrimPrefix(fallback, Prefix(d.VHost)), false}
	}
	if (d.Exclusive || d.AutoDelete) && t.Settings.DeleteAfter == nil { // set an idle timeout, so that other brokers delete the queue if the owning broker dies
		t.Settings.DeleteAfter = new(temporaryQueueIdleTimeout)
	}
	return t
}
