package amqp_test

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

var (
	rabbitmq    = flag.String("rabbitmq", "", "URL of a RabbitMQ: compare Leat with it")
	randomSeed  = flag.Uint64("rabbitmq.seed", 0, "seed of the random calls; 0 draws one")
	update      = flag.Bool("update", false, "write the answers of the RabbitMQ to testdata/rabbitmq")
	randomCalls = flag.Int("rabbitmq.calls", 3000, "how many random calls")
)

// The same random calls to RabbitMQ and to Leat get the same answers. After a difference, both begin anew. make amqp runs it.
func TestRandomCallsLikeRabbitMQ(t *testing.T) {
	if *rabbitmq == "" {
		t.Skip("needs a RabbitMQ: make amqp")
	}
	seed := *randomSeed
	if seed == 0 {
		seed = rand.Uint64N(1_000_000)
	}
	t.Logf("-rabbitmq.seed=%d -rabbitmq.calls=%d", seed, *randomCalls)
	random := random{Rand: rand.New(rand.NewPCG(seed, 0))}
	leat := "amqp://guest:guest@" + start(t).address
	for random.calls < *randomCalls {
		begin := random.calls
		known, other := compare(t, leat, func(c *player) *call {
			if random.calls++; random.calls > *randomCalls {
				return nil
			}
			next := random.call(c, random.calls-begin)
			return &next
		})
		if other != nil {
			known, other = shrink(t, leat, known, other)
			t.Errorf("RabbitMQ answers\n%sLeat answers the last call, up to %d,\n%s", text(known), random.calls, text([]answered{{answer: other}}))
		} else if *update {
			require.NoError(t, os.WriteFile("testdata/rabbitmq/random.txt", []byte(text(known)), 0o644))
		}
	}
}

// shrink leaves out calls for half a minute, as long as the last one still gets another answer.
func shrink(t *testing.T, leat string, known []answered, other answer) ([]answered, answer) {
	t.Helper()
	began := time.Now()
	differs := func(calls []answered) bool {
		calls, got := compare(t, leat, each(calls))
		if got != nil {
			known, other = calls, got
		}
		return got != nil
	}
	declarations := len(queues) + len(exchanges)
	for last := 30; last < len(known)-declarations && !differs(slices.Concat(known[:declarations], known[len(known)-last:])); last *= 3 {
	}
	for size := len(known) / 2; size > 0; size /= 2 {
		for from := 0; from+size < len(known) && time.Since(began) < 30*time.Second; {
			if !differs(slices.Delete(slices.Clone(known), from, from+size)) {
				from += size
			}
		}
	}
	return known, other
}

// random draws calls that make sense at this moment, and some that do not.
type random struct {
	*rand.Rand
	calls int
	last  call // that has published
}

// declared is how calls declare the queues, mostly.
var declared = map[string]call{
	"plain":  {With: "durable"},
	"dead":   {With: "durable", Arguments: rabbit.Table{"x-dead-letter-exchange": "fanout"}},
	"keyed":  {Arguments: rabbit.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "plain"}},
	"urgent": {With: "durable", Arguments: rabbit.Table{"x-max-priority": 12}},
	"short":  {Arguments: rabbit.Table{"x-max-length": 3, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}},
	"full":   {With: "durable", Arguments: rabbit.Table{"x-max-length": 2, "x-overflow": "reject-publish"}},
	"brief":  {Arguments: rabbit.Table{"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "plain"}},
	"zero":   {With: "durable", Arguments: rabbit.Table{"x-max-length": 0}},
	"bounce": {With: "durable", Arguments: rabbit.Table{
		"x-max-length": 1, "x-overflow": "reject-publish-dlx", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "plain",
	}},
	"blank":  {With: "durable", Arguments: rabbit.Table{"x-dead-letter-exchange": "topic", "x-dead-letter-routing-key": ""}},
	"mine":   {With: "exclusive"},
	"while":  {With: "autoDelete"},
	"single": {With: "durable", Arguments: rabbit.Table{"x-single-active-consumer": true}},
}

var wrong = []rabbit.Table{
	{"x-message-ttl": "soon"},
	{"x-message-ttl": -1},
	{"x-expires": 0},
	{"x-max-length": -1},
	{"x-max-priority": 256},
	{"x-max-priority": "high"},
	{"x-overflow": "burst"},
	{"x-dead-letter-routing-key": "plain"},
	{"x-dead-letter-exchange": 1},
	{"x-queue-type": "heap"},
	{"x-single-active-consumer": "yes"},
}

func (r *random) of(names []string) string { return names[r.IntN(len(names))] }

// queue is mostly one that exists.
func (r *random) queue(c *player) string {
	name := r.of(queues)
	for tries := 0; tries < 5 && c.state[name] == ""; tries++ {
		name = r.of(queues)
	}
	return name
}

func (r *random) flags(names ...string) string {
	return strings.Join(slices.DeleteFunc(names, func(string) bool { return r.IntN(4) > 0 }), ",")
}

// call draws the call number n since the beginning.
func (r *random) call(c *player, n int) call {
	if n <= len(queues) {
		return r.declareQueue(queues[n-1])
	}
	if n -= len(queues); n <= len(exchanges) {
		return r.declareExchange(exchanges[n-1])
	}
	channel := r.IntN(len(c.channels))
	made := r.on(c, c.channels[channel])
	if (made.Queue == "short" || made.Queue == "zero") && (made.Do == "basic.get" || made.Do == "basic.consume") {
		made.With = "noAck" // in Leat, what comes back may make a queue too long
	}
	if c.channels[transactional].open { // RabbitMQ routes a message when it comes, and Leat when the transaction ends
		channel, made = transactional, r.publish(c)
		made.Priority = 0
		made.Exchange, made.Key, made.Expires = r.last.Exchange, r.last.Key, "" // a target without a limit
		if r.IntN(2) == 0 {
			made = call{Do: r.of([]string{"tx.commit", "tx.commit", "tx.rollback"})}
		}
	}
	for _, other := range c.channels {
		if made.Do == "queue.delete" && len(other.unacked)+len(other.undo) > 0 {
			made.With = "" // in Leat, unacked messages prevent a conditional deletion
		}
	}
	if made.Do == "basic.qos" && channel == transactional {
		made.With = "" // in transactions, RabbitMQ miscounts a shared limit
	}
	if made.Do == "basic.publish" {
		if channel == transactional && declared[made.Key].Arguments["x-max-length"] != nil {
			made.Key, made.Expires = "plain", "" // Leat counts together what a transaction publishes
		}
		r.last = made
	}
	made.Channel = channel
	return made
}

func (r *random) on(c *player, ch *channel) call {
	if len(ch.unacked) > 0 && r.IntN(3) == 0 {
		return r.settle(ch)
	}
	switch n := r.IntN(100); {
	case n < 10:
		return r.declareQueue(r.of(queues))
	case n < 18:
		return r.declareExchange(r.of(exchanges))
	case n < 30:
		return r.bind(c)
	case n < 34:
		return call{Do: "queue.check", Queue: r.of(queues)}
	case n < 36:
		return call{Do: "exchange.check", Exchange: r.of(exchanges)}
	case n < 38:
		return call{Do: "queue.delete", Queue: r.of(queues[1:]), With: r.flags("ifUnused", "ifEmpty")}
	case n < 39:
		return call{Do: "exchange.delete", Exchange: r.of(exchanges), With: r.flags("ifUnused")}
	case n < 41:
		return call{Do: "queue.purge", Queue: r.queue(c)}
	case n < 52:
		return call{Do: "basic.get", Queue: r.queue(c), With: r.flags("noAck")}
	case n < 60:
		return r.consume(c, ch)
	case n < 62:
		return call{Do: "basic.qos", Count: r.IntN(4), With: r.flags("global")}
	case n < 63:
		return call{Do: "basic.recover"}
	case n < 64:
		return call{Do: r.of([]string{"channel.close", "connection.close"})}
	default:
		return r.publish(c)
	}
}

func (r *random) declareQueue(name string) call {
	made := declared[name]
	made.Do, made.Queue = "queue.declare", name
	switch r.IntN(20) {
	case 0:
		made.Arguments = wrong[r.IntN(len(wrong))]
	case 1:
		made.With = r.flags("durable", "exclusive", "autoDelete")
	case 2:
		made.Queue = "amq.own"
	}
	return made
}

func (r *random) declareExchange(name string) call {
	made := call{Do: "exchange.declare", Exchange: name, Type: name, With: "durable"}
	switch name {
	case "direct":
		made.Arguments = rabbit.Table{"alternate-exchange": "spare"}
	case "spare":
		made.Type, made.With = "fanout", "autoDelete"
	}
	switch r.IntN(30) {
	case 0:
		made.Type = "heap"
	case 1:
		made.With = "internal"
	case 2:
		made.Exchange = "amq.own"
	}
	return made
}

func (r *random) bind(c *player) call {
	made := call{Do: "queue.bind", Queue: r.queue(c), Exchange: r.of(exchanges), Key: r.of([]string{"", "a", "a.*", "a.#", "#", "*.b", "b"})}
	if made.Exchange == "headers" {
		made.Arguments = []rabbit.Table{{"x-match": "all", "a": 1, "b": "x"}, {"x-match": "any", "a": 1, "b": "x"}, {"a": 2}, {"x-match": "some"}, {}}[r.IntN(5)]
	}
	if declared[made.Queue].Arguments["x-max-length"] != nil { // transactions and dead letters could reach it: see docs/guides/rabbitmq.md
		made.Queue = "plain"
	}
	if r.IntN(6) == 0 {
		from := r.IntN(len(exchanges) - 1)
		to := from + 1 + r.IntN(len(exchanges)-1-from) // Leat refuses cycles
		made.Do, made.Queue, made.Source, made.Exchange = "exchange.bind", "", exchanges[from], exchanges[to]
	}
	if source := cmp.Or(made.Source, made.Exchange); source != "direct" && source != "topic" {
		made.Key = "" // elsewhere Leat does not tell bindings by their keys
	}
	if r.IntN(5) == 0 {
		made.Do = map[string]string{"queue.bind": "queue.unbind", "exchange.bind": "exchange.unbind"}[made.Do]
	}
	return made
}

func (r *random) publish(c *player) call {
	made := call{Do: "basic.publish", Key: r.queue(c), Body: fmt.Sprint(r.calls), With: r.flags("mandatory"), Priority: []uint8{0, 1, 9, 10, 12, 255}[r.IntN(6)]}
	made.Mode, made.Text = uint8(r.IntN(3)), r.of([]string{"", "text/plain", "application/octet-stream", "a\x00b"})
	if r.IntN(2) == 0 {
		made.Exchange, made.Key = r.of(exchanges), r.of([]string{"", "a", "a.b", "a.b.c", "b"})
		made.Headers = []rabbit.Table{nil, {"a": 1}, {"a": 1, "b": "x"}, {"a": 2, "b": "x"}, {"a": 2, "b": true}}[r.IntN(5)]
	}
	switch r.IntN(10) {
	case 0:
		made.Headers = maps.Clone(made.Headers)
		if made.Headers == nil {
			made.Headers = rabbit.Table{}
		}
		made.Headers[r.of([]string{"CC", "BCC"})] = []any{r.of([]string{"a", "b.a", "plain", "short"}), r.of([]string{"a", "dead", "keyed"})}
	case 1:
		made.Expires = "3600000"
	case 2:
		if made.Exchange == "" && c.state[made.Key] == "0 messages, 0 consumers" { // only the first message of a queue expires in RabbitMQ
			made.Expires = "1"
		}
	}
	return made
}

// consume starts or ends a consumer. Each channel has at most one consumer, and each queue but single, because chance decides
// which of several consumers gets a message. Chance also decides whether a message in brief expires first.
func (r *random) consume(c *player, ch *channel) call {
	if ch.consumes() != "" {
		return call{Do: "basic.cancel"}
	}
	queue := r.queue(c)
	if queue == "brief" || queue != "single" && slices.ContainsFunc(c.channels[:], func(other *channel) bool { return other.consumes() == queue }) {
		return call{Do: "basic.qos", Count: r.IntN(4)}
	}
	return call{Do: "basic.consume", Queue: queue, With: r.flags("noAck", "exclusive")}
}

func (r *random) settle(ch *channel) call {
	made := call{Do: r.of([]string{"basic.ack", "basic.ack", "basic.nack", "basic.reject"}), Tag: 1 + r.IntN(len(ch.unacked))}
	if r.IntN(50) == 0 {
		made.Tag += 100 // no such delivery
	}
	if made.Do != "basic.ack" {
		made.With = r.flags("requeue")
	}
	if (made.Do == "basic.ack" || made.Do == "basic.nack" && made.is("requeue")) && r.IntN(4) == 0 {
		made.With += ",multiple"
	}
	return made
}
