package forwarding

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"leat/eventstore/domain"
)

// Several queues share a dead-letter exchange. Only one key goes to a queue that returns it through AMQP's default exchange.
func TestRetryLoopExcusesOnlyTheQueueOfItsKey(t *testing.T) {
	t.Parallel()
	const exchange, wait, queue = 1, 2, 3
	routes := Routes{
		bySource: map[domain.ChannelID][]onwardRoute{exchange: {{target: wait, onlyKey: "e-mail"}}, wait: {{target: queueOfKey}}},
		reached:  map[Waypoint]keysByChannel{},
	}
	for name, loops := range map[string]bool{
		"e-mail": true, "shop.e-mail": true, "e-mail.@queue": true, "e%2Dmail.@queue-escaped": true, "payments": false, "voice-mail": false,
	} {
		assert.Equal(t, loops, routes.MayReach(Waypoint{Channel: exchange}, queue, name), name)
	}
}
