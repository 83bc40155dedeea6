package amqp_test

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// declareNative declares a queue over HTTP, with a backoff that does not end, and fills it.
func (b broker) declareNative(t *testing.T, queue, mode string, maxDeliveries int, bodies ...string) {
	t.Helper()
	hour := new(api.Duration(time.Hour))
	policy := api.PolicyPatch{MaxDeliveries: &maxDeliveries, Retry: api.RetryPatch{BaseDelay: hour, MaxDelay: hour}}
	_, err := b.DeclareChannel(t.Context(), queue, api.ChannelSpec{Mode: mode, Policy: policy})
	require.NoError(t, err)
	publish(t, b.channel(t), "", queue, texts(bodies...)...)
}

// dialSocket also returns the socket, whose Close ends the connection as a crash of the client does.
func (b broker) dialSocket(t *testing.T) (*rabbit.Connection, net.Conn) {
	t.Helper()
	socket, err := new(net.Dialer).DialContext(t.Context(), "tcp", b.address)
	require.NoError(t, err)
	conn, err := rabbit.Open(socket, rabbit.Config{SASL: []rabbit.Authentication{&rabbit.PlainAuth{Username: "guest", Password: "guest"}}, Vhost: "/"})
	require.NoError(t, err)
	return conn, socket
}

// awaitStates waits until the messages of a queue have these states and numbers of attempts.
func (b broker) awaitStates(t *testing.T, queue, want string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		page, err := b.Messages(t.Context(), queue, client.MessagesFilter{})
		require.NoError(c, err)
		var states []string
		for _, m := range page.Messages {
			states = append(states, fmt.Sprintf("%s:%d", m.State, m.Attempts))
		}
		require.ElementsMatch(c, strings.Fields(want), states)
	}, timeout, 5*time.Millisecond)
}

func TestRequeuesFollowTheRetryPolicy(t *testing.T) {
	t.Parallel()
	b, run := scenes(t)
	const onlyOldest = "delayed:1 ready:0 ready:0"
	for name, c := range map[string]struct {
		end  func(s scene, last rabbit.Delivery) error
		want string
	}{
		"nack":    {func(_ scene, d rabbit.Delivery) error { return d.Nack(true, true) }, "delayed:1 delayed:1 delayed:1"},
		"reject":  {func(_ scene, d rabbit.Delivery) error { return d.Reject(true) }, "inFlight:1 inFlight:1 delayed:1"},
		"close":   {func(s scene, _ rabbit.Delivery) error { return s.Close() }, onlyOldest},
		"recover": {func(s scene, _ rabbit.Delivery) error { return s.Recover(true) }, onlyOldest}, //nolint:staticcheck // clients still send it
		"commit": {func(s scene, d rabbit.Delivery) error {
			return errors.Join(s.Tx(), d.Reject(true), s.TxCommit())
		}, "inFlight:1 inFlight:1 delayed:1"},
		"no-commit": {func(s scene, d rabbit.Delivery) error { return errors.Join(s.Tx(), d.Nack(true, true), s.Close()) }, onlyOldest},
	} {
		run("get and "+name, func(t *testing.T, s scene) {
			b.declareNative(t, name, "standard", 5, "1", "2", "3")
			s.get(name)
			s.get(name)
			require.NoError(t, c.end(s, s.get(name)))
			b.awaitStates(t, name, c.want)
		})
	}
	run("consume and reject", func(t *testing.T, s scene) {
		b.declareNative(t, "failing", "standard", 5, "1", "2")
		deliveries := s.listen("failing", 1, nil)
		require.NoError(t, s.expect(deliveries, "1").Reject(true))
		require.NoError(t, s.expect(deliveries, "2").Reject(true))
		b.awaitStates(t, "failing", "delayed:1 delayed:1")
	})
	run("cancel and nack", func(t *testing.T, s scene) {
		b.declareNative(t, "stopping", "standard", 5, "1", "2", "3")
		last := s.expect(s.listen("stopping", 0, nil), "1", "2", "3")
		require.NoError(t, errors.Join(s.Cancel(last.ConsumerTag, false), last.Nack(true, true)))
		b.awaitStates(t, "stopping", onlyOldest)
	})
	run("a connection with several queues closes", func(t *testing.T, _ scene) {
		conn := b.dial(t)
		s := scene{open(t, conn), t}
		s.queue("rabbit", nil)
		s.send("", "rabbit", "1", "2", "3")
		b.declareNative(t, "sound", "standard", 5, "1", "2", "3")
		b.declareNative(t, "poisoned", "standard", 1, "1", "2", "3")
		for _, queue := range []string{"rabbit", "sound", "poisoned"} {
			s.expect(s.listen(queue, 0, nil), "1", "2", "3")
		}
		require.NoError(t, conn.Close())
		b.awaitStates(t, "rabbit", "ready:1 ready:1 ready:1")
		b.awaitStates(t, "sound", onlyOldest)
		dead, err := b.DeadLetters(t.Context(), "poisoned", client.DeadLettersFilter{})
		require.NoError(t, err)
		require.Len(t, dead.DeadLetters, 1)
		require.Equal(t, []string{"2", "3"}, scene{b.channel(t), t}.drain("poisoned"))
	})
	run("a connection is lost", func(t *testing.T, _ scene) {
		b.declareNative(t, "crashing", "standard", 5, "1", "2")
		conn, socket := b.dialSocket(t)
		s := scene{open(t, conn), t}
		s.expect(s.listen("crashing", 0, nil), "1", "2")
		require.NoError(t, socket.Close())
		b.awaitStates(t, "crashing", "delayed:1 ready:0")
		require.True(t, scene{b.channel(t), t}.get("crashing").Redelivered)
	})
}
