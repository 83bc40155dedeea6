package amqp

import (
	"context"
	"time"

	"leat/api/internal/budget"
)

const (
	copyCost      = 8 << 10         // charge for a CC or BCC key, which may need its own goroutine
	mostCached    = 2 << 10         // bytes of properties that a channel keeps for the next message
	mostConsumers = 10_000          // of a connection
	holderWaits   = 5 * time.Second // for more of the budget, while it holds some
	bodyStall     = time.Minute     // without a frame of an unfinished message
)

// admit charges a message to the budgets when its header arrives, before its body is read.
//
// If the broker's budget is exhausted, the connection is blocked. One that holds nothing waits as long as it takes. One
// with a transaction or another unfinished message could deadlock with its like, so it gives up and frees what the
// channel holds.
func (ch *channel) admit(p *publishing) error {
	c, share := ch.connection, ch.connection.server.Budget.Share()
	cost := int64(p.size + len(p.properties) + len(p.message.Headers) + len(p.exchange) + len(p.key) + len(p.copies)*copyCost + budget.Message)
	if c.account.Held()+cost <= share && ch.charge(cost) == nil {
		return nil
	}
	c.flush()
	if c.account.Held()+cost > share {
		return refuse(preconditionFailed, "uncommitted and unfinished messages exceed the limit of %d bytes per connection; commit more often", share)
	}
	began := time.Now()
	return c.patiently(func(context.Context) error {
		err := ch.charge(cost)
		if err != nil && (c.account.Held() > 0 || ch.tx != nil) && time.Since(began) > holderWaits {
			return refuse(contentTooLarge, "the broker has no room for more uncommitted or unfinished messages; try again")
		}
		return err
	})
}

func (ch *channel) charge(cost int64) (err error) {
	if ch.tx != nil {
		err = ch.connection.account.TakeBulk(cost)
	} else {
		err = ch.connection.account.Take(cost)
	}
	if err == nil {
		ch.charged += cost
	}
	return err
}

// discharge drops the channel's unfinished and uncommitted messages, and releases their charge.
func (ch *channel) discharge() {
	if ch.tx != nil {
		ch.tx.published = nil
	}
	ch.connection.account.Release(ch.charged)
	ch.content, ch.charged = nil, 0
	ch.progress.Store(idleBody)
}

// States of channel.progress. Greater values count the seconds without a frame.
const (
	idleBody   = 0
	movingBody = 1
)

// stalled reports whether the client has abandoned a message. It is called every second in which the broker waits
// for the client.
func (c *connection) stalled() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, ch := range c.channels {
		if n := ch.progress.Load(); n != idleBody && ch.progress.CompareAndSwap(n, n+1) && time.Duration(n)*time.Second > bodyStall {
			return true
		}
	}
	return false
}

// admitConsumer refuses a consumer beyond the limit of the connection.
func (c *connection) admitConsumer() error {
	n := 0
	for _, ch := range c.channels {
		ch.mu.Lock()
		n += len(ch.consumers)
		ch.mu.Unlock()
	}
	if n >= mostConsumers {
		return refuse(preconditionFailed, "the connection has reached its limit of %d consumers", mostConsumers)
	}
	return nil
}
