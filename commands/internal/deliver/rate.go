package deliver

import (
	"time"
)

// reloadLimits reloads the queue's limits, and computes how many messages it may deliver now.
func (d *dispatcher) reloadLimits() {
	ctx, cancel := d.deliverer.env.BatchContext()
	defer cancel()
	// Look up the current settings, because d.channel may be stale. Ignore a failure: the claim that follows
	// will report the error.
	ch, err := d.deliverer.env.Channels.Find(ctx, d.deliverer.env.Pool, d.channel.Name)
	d.hasKeyConcurrency = ch.KeysBounded
	d.sharesClaims = ch.SharesClaims
	d.rateLimitRemaining = unlimited
	if err == nil && ch.DeliveryRate > 0 {
		d.rateLimitPerSecond = d.deliverer.env.Share(ch.DeliveryRate)
		d.rateLimiter.Set(time.Now(), d.rateLimitPerSecond)
		d.rateLimitRemaining = d.rateLimiter.Room()
	} else {
		d.rateLimitPerSecond = 0
	}
}

// chargeRateLimit counts messages that consumers got.
func (d *dispatcher) chargeRateLimit(messages int) {
	if d.rateLimitPerSecond > 0 && messages > 0 {
		d.rateLimiter.Pass(messages)
		d.rateLimitRemaining -= messages
	}
}

// applyRateLimit caps the total that a group of waiters requests at what the rate limit allows, with at least one message each.
func (d *dispatcher) applyRateLimit(group []*waiter) {
	left := d.rateLimitRemaining - len(group)
	for _, w := range group {
		w.wantedMessages = min(w.wantedMessages, 1+left)
		left -= w.wantedMessages - 1
	}
}
