package deliver

import (
	"time"
)

// reloadLimits reloads the queue's limits, and computes how many messages it may deliver now.
func (d *dispatcher) reloadLimits() {
	ctx, cancel := d.deliverer.env.BatchContext()
	defer cancel()
	// Look up the current settings, because d.channel may be stale. Ignore a failure: the delivery query that follows
	// will report the error.
	ch, err := d.deliverer.env.Channels.Find(ctx, d.deliverer.env.Pool, d.channel.Name)
	d.keysBounded = ch.KeysBounded
	if d.allowance = unlimited; err == nil && ch.DeliveryRate > 0 {
		d.perSecond = d.deliverer.env.Share(ch.DeliveryRate)
		d.rate.Set(time.Now(), d.perSecond)
		d.allowance = d.rate.Room()
	} else {
		d.perSecond = 0
	}
}

// delivered counts messages that consumers got.
func (d *dispatcher) delivered(messages int) {
	if d.perSecond > 0 && messages > 0 {
		d.rate.Pass(messages)
		d.allowance -= messages
	}
}

// applyRateLimit caps the total that a group of waiters requests at what the rate limit allows, with at least one message each.
func (d *dispatcher) applyRateLimit(group []*waiter) {
	left := d.allowance - len(group)
	for _, w := range group {
		w.want = min(w.want, 1+left)
		left -= w.want - 1
	}
}
