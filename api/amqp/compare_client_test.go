package amqp_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// The names that calls use. connect removes what has them.
var (
	queues    = []string{"plain", "dead", "keyed", "urgent", "short", "full", "brief", "mine", "while", "single", "zero", "bounce", "blank"}
	exchanges = []string{"direct", "fanout", "topic", "headers", "spare"}
)

// A player makes calls on four channels of two connections. After an error it opens again what the broker closed.
type player struct {
	t           testing.TB
	url         string
	connections [2]*rabbit.Connection
	channels    [4]*channel
	monitor     *rabbit.Channel   // of the first connection
	state       map[string]string // of the queues that exist, before the last call
	latest      map[string]string // after it
}

// transactional is the channel with transactions. The others have confirms.
const transactional = 3

type channel struct {
	*rabbit.Channel
	closed  chan *rabbit.Error
	unacked []uint64 // delivery tags
	undo    []uint64 // those that were settled since the last transaction
	open    bool     // the transaction has messages

	mu    sync.Mutex
	queue string   // that the channel consumes
	seen  []string // since the last call
	shown int
}

func connect(t testing.TB, url string) *player {
	t.Helper()
	c := &player{t: t, url: url, state: map[string]string{}}
	for i := range c.channels {
		c.channels[i] = &channel{}
	}
	c.open(0)
	c.open(1)
	for _, name := range queues {
		require.Eventually(t, func() bool { // exclusive queues end a moment after their connection
			_, err := c.channels[0].QueueDelete(name, false, false, false)
			if err != nil {
				c.openChannel(0)
			}
			return err == nil
		}, patience, 10*time.Millisecond, name)
	}
	for _, name := range exchanges {
		require.NoError(t, c.channels[0].ExchangeDelete(name, false, false))
	}
	return c
}

func (c *player) close() {
	for _, connection := range c.connections {
		_ = connection.Close()
	}
}

// open makes a connection and its channels.
func (c *player) open(connection int) {
	var err error
	c.connections[connection], err = rabbit.Dial(c.url)
	require.NoError(c.t, err)
	c.openChannel(2 * connection)
	c.openChannel(2*connection + 1)
	if connection == 0 {
		c.openMonitor()
	}
}

func (c *player) openMonitor() {
	var err error
	c.monitor, err = c.connections[0].Channel()
	require.NoError(c.t, err)
}

func (c *player) openChannel(i int) {
	opened, err := c.connections[i/2].Channel()
	require.NoError(c.t, err)
	if i == transactional {
		require.NoError(c.t, opened.Tx())
	} else {
		require.NoError(c.t, opened.Confirm(false))
	}
	ch := c.channels[i]
	ch.Channel, ch.closed, ch.unacked, ch.undo, ch.open = opened, opened.NotifyClose(make(chan *rabbit.Error, 1)), nil, nil, false
	ch.turnTo("")
	returned, cancelled := opened.NotifyReturn(make(chan rabbit.Return)), opened.NotifyCancel(make(chan string))
	go func() {
		for r := range returned {
			ch.see("returned %d %q to %q with %q", r.ReplyCode, r.Body, r.Exchange, r.RoutingKey)
		}
	}()
	go func() {
		for tag := range cancelled {
			ch.see("cancelled %s", tag)
			ch.turnTo("")
		}
	}()
}

func (ch *channel) turnTo(queue string) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.queue = queue
}

func (ch *channel) consumes() string {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.queue
}

func (ch *channel) see(format string, arguments ...any) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.seen = append(ch.seen, fmt.Sprintf(format, arguments...))
}

// do makes a call and returns the reply.
func (c *player) do(call call) string {
	ch := c.channels[call.Channel]
	reply, err := ch.do(call)
	if err == nil && call.Do == "queue.declare" {
		c.state[call.Queue] += "" // so that sees looks at it
	}
	if call.Do == "connection.close" {
		_ = c.connections[call.Channel/2].Close()
		c.open(call.Channel / 2)
		return reply
	}
	if err == nil && call.Do != "channel.close" {
		return reply
	}
	if err != nil {
		select {
		case closed := <-ch.closed: // it has the broker's reason
			reply = "channel closed"
			if closed != nil {
				reply += fmt.Sprintf(" %d: %s", closed.Code, closed.Reason)
			}
		case <-time.After(5 * time.Second):
			return "error " + err.Error()
		}
	}
	if c.connections[call.Channel/2].IsClosed() || c.probe(call.Channel/2) != nil {
		c.open(call.Channel / 2)
		return strings.Replace(reply, "channel", "connection", 1)
	}
	c.openChannel(call.Channel)
	return reply
}

// probe looks whether a connection is open.
func (c *player) probe(connection int) error {
	ch, err := c.connections[connection].Channel()
	if err == nil {
		err = ch.Close()
	}
	return err
}

// sees returns the reply, what each channel got, and if it looks at the queues, how they have changed.
func (c *player) sees(reply string, look bool) answer {
	seen := answer{reply}
	state := c.state
	if look {
		state = c.look()
	}
	c.latest = state
	for i, ch := range c.channels {
		ch.mu.Lock()
		for _, line := range ch.seen {
			seen = append(seen, fmt.Sprintf("channel %d: %s", i, line))
		}
		ch.shown = len(ch.seen)
		ch.mu.Unlock()
	}
	for _, name := range slices.Sorted(maps.Keys(state)) {
		if state[name] != c.state[name] {
			seen = append(seen, fmt.Sprintf("queue %s: %s", name, state[name]))
		}
	}
	return seen
}

// forget leaves only what came after the last look.
func (c *player) forget() {
	for _, ch := range c.channels {
		ch.mu.Lock()
		ch.seen = ch.seen[ch.shown:]
		ch.mu.Unlock()
	}
	c.state = c.latest
	maps.DeleteFunc(c.state, func(_, state string) bool { return state == gone })
}

const gone = "does not exist"

func (c *player) look() map[string]string {
	state := map[string]string{}
	for name := range c.state {
		queue, err := c.monitor.QueueDeclarePassive(name, false, false, false, false, nil)
		state[name] = fmt.Sprintf("%d messages, %d consumers", queue.Messages, queue.Consumers)
		if err != nil {
			state[name] = code(err)
			if state[name] == "404" {
				state[name] = gone
			}
			c.openMonitor()
		}
	}
	return state
}

// values prints a table. Whole numbers other than int64 have their type, and times are left out. So are the headers that
// only RabbitMQ 3.13 has. Before 3.13, RabbitMQ turns the order of all deaths but the newest round with each new one.
func values(v any) string {
	switch v := v.(type) {
	case rabbit.Table:
		var fields []string
		for _, key := range slices.Sorted(maps.Keys(v)) {
			if strings.HasPrefix(key, "x-last-death-") {
				continue
			}
			if deaths, ok := v[key].([]any); ok && key == "x-death" {
				slices.SortFunc(deaths[1:], func(a, b any) int { return strings.Compare(values(a), values(b)) })
			}
			fields = append(fields, key+": "+values(v[key]))
		}
		return "{" + strings.Join(fields, ", ") + "}"
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, values(item))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case time.Time:
		return "time"
	case string:
		return fmt.Sprintf("%q", v)
	case int64, bool, float64, nil:
		return fmt.Sprint(v)
	default:
		return fmt.Sprintf("%T(%v)", v, v)
	}
}
