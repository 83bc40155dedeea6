package amqp

import (
	"context"
	"time"

	"leat/api/internal/budget"
)

const (
	memoryPerCCKey         = 8 << 10         // memory charged per CC or BCC key, which may need a goroutine
	maxCachedPropertyBytes = 2 << 10         // maximum size of the properties that a channel caches, in bytes
	maxConsumers           = 10_000          // maximum consumers per connection
	budgetWaitTimeout      = 5 * time.Second // how long a connection that holds memory waits for more
	bodyFrameTimeout       = time.Minute     // timeout between the frames of a message
)

// reserveMemory reserves memory for a message when its header arrives, before its body is read.
//
// If the broker's memory budget is exhausted, the connection is blocked. A connection that holds no memory waits
// indefinitely. Connections with a transaction or another incomplete message could deadlock each other, so they time
// out and free the channel's memory.
func (ch *channel) reserveMemory(p *incomingMessage) error {
	c := ch.connection
	share := ch.connection.server.Budget.Share()
	cost := int64(p.bodySize + len(p.rawProperties) + len(p.message.Headers) + len(p.exchange) + len(p.routingKey) + len(p.ccKeys)*memoryPerCCKey + budget.Message)
	if c.memoryAccount.Held()+cost <= share && ch.chargeMemory(cost) == nil {
		return nil
	}
	c.flushPublishes()
	if c.memoryAccount.Held()+cost > share {
		return newFault(preconditionFailed, "uncommitted and unfinished messages exceed the limit of %d bytes per connection; commit more often", share)
	}
	began := time.Now()
	return c.retryWhileUnavailable(func(context.Context) error {
		err := ch.chargeMemory(cost)
		if err != nil && (c.memoryAccount.Held() > 0 || ch.tx != nil) && time.Since(began) > budgetWaitTimeout {
			return newFault(contentTooLarge, "the broker has no room for more uncommitted or unfinished messages; try again")
		}
		return err
	})
}

func (ch *channel) chargeMemory(cost int64) (err error) {
	if ch.tx != nil {
		err = ch.connection.memoryAccount.TakeBulk(cost)
	} else {
		err = ch.connection.memoryAccount.Take(cost)
	}
	if err == nil {
		ch.chargedBytes += cost
	}
	return err
}

// releaseMemory drops the channel's incomplete and uncommitted messages, and returns their memory to the budget.
func (ch *channel) releaseMemory() {
	if ch.tx != nil {
		ch.tx.publishes = nil
	}
	ch.connection.memoryAccount.Release(ch.chargedBytes)
	ch.partialMessage = nil
	ch.chargedBytes = 0
	ch.bodyIdleTicks.Store(noBodyPending)
}

// Values of channel.bodyIdleTicks: whether a message body is being received. Greater values count the seconds since its last
// frame.
const (
	noBodyPending  = 0
	bodyInProgress = 1
)

// checkBodyStalled reports whether the client has abandoned a message. It is called every second in which the broker waits
// for the client.
func (c *connection) checkBodyStalled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ch := range c.channels {
		if n := ch.bodyIdleTicks.Load(); n != noBodyPending && ch.bodyIdleTicks.CompareAndSwap(n, n+1) && time.Duration(n)*time.Second > bodyFrameTimeout {
			return true
		}
	}
	return false
}

// checkConsumerLimit refuses a consumer beyond the limit of the connection.
func (c *connection) checkConsumerLimit() error {
	n := 0
	for _, ch := range c.channels {
		ch.mu.Lock()
		n += len(ch.consumers)
		ch.mu.Unlock()
	}
	if n >= maxConsumers {
		return newFault(preconditionFailed, "the connection has reached its limit of %d consumers", maxConsumers)
	}
	return nil
}
