package amqp_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

// scene is the fixture of a subtest: an AMQP channel and its queues.
type scene struct {
	*rabbit.Channel
	t *testing.T
}

// scenes returns a function that runs subtests on one broker. After each, the queues must agree with the log.
func scenes(t *testing.T) (broker, func(name string, test func(*testing.T, scene))) {
	t.Helper()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	return b, func(name string, test func(*testing.T, scene)) {
		t.Run(name, func(t *testing.T) {
			test(t, scene{b.channel(t), t})
			var wrong int
			require.NoError(t, pool.QueryRow(t.Context(), `select count(*) from leat_core.verify_views()`).Scan(&wrong))
			require.Zero(t, wrong)
		})
	}
}

func (s scene) queue(name string, arguments rabbit.Table, fanouts ...string) {
	declare(s.t, s.Channel, name, arguments)
	for _, exchange := range fanouts {
		require.NoError(s.t, s.ExchangeDeclare(exchange, "fanout", true, false, false, false, nil))
		require.NoError(s.t, s.QueueBind(name, "", exchange, false, nil))
	}
}

// send publishes a burst, and returns which messages were confirmed.
func (s scene) send(exchange, key string, bodies ...string) (acks []bool) {
	require.NoError(s.t, s.Confirm(false))
	var confirms []*rabbit.DeferredConfirmation
	for _, m := range texts(bodies...) {
		c, err := s.PublishWithDeferredConfirm(exchange, key, false, false, m)
		require.NoError(s.t, err)
		confirms = append(confirms, c)
	}
	for _, c := range confirms {
		acks = append(acks, c.Wait())
	}
	return acks
}

func (s scene) get(queue string) rabbit.Delivery {
	d, ok, err := s.Get(queue, false)
	require.NoError(s.t, err)
	require.True(s.t, ok, "%s is empty", queue)
	return d
}

func (s scene) drain(queue string) (bodies []string) {
	for {
		d, ok, err := s.Get(queue, true)
		require.NoError(s.t, err)
		if !ok {
			return bodies
		}
		bodies = append(bodies, string(d.Body))
	}
}

func (s scene) listen(queue string, prefetch int, arguments rabbit.Table) <-chan rabbit.Delivery {
	require.NoError(s.t, s.Qos(prefetch, 0, false))
	deliveries, err := s.Consume(queue, "", false, false, false, false, arguments)
	require.NoError(s.t, err)
	return deliveries
}

func (s scene) expect(deliveries <-chan rabbit.Delivery, bodies ...string) (last rabbit.Delivery) {
	for _, body := range bodies {
		last = next(s.t, deliveries)
		require.Equal(s.t, body, string(last.Body))
	}
	return last
}

func TestDeliveryOrder(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b, run := scenes(t)
	for _, name := range []string{"plain", "transaction"} {
		run("across exchanges, "+name, func(t *testing.T, s scene) {
			s.queue(name, nil, name+"-z", name+"-a")
			s.queue(name+"-apart", nil, name+"-m")
			if name == "transaction" {
				require.NoError(t, s.Tx())
			}
			want := map[bool][]string{}
			for n := range 24 {
				exchange := []string{name + "-z", name + "-a", "", name + "-m"}[n%4]
				require.NoError(t, s.Publish(exchange, name, false, false, texts(strconv.Itoa(n))[0]))
				want[n%4 == 3] = append(want[n%4 == 3], strconv.Itoa(n))
			}
			if name == "transaction" {
				require.NoError(t, s.TxCommit())
			}
			s.expect(s.listen(name, 0, nil), want[false]...)
			s.expect(s.listen(name+"-apart", 0, nil), want[true]...)
		})
	}
	run("priorities", func(t *testing.T, s scene) {
		s.queue("jobs", rabbit.Table{"x-max-priority": 200})
		for _, p := range []int{0, 9, 10, 200, 255, 100} {
			publish(t, s.Channel, "", "jobs", rabbit.Publishing{Priority: uint8(p), Body: []byte(strconv.Itoa(p))})
		}
		require.EqualValues(t, 200, s.get("jobs").Priority)
		s.expect(s.listen("jobs", 2, nil), "255", "100")
		require.Equal(t, []string{"10", "9", "0"}, s.drain("jobs"))
		_, err := b.AlterChannel(t.Context(), "jobs", api.ChannelPatch{Policy: api.PolicyPatch{MaxPriority: new(9)}})
		require.ErrorContains(t, err, "cannot be lowered")
	})
	run("stream offsets", func(t *testing.T, s scene) {
		s.queue("prices", rabbit.Table{"x-queue-type": "stream"}, "market")
		from := func(offset any) <-chan rabbit.Delivery {
			return s.listen("prices", 10, rabbit.Table{"x-stream-offset": offset})
		}
		early := from("last")
		s.send("market", "k", "0", "1", "2")
		s.expect(early, "0")
		s.expect(from(1), "1", "2")
		require.Equal(t, "market", s.expect(from("last"), "2").Exchange)
		beyond := from(1000)
		publish(t, s.Channel, "", "prices", rabbit.Publishing{Priority: 3, Expiration: "10", Body: []byte("3")})
		require.Empty(t, s.expect(beyond, "3").Exchange)
	})
	run("delayed exchange", func(t *testing.T, s scene) {
		require.NoError(t, s.ExchangeDeclare("later", "x-delayed-message", true, false, false, false, rabbit.Table{"x-delayed-type": "direct"}))
		s.queue("mail", nil, "now")
		require.NoError(t, s.QueueBind("mail", "k", "later", false, nil))
		after := func(ms any, body string) rabbit.Publishing {
			return rabbit.Publishing{Headers: rabbit.Table{"x-delay": ms}, Body: []byte(body)}
		}
		hour := time.Hour.Milliseconds()
		publish(t, s.Channel, "now", "k", after(hour, "ignored"))
		publish(t, s.Channel, "later", "k", after(hour, "late"), after("3600000", "late"), after(-1, "at once"), after(50, "soon"))
		s.expect(s.listen("mail", 0, nil), "ignored", "at once", "soon")
	})
}

func TestDeliveryLimits_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b, run := scenes(t)
	run("a full queue starves no other", func(t *testing.T, s scene) {
		s.queue("full", rabbit.Table{"x-max-length": 1, "x-overflow": "reject-publish"}, "events")
		s.queue("small", rabbit.Table{"x-max-length-bytes": 2, "x-overflow": "reject-publish"}, "events")
		s.queue("healthy", nil, "events")
		require.Equal(t, []bool{true, false, false}, s.send("events", "", "a", "long", "c"))
		_, err := b.Publish(t.Context(), "events.exchange", api.Message{Payload: []byte("1")})
		require.ErrorContains(t, err, "is full")
		require.Equal(t, []string{"a"}, s.drain("full"))
		require.Equal(t, []string{"a", "c"}, s.drain("small"))
		require.Equal(t, []string{"a", "long", "c"}, s.drain("healthy"))
	})
	for name, arguments := range map[string]rabbit.Table{
		"ttl":    {"x-message-ttl": 0},
		"length": {"x-max-length": 0},
		"bytes":  {"x-max-length-bytes": 0},
		"bounce": {"x-max-length": 0, "x-overflow": "reject-publish-dlx"},
	} {
		for _, exchange := range []string{"", name} {
			queue := name + "-" + exchange
			run("at most waiting consumers get "+queue, func(t *testing.T, s scene) {
				s.queue(queue+"-dead", nil, queue+"-dlx")
				arguments["x-dead-letter-exchange"] = queue + "-dlx"
				s.queue(queue, arguments, name)
				dead := s.listen(queue+"-dead", 0, nil)
				require.Equal(t, []bool{name != "bounce"}, s.send(exchange, queue, "0"))
				s.expect(dead, "0")
				live := s.listen(queue, 3, nil)
				s.send(exchange, queue, "1", "2", "3", "4")
				if name == "bounce" { // as in RabbitMQ, this queue rejects publishes even if a consumer is waiting
					s.expect(dead, "1", "2", "3")
				} else {
					s.expect(live, "1", "2", "3")
				}
				s.expect(dead, "4")
				require.NoError(t, s.QueueUnbind(queue, "", name, nil))
			})
		}
	}
	run("a transaction is larger than the queue", func(t *testing.T, s scene) {
		s.queue("latest", rabbit.Table{"x-max-length": 1})
		require.NoError(t, s.Tx())
		for _, m := range texts("a", "b", "c") {
			require.NoError(t, s.Publish("", "latest", false, false, m))
		}
		require.NoError(t, s.TxCommit())
		require.Equal(t, []string{"c"}, s.drain("latest"))
	})
	run("expiration 0", func(t *testing.T, s scene) {
		s.queue("now", nil)
		live := s.listen("now", 0, nil)
		publish(t, s.Channel, "", "now", rabbit.Publishing{Expiration: "0", Body: []byte("a")})
		require.Equal(t, "0", s.expect(live, "a").Expiration)
	})
	run("headers fill a frame", func(t *testing.T, s scene) {
		s.queue("errors", nil)
		headers := rabbit.Table{"trace": strings.Repeat("\x01", 130_000), "bytes": []byte{0}}
		publish(t, s.Channel, "", "errors", rabbit.Publishing{Headers: headers})
		require.Equal(t, headers, s.get("errors").Headers)
	})
	run("delivery count", func(t *testing.T, s scene) {
		s.queue("quorum", rabbit.Table{"x-queue-type": "quorum", "x-delivery-limit": 1000})
		s.send("", "quorum", "a")
		for _, want := range []any{nil, int64(1)} {
			d := s.get("quorum")
			require.Equal(t, want, d.Headers["x-delivery-count"])
			require.NoError(t, d.Reject(true))
		}
		require.Equal(t, int64(2), s.expect(s.listen("quorum", 1, nil), "a").Headers["x-delivery-count"])
	})
}

func TestDeliveryOfDeadLetters(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	_, run := scenes(t)
	run("to a limited queue and a stream, with an empty key", func(t *testing.T, s scene) {
		s.queue("newest", rabbit.Table{"x-max-length": 2}, "dlx")
		s.queue("archive", rabbit.Table{"x-queue-type": "stream"}, "dlx")
		s.queue("jobs", rabbit.Table{"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": ""})
		archive := s.listen("archive", 10, nil)
		for range s.send("", "jobs", "1", "2", "3") {
			require.NoError(t, s.get("jobs").Reject(false))
		}
		require.Equal(t, []string{"2", "3"}, s.drain("newest"))
		d := s.expect(archive, "1", "2", "3")
		require.Equal(t, []any{"dlx", "", "jobs"}, []any{d.Exchange, d.RoutingKey, d.Headers["x-first-death-queue"]})
	})
	run("by their own key", func(_ *testing.T, s scene) {
		s.queue("a", nil)
		s.queue("b", nil)
		s.queue("wait", rabbit.Table{"x-dead-letter-exchange": "", "x-message-ttl": 10}, "later")
		for _, key := range []string{"missing", "wait", "a", "b"} {
			s.send("later", key, key)
		}
		s.expect(s.listen("a", 0, nil), "a")
		s.expect(s.listen("b", 0, nil), "b")
	})
	run("between two full queues", func(t *testing.T, s scene) {
		s.queue("ping", rabbit.Table{"x-max-length": 1, "x-dead-letter-exchange": "to-pong"}, "to-ping")
		s.queue("pong", rabbit.Table{"x-max-length": 1, "x-dead-letter-exchange": "to-ping"}, "to-pong")
		require.NotContains(t, s.send("", "ping", "1", "2", "3", "4"), false)
		require.Len(t, s.drain("ping"), 1)
		require.Len(t, s.drain("pong"), 1)
	})
}

// A cumulative confirm does not cover a message that a full queue has rejected.
func TestConfirmsBesideRefusals(t *testing.T) {
	t.Parallel()
	b := start(t)
	ch := b.channel(t)
	declare(t, ch, "free", nil)
	declare(t, ch, "full", rabbit.Table{"x-max-length": int32(1), "x-overflow": "reject-publish"})
	publish(t, ch, "", "full", texts("first")...)

	const n = 300
	ch = b.channel(t)
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan rabbit.Confirmation, n))
	for i := range n {
		require.NoError(t, ch.PublishWithContext(t.Context(), "", []string{"free", "full"}[i%2], false, false, rabbit.Publishing{Body: []byte("x")}))
	}
	for i := range n {
		require.Equal(t, rabbit.Confirmation{DeliveryTag: uint64(i + 1), Ack: i%2 == 0}, <-confirms)
	}
}
