package amqp_test

import (
	"maps"
	"slices"

	rabbit "github.com/rabbitmq/amqp091-go"
)

// The generated calls avoid the known differences from RabbitMQ that docs/reference/amqp.md and doc.go list. Comments
// that begin with "Differs" name the difference that is avoided.

const (
	streamQueue = "log"
	classic     = "classic"
	quorum      = "quorum"
)

// The queue and exchange names that the generated calls use.
var (
	// Sinks are queues that never fill up, so they can be bound to any exchange. Two are deliberately named to collide
	// with the Leat channel names of other queues or exchanges.
	sinks = []string{"plain", "x.plain", "fanout.exchange", "dead", "urgent", "mine", "while", "single", streamQueue}
	// These queues drop, reject or dead-letter messages by themselves. Only the exchange "front" routes to them, and
	// dead letters go only to "tail". Differs from RabbitMQ: in Leat, a full queue accepts dead letters, and dead
	// letters that cycle are kept.
	bounded = []string{"short", "full", "brief", "retry", "tail"}
	queues  = slices.Concat(sinks, bounded)
	// An exchange is bound only to later exchanges in this list. Differs from RabbitMQ: Leat's exchange bindings cannot
	// form a cycle.
	exchanges = []string{"front", "direct", "amq.topic", "fanout", "topic", "headers", "spare"}
	policies  = []string{"one", "two", "three"}
)

const tenYears = "(int64)315360000000" // the longest TTL that RabbitMQ accepts

// harmless lists argument values that are safe to set on any classic or quorum queue.
var harmless = map[string][]any{
	"message-ttl":      {3_600_000, "(int32)2147483647", "(uint32)4294967295", tenYears},
	"expires":          {3_600_000, "(int32)3600000", tenYears},
	"max-length":       {"(int16)32767", "(uint16)65535", 1 << 40, "(int64)9223372036854775807"},
	"max-length-bytes": {1 << 40, "(int64)9223372036854775807"},
}

// invalid has arguments and policy keys that no queue accepts.
var invalid = []rabbit.Table{
	{"message-ttl": "soon"},
	{"message-ttl": "1000"},
	{"message-ttl": -1},
	{"message-ttl": "(float64)1.5"},
	{"message-ttl": true},
	{"expires": 0},
	{"expires": "(int8)-1"},
	{"max-length": -1},
	{"max-length": "3"},
	{"max-length-bytes": -1},
	{"max-length": []any{}},
	{"overflow": "burst"},
	{"overflow": ""},
	{"overflow": 1},
	{"dead-letter-exchange": 1},
	{"dead-letter-exchange": "fanout", "dead-letter-routing-key": 1},
	{"max-priority": 256},
	{"max-priority": -1},
	{"max-priority": "high"},
	{"queue-type": "heap"},
	{"queue-type": 1},
	{"single-active-consumer": "yes"},
	{"single-active-consumer": 1},
}

// some picks up to two random keys of the map, each with one of its candidate values.
func (r *round) some(from map[string][]any) rabbit.Table {
	drawn := rabbit.Table{}
	for range r.IntN(3) {
		key := of(r, slices.Sorted(maps.Keys(from))...)
		drawn[key] = of(r, from[key]...)
	}
	return drawn
}

func (r *round) deadLetters(queue string) rabbit.Table {
	route := of(r, [][]string{
		{},
		{},
		{"fanout"},
		{"fanout"},
		{"direct", "a"},
		{"direct"},
		{"topic", ""},
		{"topic", "a.b"},
		{"amq.topic"},
		{"headers"},
		{"missing"},
		{"", "plain"},
		{"", "x.plain"},
		{"", "dead"},
		{"", "tail"},
		{"", streamQueue},
		{"", ""},
		{""},
	}...)
	if len(route) == 0 || r.copies && slices.Equal(route, []string{""}) || queue == "full" && len(route) == 1 || queue == "tail" && (len(route) == 1 || route[0] != "" || route[1] == "tail") {
		return rabbit.Table{}
	}
	if len(route) == 1 {
		return rabbit.Table{"dead-letter-exchange": route[0]}
	}
	return rabbit.Table{"dead-letter-exchange": route[0], "dead-letter-routing-key": route[1]}
}

// limit picks a maximum queue length small enough to be reached, with one of the given overflow modes. Differs from
// RabbitMQ: Leat's quorum queues start rejecting publishes exactly at their limit.
func (r *round) limit(overflows ...string) rabbit.Table {
	drawn := of(r, rabbit.Table{"max-length": of[any](r, 0, 1, "(int8)2", "(uint8)3")}, rabbit.Table{"max-length-bytes": of(r, 0, 1, 3, 7)})
	if overflow := of(r, overflows...); overflow != "" {
		drawn["overflow"] = overflow
	}
	return drawn
}

func (r *round) declareQueue(at place) call {
	made, arguments := call{Do: "queue.declare", Queue: at.queue, With: "durable"}, r.some(harmless)
	maps.Copy(arguments, r.deadLetters(at.queue))
	if r.kinds[at] == classic {
		made.With = of(r, "durable", "durable", "")
		maps.Copy(arguments, r.some(map[string][]any{"queue-mode": {"lazy"}, "queue-version": {2}, "unknown": {1, "a"}, "single-active-consumer": {false}}))
	}
	switch at.queue {
	case "urgent": // Differs from RabbitMQ: Leat's drop-head ignores priority, so this queue never fills up.
		arguments["max-priority"] = of[any](r, 0, 1, "(int8)9", "(int32)12", "(uint8)255")
	case "mine":
		made.With = of(r, "exclusive", "exclusive,durable")
	case "while":
		made.With = "autoDelete"
	case "single":
		arguments["single-active-consumer"] = true
	case streamQueue:
		arguments = r.some(map[string][]any{"max-age": {"7D", "1Y", "3600s"}, "max-length-bytes": {1 << 30}, "stream-max-segment-size-bytes": {1 << 20}})
	case "short", "tail":
		if overflows := []string{"", "drop-head"}; r.IntN(4) > 0 {
			if r.kinds[at] == classic && at.queue == "short" {
				overflows = append(overflows, "reject-publish", "reject-publish-dlx")
			}
			maps.Copy(arguments, r.limit(overflows...))
		}
	case "full":
		maps.Copy(arguments, r.limit("reject-publish", "reject-publish-dlx"))
	case "brief":
		arguments["message-ttl"] = of[any](r, 0, "(int8)0", 1, 3_600_000)
	case "retry":
		if r.kinds[at] == quorum {
			maps.Copy(arguments, r.some(map[string][]any{"delivery-limit": {r.minLimit, 1, "(int8)2"}}))
		}
	}
	if r.kinds[at] != r.defaults[at.vhost] || r.IntN(2) == 0 {
		arguments["queue-type"] = r.kinds[at]
	}
	if made.Arguments = withX(arguments); r.kinds[at] == quorum {
		made.With += "," + quorum // tells the test client that this is a quorum queue
	}
	return made
}

func withX(definition rabbit.Table) rabbit.Table {
	arguments := rabbit.Table{}
	for key, value := range definition {
		arguments["x-"+key] = value
	}
	return arguments
}

// redeclareQueue generates another declaration of a queue, usually identical to the first.
func (r *round) redeclareQueue(at place) call {
	made := r.declared[at]
	switch n := r.IntN(20); {
	case n < 5:
		made = r.declareQueue(at)
	case n < 7 && r.defaults[at.vhost] == classic: // Differs from RabbitMQ: Leat accepts arguments and flags meant for another queue type.
		made.Arguments = of(r, withX(of(r, invalid...)), withX(of(r, invalid...)), withX(of(r, invalid...)), of(r,
			rabbit.Table{"x-dead-letter-routing-key": "plain"}, rabbit.Table{"x-message-ttl": "(int64)315360000001"},
			rabbit.Table{"x-expires": "(int64)315360000001"}, rabbit.Table{"x-message-ttl": "(float64)1000"}))
	case n == 7 && r.kinds[at] == classic:
		made.With = r.flags("durable", "exclusive", "autoDelete")
	case n == 8:
		made.Queue = "amq.own"
	}
	return made
}

func (r *round) declareExchange(name string) call {
	made := call{Do: "exchange.declare", Exchange: name, Type: name, With: "durable"}
	switch name {
	case "front":
		made.Type = "fanout"
	case "amq.topic":
		made.Type = "topic"
	case "direct":
		made.Arguments = of(r, rabbit.Table{"alternate-exchange": "spare"}, rabbit.Table{"alternate-exchange": "spare", "other": 1}, nil)
	case "spare":
		made.Type, made.With = "fanout", "autoDelete"
	}
	switch r.IntN(40) {
	case 0:
		made.Type = "heap"
	case 1:
		made.With = "internal"
	case 2:
		made.Exchange = "amq.own"
	}
	return made
}

// policy generates a random policy. Priorities are distinct, because RabbitMQ breaks ties arbitrarily.
func (r *round) policy() call {
	n := r.IntN(len(policies))
	made := call{
		Do: "policy.put", Policy: policies[n], Count: 10*(r.IntN(3)-1) + n, Arguments: r.some(harmless),
		Type: of(r, "all", "all", "queues", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"),
		Key:  of(r, "^(?!tail|full)", `^x\.`, "plain$", "^(dead|urgent|direct|topic)$", "(?i)PLAIN|Headers", `^[[:lower:]]{5}$`),
	}
	switch r.IntN(12) {
	case 0, 1:
		return call{Do: "policy.delete", Policy: made.Policy}
	case 2:
		made.Arguments = of(r, invalid...)
	case 3:
		made.Key, made.Arguments["overflow"] = "(", "drop-head"
	case 4, 5:
		made.Key, made.Type, made.Arguments = "^short$", "classic_queues", r.limit("", "drop-head", "reject-publish", "reject-publish-dlx")
		maps.Copy(made.Arguments, r.deadLetters("short"))
		r.rejecting = r.rejecting || made.Arguments["overflow"] != nil
	case 6:
		made.Key, made.Arguments = "^(short|tail|full)$", r.limit("")
	case 7:
		made.Key, made.Arguments = "^brief", r.deadLetters("brief")
		made.Arguments["message-ttl"] = of(r, 0, 1)
	case 8:
		made.Key, made.Arguments["delivery-limit"] = of(r, "^retry$", "^retry"), of(r, r.minLimit, 1, 2)
	case 9:
		made.Arguments["alternate-exchange"] = "spare"
	default:
		maps.Copy(made.Arguments, r.deadLetters(""))
		maps.Copy(made.Arguments, of(r, rabbit.Table{"queue-mode": "lazy"}, rabbit.Table{"max-age": "7D"}, rabbit.Table{"queue-version": 2}))
	}
	return made
}

func (r *round) bind(at place) call {
	made := call{Do: "queue.bind", Queue: at.queue, Exchange: of(r, exchanges...), Key: of(r, "", "a", "a.*", "a.#", "#", "*.b", "b")}
	switch {
	case r.IntN(6) == 0 || at.queue == "brief":
		from := r.IntN(len(exchanges) - 1)
		made.Do, made.Queue, made.Source, made.Exchange = "exchange.bind", "", exchanges[from], of(r, exchanges[from+1:]...)
	case slices.Contains(bounded, at.queue):
		made.Exchange = "front"
	}
	if made.Source == "headers" || made.Source == "" && made.Exchange == "headers" { // Differs from RabbitMQ: Leat merges bindings that differ only in unused arguments.
		made.Key = of(r, "", "a")
		made.Arguments = of(r, []rabbit.Table{
			{"x-match": "all", "a": 1, "b": "x"},
			{"x-match": "any", "a": 1, "b": "x"},
			{"a": 2},
			{"b": nil},
			{"b": true},
			{},
			{"x-match": "any-with-x", "x-own": 1},
			{"x-match": "some"},
			{"x-match": 1},
		}...)
	}
	return made
}
