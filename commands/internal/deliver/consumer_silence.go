package deliver

import "time"

// liveness tracks whether a consumer has shown any activity since one of its leases expired. If not, it may be frozen or
// disconnected, and would use up the attempts of every message sent to it.
type liveness int

const (
	livenessActive       liveness = iota
	livenessUnresponsive          // a lease has expired, and onUnresponsive has not been called yet
	livenessProbeSent
)

// OnSilence enables detection of unresponsive clients: whenever one of the consumer's leases expires, deliveries are
// suspended until Heard reports a sign of life. Next invokes the given callback at the start of each suspension. Call
// OnSilence before Next.
func (c *Consumer) OnSilence(ask func()) { c.onUnresponsive = ask }

// Heard notes a sign of life from the client.
func (c *Consumer) Heard() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.liveness != livenessActive {
		c.liveness = livenessActive
		c.signalWindowChanged()
	}
}

// expireLeases removes the deliveries whose leases have expired, and returns the next lease deadline. The caller holds mu.
func (c *Consumer) expireLeases(now time.Time) time.Time {
	before := c.outstanding.len()
	next, timedOut := c.outstanding.expire(now)
	c.recordRevocation(timedOut, true)
	if c.outstanding.len() < before {
		c.stall.explained = true
		c.suspectSilence()
	}
	return next
}

// suspectSilence suspends deliveries until the client shows a sign of life. The caller holds mu.
func (c *Consumer) suspectSilence() {
	if c.onUnresponsive != nil && c.liveness == livenessActive {
		c.liveness = livenessUnresponsive
	}
}

func (c *Consumer) notifyUnresponsive() {
	c.mu.Lock()
	ask := c.liveness == livenessUnresponsive
	if ask {
		c.liveness = livenessProbeSent
	}
	c.mu.Unlock()
	if ask {
		c.onUnresponsive()
	}
}
