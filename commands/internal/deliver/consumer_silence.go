package deliver

import "time"

// liveness tracks whether a consumer has shown any activity since one of its leases expired. If not, it may be frozen or
// disconnected, and would use up the attempts of every message sent to it.
type liveness int

const (
	livenessActive liveness = iota
	livenessSilent          // a lease has expired, and onSilence has not been called yet
	livenessProbed
)

// OnSilence enables detection of unresponsive clients: whenever one of the consumer's leases expires, deliveries are
// suspended until Heard reports a sign of life. Next invokes the given callback at the start of each suspension. Call
// OnSilence before Next.
func (c *Consumer) OnSilence(ask func()) { c.onSilence = ask }

// Heard notes a sign of life from the client.
func (c *Consumer) Heard() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.liveness != livenessActive {
		c.liveness = livenessActive
		c.wakeNext()
	}
}

// expire removes the deliveries whose leases have expired, and returns the next lease deadline. The caller holds mu.
func (c *Consumer) expire(now time.Time) time.Time {
	before := c.outstanding.len()
	next, timedOut := c.outstanding.expire(now)
	c.revoke(timedOut, true)
	if c.outstanding.len() < before && c.onSilence != nil && c.liveness == livenessActive {
		c.liveness = livenessSilent
	}
	return next
}

func (c *Consumer) notifySilence() {
	c.mu.Lock()
	ask := c.liveness == livenessSilent
	if ask {
		c.liveness = livenessProbed
	}
	c.mu.Unlock()
	if ask {
		c.onSilence()
	}
}
