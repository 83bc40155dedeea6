package amqp_test

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	rabbit "github.com/rabbitmq/amqp091-go"
)

// A round declares a random topology, and then generates random calls, most of them valid in the current state.
type round struct {
	*rand.Rand
	places     [2][]place // the queues of each virtual host
	kinds      map[place]string
	defaults   [2]string // default queue type by virtual host
	quorum     bool      // the round may have quorum queues
	copies     bool      // use CC and BCC. Differs from RabbitMQ: dead letters that keep their key ignore both.
	rejecting  bool      // a generated policy has set the overflow mode, so a full queue may reject publishes
	minLimit   int       // lowest delivery limit; -1 for none
	priorities []uint8
	declared   map[place]call
	bindings   []call
	pending    []call // remaining calls that declare the topology
	calls      int
	last       call // the last publish
}

func of[T any](r *round, values ...T) T { return values[r.IntN(len(values))] }

func (r *round) flags(names ...string) string {
	return strings.Join(slices.DeleteFunc(names, func(string) bool { return r.IntN(4) > 0 }), ",")
}

func newRound(random *rand.Rand) *round {
	r := &round{Rand: random, kinds: map[place]string{}, declared: map[place]call{}, priorities: []uint8{0, 0, 1, 9, 10, 12, 255}}
	if r.quorum = r.IntN(3) == 0; r.quorum { // Differs from RabbitMQ: Leat's quorum queues have strict priorities.
		r.priorities = of(r, []uint8{0}, []uint8{5, 9, 255})
	}
	r.copies, r.minLimit = r.IntN(2) == 0, of(r, -1, 0, 0)
	for vhost, size := range []int{5, 2} {
		add := func(c call) call {
			c.Channel = 4 * vhost
			r.pending = append(r.pending, c)
			return c
		}
		r.defaults[vhost] = r.kind("")
		add(call{Do: "vhost.put", Type: r.defaults[vhost]})
		add(r.policy())
		for _, i := range slices.Concat([]int{0}, r.Perm(len(queues))[:size]) {
			if at := (place{vhost, queues[i]}); r.kinds[at] == "" {
				r.places[vhost], r.kinds[at] = append(r.places[vhost], at), r.kind(at.queue)
				r.declared[at] = add(r.declareQueue(at))
			}
		}
		for _, name := range exchanges {
			add(r.declareExchange(name))
		}
		for range 2 * size {
			r.bindings = append(r.bindings, add(r.bind(of(r, r.places[vhost]...))))
		}
	}
	return r
}

func (r *round) kind(queue string) string {
	switch queue {
	case streamQueue:
		return "stream"
	case "urgent", "mine", "while", "single", "full":
		return classic
	}
	if queue == "retry" && r.quorum || r.quorum && r.IntN(2) == 0 {
		return quorum
	}
	return classic
}

// next returns the next call, or nil at the end.
func (r *round) next(c *player) *call {
	if r.calls++; r.calls <= len(r.pending) {
		return &r.pending[r.calls-1]
	} else if r.calls > roundCalls {
		return nil
	}
	if c.channels[transactional].open { // Differs from RabbitMQ: Leat routes at commit, so change no topology until then.
		made := r.publish(c, place{})
		made.Exchange, made.Key, made.Expires, made.Priority, made.Headers = r.last.Exchange, r.last.Key, "", r.last.Priority, r.last.Headers
		made = of(r, made, made, call{Do: "tx.commit"}, call{Do: "tx.commit"}, call{Do: "tx.rollback"})
		made.Channel = transactional
		return &made
	}
	channel := of(r, 0, 0, 1, 1, 2, 2, 3, 4, 5)
	made := r.on(c, channel)
	if made.Channel = channel; made.Do == "basic.publish" {
		if channel == transactional && (made.Exchange == "front" || slices.Contains(bounded, made.Key)) {
			made.Exchange, made.Key, made.Expires = "", "plain", "" // Differs from RabbitMQ: a full queue rolls back a transaction, so use an unlimited one.
		}
		r.last = made
	}
	return &made
}

func (r *round) on(c *player, channel int) call {
	ch, at := c.channels[channel], of(r, r.places[vhostOf(channel)]...)
	if unacked := ch.unsettled(); unacked > 0 && r.IntN(2) == 0 {
		return r.settle(unacked)
	} else if c.state[at] == "" && r.IntN(2) == 0 {
		return r.redeclareQueue(at)
	}
	switch n := r.IntN(100); {
	case n < 30:
		return r.change(c, at)
	case n < 47:
		return call{Do: "basic.get", Queue: at.queue, With: r.acks(c, at, 1)}
	case n < 55:
		return r.consume(c, ch, at)
	case n < 58 && (r.quorum || channel == transactional || ch.unsettled() > 0 || r.kinds[place{at.vhost, streamQueue}] != ""):
		return call{Do: "basic.qos", Count: r.IntN(3)} // per-consumer only: in these cases RabbitMQ lacks or miscounts global prefetch
	case n < 58:
		return call{Do: "basic.qos", Count: r.IntN(4), With: r.flags("global")}
	case n < 60:
		return call{Do: of(r, "basic.recover", "basic.recover", "channel.close", "connection.close")}
	case n < 62 && channel == transactional:
		return call{Do: of(r, "tx.commit", "tx.rollback")}
	default:
		return r.publish(c, at)
	}
}

// change generates a random topology change.
func (r *round) change(c *player, at place) call {
	switch n := r.IntN(30); {
	case n < 6:
		return r.redeclareQueue(at)
	case n < 10:
		return r.declareExchange(of(r, exchanges...))
	case n < 17:
		r.bindings = append(r.bindings, r.bind(at))
		return r.bindings[len(r.bindings)-1]
	case n < 20:
		made := of(r, r.bindings...)
		made.Do = strings.Replace(made.Do, "bind", "unbind", 1)
		return made
	case n < 24: // Differs from RabbitMQ: Leat drops nothing when a policy starts rejecting, so purge first.
		if made := r.policy(); !r.rejecting || strings.HasPrefix(cmp.Or(c.state[place{at.vhost, "short"}], "0"), "0") {
			return made
		}
		return call{Do: "queue.purge", Queue: "short"}
	case n < 25:
		return call{Do: "queue.check", Queue: of(r, queues...)}
	case n < 26:
		return call{Do: "exchange.check", Exchange: of(r, exchanges...)}
	case n < 27:
		return call{Do: "exchange.delete", Exchange: of(r, exchanges...), With: r.flags("ifUnused")}
	case n < 28:
		return call{Do: "queue.purge", Queue: at.queue}
	case r.kinds[at] != classic || c.holds(at): // Differs from RabbitMQ: in Leat, unacked messages prevent a conditional queue deletion.
		return call{Do: "queue.delete", Queue: at.queue}
	default:
		return call{Do: "queue.delete", Queue: at.queue, With: r.flags("ifUnused", "ifEmpty")}
	}
}

var (
	texts255 = []string{"", "", "a", "ü\x00", `"\`, "(long)255"}
	// headerValues has a value of each AMQP type, including values that JSON cannot represent. Decimals are left out,
	// because they crash RabbitMQ in a headers exchange.
	headerValues = []any{
		nil, true, "", "a\x00b", "(latin1)caf", "(long)40000", "(bytes)", "(bytes)ab", "(int8)-128", "(uint8)255", "(int16)-32768", "(uint16)65535",
		"(int32)-2147483648", "(uint32)4294967295", 1, "(int64)-9223372036854775808", "(int64)9007199254740993", "(float32)1.5", "(float64)1",
		"(float64)-0", "(float64)0.1", "(float64)1e308", "(time)1700000000",
		[]any{},
		[]any{1, "a", nil, []any{"(int8)1"}},
		rabbit.Table{},
		rabbit.Table{"": rabbit.Table{"b": "(int32)1", "a": []any{true}}},
	}
)

func (r *round) publish(c *player, at place) call {
	made := call{
		Do: "basic.publish", Key: at.queue, Body: strconv.Itoa(r.calls), With: r.flags("mandatory"), Priority: of(r, r.priorities...),
		Mode: uint8(r.IntN(3)), Text: of(r, "", "text/plain", "application/octet-stream", "application/json", "a\x00b"), Headers: rabbit.Table{},
	}
	if r.IntN(20) == 0 {
		made.Body = of(r, "", "(long)140000")
	}
	empty := strings.HasPrefix(c.state[at], "0 messages") // Differs from RabbitMQ: Leat also expires mid-queue, so short TTLs need an empty queue.
	if r.IntN(2) == 0 || at.queue == "brief" && !empty {
		made.Exchange, made.Key = of(r, exchanges...), of(r, "", "a", "a.b", "a.b.c", "b", "plain")
		made.Headers = of(r, []rabbit.Table{{}, {"a": "(int8)1"}, {"a": 1, "b": "x"}, {"a": "(int32)2", "b": "x"}, {"a": "1", "b": true}, {"x-own": 1}}...)
	}
	switch n := r.IntN(12); {
	case n == 0 && r.copies && !slices.Contains(bounded, made.Key):
		made.Headers[of(r, "CC", "BCC")] = []any{of(r, "a", "b.a", "plain"), of[any](r, "a", "dead", "x.plain", 1)}
	case n == 1 && made.Exchange == "": // avoid two errors in one call, since either may be reported
		made.Expires = of(r, "3600000", "+03600000", "315360000000", "315360000001", "-1", "soon", "1.5")
	case n == 2 && made.Exchange == "" && empty && slices.Contains(bounded, at.queue) && r.acks(c, at, 1) == "noAck" && c.state[at] == "0 messages, 0 consumers":
		made.Expires = of(r, "0", "1")
	case n < 6:
		for range 2 {
			made.Headers[of(r, "h", "H", "", "(long)255", "ü", "x-other", "amqp-type", "leat-deaths")] = of(r, headerValues...)
		}
	case n < 9:
		made.Properties = map[string]string{"user": of(r, "", "guest"), "time": of(r, "", "1", "1700000000", "4294967296")}
		for _, name := range []string{"encoding", "replyTo", "id", "type", "app"} {
			made.Properties[name] = of(r, texts255...)
		}
	}
	if len(made.Headers) == 0 {
		made.Headers = nil
	}
	return made
}

// acks randomly chooses the noAck flag for a consumer with this prefetch.
func (r *round) acks(c *player, at place, prefetch int) string {
	switch {
	case at.queue == "short" || at.queue == "tail" || at.queue == "brief": // Differs from RabbitMQ: Leat requeues into a full queue, and extends a short TTL.
		return "noAck"
	case r.kinds[at] == quorum && (prefetch != 1 || c.holds(at) || c.consumed(at) || at.queue == "retry" && r.minLimit < 0): // Differs from RabbitMQ: requeued messages keep their place in a quorum queue.
		return "noAck"
	default:
		return r.flags("noAck")
	}
}

// consume starts or cancels a consumer. Each channel, and each queue except "single", has at most one consumer, because
// delivery among several is nondeterministic.
func (r *round) consume(c *player, ch *channel, at place) call {
	made := call{Do: "basic.consume", Queue: at.queue, With: r.acks(c, at, ch.prefetch)}
	switch {
	case ch.consumes() != "":
		return call{Do: "basic.cancel"}
	case at.queue != "single" && c.consumed(at):
		return call{Do: "basic.qos", Count: 1}
	case at.queue == streamQueue:
		made.Arguments = rabbit.Table{"x-stream-offset": of[any](r, "first", "next", 0, "(int8)1", 1000, "1x")} // "1x" is invalid; a value without a digit crashes RabbitMQ
	case r.kinds[at] == classic:
		made.With += "," + r.flags("exclusive")
		made.Arguments = of(r, nil, nil, rabbit.Table{"x-priority": 0})
	}
	return made
}

func (r *round) settle(unacked int) call {
	made := call{Do: of(r, "basic.ack", "basic.nack", "basic.reject"), Tag: 1 + r.IntN(unacked)}
	if r.IntN(50) == 0 {
		made.Tag += 1000 // make it a tag that no delivery has
	}
	if made.Do != "basic.ack" {
		made.With = of(r, "", "requeue")
	}
	if (made.Do == "basic.ack" || made.Do == "basic.nack" && made.is("requeue")) && r.IntN(4) == 0 {
		made.With += ",multiple"
	}
	return made
}

func (ch *channel) unsettled() int {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return len(ch.unacked)
}

// holds reports whether a channel has a message of a queue, even one whose ack is not committed.
func (c *player) holds(at place) (held bool) {
	for i, ch := range c.channels {
		ch.mu.Lock()
		tags := ch.unacked
		if i == transactional {
			tags = slices.Concat(tags, ch.undo)
		}
		held = held || vhostOf(i) == at.vhost && slices.ContainsFunc(tags, func(tag uint64) bool { return ch.from[tag] == at.queue })
		ch.mu.Unlock()
	}
	return held
}

func (c *player) consumed(at place) bool {
	for i, ch := range c.channels {
		if vhostOf(i) == at.vhost && ch.consumes() == at.queue {
			return true
		}
	}
	return false
}
