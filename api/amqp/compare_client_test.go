package amqp_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A site is one of the brokers being compared, with the two virtual hosts that the test uses.
type site struct {
	amqp, http string // URLs for AMQP and for the management API
	vhosts     [2]string
}

// A player makes calls on three connections with two channels each. The last connection is in the second virtual host.
// After an error it opens again what the broker closed.
type player struct {
	site
	t           testing.TB
	connections [3]*rabbit.Connection
	channels    [6]*channel
	monitors    [2]*rabbit.Channel // channels for polling queue counts, one per virtual host
	state       map[place]string   // state of each existing queue before the last call
	latest      map[place]string   // state of each queue after the last call
	quorum      map[place]bool
}

// A place is a queue in one of the virtual hosts.
type place struct {
	vhost int
	queue string
}

func (p place) String() string { return p.queue + []string{"", " of the second vhost"}[p.vhost] }

func vhostOf(channel int) int { return channel / 4 }

// transactional is the index of the AMQP channel in transaction mode. The other channels use publisher confirms.
const transactional = 3

type channel struct {
	*rabbit.Channel
	closed   chan *rabbit.Error
	unacked  []uint64 // delivery tags
	undo     []uint64 // tags settled in the open transaction, which a rollback restores
	open     bool     // the transaction has uncommitted publishes
	prefetch int      // prefetch limit of the next consumer

	mu    sync.Mutex
	queue string            // the queue that the channel consumes
	from  map[uint64]string // queues by delivery tag
	seen  []string          // what the channel has received since the last call
	shown int
}

// connect connects a test client to a broker, and removes what earlier calls may have left behind.
func connect(t testing.TB, s site) *player {
	t.Helper()
	c := &player{t: t, site: s, state: map[place]string{}, quorum: map[place]bool{}}
	for i := range c.channels {
		c.channels[i] = &channel{}
	}
	for vhost := range s.vhosts {
		require.Equal(t, "ok", c.manage(vhost, call{Do: "vhost.put", Type: "classic"}))
		for _, name := range policies {
			c.manage(vhost, call{Do: "policy.delete", Policy: name})
		}
	}
	for i := range c.connections {
		c.open(i)
	}
	for _, i := range []int{0, 4} {
		for _, name := range queues {
			require.EventuallyWithT(t, func(attempt *assert.CollectT) { // exclusive queues end a moment after their connection
				_, err := c.channels[i].QueueDelete(name, false, false, false)
				if err != nil {
					c.openChannel(i)
				}
				assert.NoError(attempt, err)
			}, 3*timeout, time.Millisecond, "delete %s at %s", name, s.http)
		}
		for _, name := range exchanges {
			if !strings.HasPrefix(name, "amq.") {
				require.NoError(t, c.channels[i].ExchangeDelete(name, false, false))
			}
		}
	}
	return c
}

// manage makes a call to the management API.
func (c *player) manage(vhost int, call call) string {
	method, path := http.MethodPut, "/api/policies/"+url.PathEscape(c.vhosts[vhost])+"/"+call.Policy
	body := rabbit.Table{"pattern": call.Key, "apply-to": call.Type, "priority": call.Count, "definition": table(call.Arguments)}
	switch call.Do {
	case "vhost.put":
		path, body = "/api/vhosts/"+url.PathEscape(c.vhosts[vhost]), rabbit.Table{"default_queue_type": call.Type}
	case "policy.delete":
		method = http.MethodDelete
	}
	text, err := json.Marshal(body)
	require.NoError(c.t, err)
	request, err := http.NewRequestWithContext(c.t.Context(), method, c.http+path+"?force=true", bytes.NewReader(text))
	require.NoError(c.t, err)
	request.SetBasicAuth("guest", "guest")
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	require.NoError(c.t, err)
	defer response.Body.Close()
	text, err = io.ReadAll(response.Body)
	require.NoError(c.t, err)
	require.Less(c.t, response.StatusCode, http.StatusInternalServerError, "%s", text)
	if response.StatusCode < http.StatusMultipleChoices {
		return "ok"
	}
	return "refused: " + strings.TrimSpace(string(text))
}

func (c *player) close() {
	for _, connection := range c.connections {
		_ = connection.Close()
	}
}

// open makes a connection and its channels.
func (c *player) open(connection int) {
	var err error
	c.connections[connection], err = rabbit.DialConfig(c.amqp, rabbit.Config{Vhost: c.vhosts[vhostOf(2*connection)], Heartbeat: time.Minute})
	require.NoError(c.t, err)
	c.openChannel(2 * connection)
	c.openChannel(2*connection + 1)
	if connection != 1 {
		c.openMonitor(vhostOf(2 * connection))
	}
}

func (c *player) openMonitor(vhost int) {
	var err error
	c.monitors[vhost], err = c.connections[2*vhost].Channel()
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
	ch.mu.Lock()
	ch.from, ch.prefetch = map[uint64]string{}, 0
	ch.Channel, ch.closed, ch.unacked, ch.undo, ch.open = opened, opened.NotifyClose(make(chan *rabbit.Error, 1)), nil, nil, false
	ch.mu.Unlock()
	ch.turnTo("")
	returned, cancelled := opened.NotifyReturn(make(chan rabbit.Return)), opened.NotifyCancel(make(chan string))
	recorded := opened.NotifyReturn(make(chan rabbit.Return)) // preserves order by blocking the AMQP library until a basic.return is recorded
	go func() {
		for r := range returned {
			ch.see("returned %d %s to %q with %q", r.ReplyCode, values(string(r.Body)), r.Exchange, r.RoutingKey)
			<-recorded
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
	if strings.HasPrefix(call.Do, "policy.") || call.Do == "vhost.put" {
		return c.manage(vhostOf(call.Channel), call)
	}
	ch := c.channels[call.Channel]
	reply, err := ch.do(call)
	if err == nil && call.Do == "queue.declare" {
		c.state[call.place()] += "" // register the queue, so that its state is polled
		c.quorum[call.place()] = call.is(quorum)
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
		case closed := <-ch.closed: // unlike err, this has the broker's reply code and text
			reply = "channel closed"
			if closed != nil {
				reply += fmt.Sprintf(" %d: %s", closed.Code, closed.Reason)
			}
		case <-time.After(timeout):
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

// probe checks whether a connection is open.
func (c *player) probe(connection int) error {
	ch, err := c.connections[connection].Channel()
	if err == nil {
		err = ch.Close()
	}
	return err
}

// sees returns the observable result of a call: the reply, what each AMQP channel received, and changes in the queues
// that match the given predicate.
func (c *player) sees(reply string, some func(place) bool) resp {
	seen, state := resp{reply}, c.look(some)
	c.latest = state
	for i, ch := range c.channels {
		ch.mu.Lock()
		for _, line := range ch.seen {
			seen = append(seen, fmt.Sprintf("channel %d: %s", i, line))
		}
		ch.shown = len(ch.seen)
		ch.mu.Unlock()
	}
	for _, name := range slices.SortedFunc(maps.Keys(state), func(a, b place) int { return strings.Compare(a.String(), b.String()) }) {
		if state[name] != c.state[name] {
			seen = append(seen, fmt.Sprintf("queue %s: %s", name, state[name]))
		}
	}
	return seen
}

// forget discards the broker's output that the test has already examined, and keeps whatever has arrived since.
func (c *player) forget() {
	for _, ch := range c.channels {
		ch.mu.Lock()
		ch.seen = ch.seen[ch.shown:]
		ch.mu.Unlock()
	}
	c.state = c.latest
	maps.DeleteFunc(c.state, func(_ place, state string) bool { return state == gone })
}

const gone = "does not exist"

func (c *player) look(some func(place) bool) map[place]string {
	state := maps.Clone(c.state)
	for name := range c.state {
		if !some(name) {
			continue
		}
		queue, err := c.monitors[name.vhost].QueueDeclarePassive(name.queue, false, false, false, false, nil)
		state[name] = fmt.Sprintf("%d messages, %d consumers", queue.Messages, queue.Consumers)
		if c.quorum[name] && c.holds(name) { // on a quorum queue, RabbitMQ counts any holder of an unacked message as a consumer
			state[name] = fmt.Sprintf("%d messages", queue.Messages)
		}
		if name.queue == streamQueue { // ignore the counts of a stream, which RabbitMQ takes from delayed statistics
			state[name] = "exists"
		}
		if err != nil {
			state[name] = code(err)
			if state[name] == "404" {
				state[name] = gone
			}
			c.openMonitor(name.vhost)
		}
	}
	return state
}
