package deliver

import "time"

// silence tracks whether a consumer has shown any activity since one of its leases expired. If not, it may be frozen or
// disconnected, and would use up the attempts of every message sent to it.
type silence int

const (
	heard  silence = iota
	silent         // a lease has expired, and onSilence has not been called yet
	asked
)

// OnSilence enables detection of unresponsive clients: whenever one of the consumer's leases expires, deliveries are
// suspended until Heard reports a sign of life. Next invokes the given callback at the start of each suspension. Call
// OnSilence before Next.
func (c *Consumer) OnSilence(ask func()) { c.onSilence = ask }

// Heard notes a sign of life from the client.
func (c *Consumer) Heard() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.silence != heard {
		c.silence = heard
		c.wakeNext()
	}
}

// expire removes the deliveries whose leases have expired, and returns the next lease deadline. The caller holds mu.
func (c *Consumer) expire(now time.Time) time.Time {
	before := c.outstanding.len()
	next, timedOut := c.outstanding.expire(now)
	c.revoke(timedOut, true)
	if c.outstanding.len() < before && c.onSilence != nil && c.silence == heard {
		c.silence = silent
	}
	return next
}

func (c *Consumer) tellSilence() {
	c.mu.Lock()
	ask := c.silence == silent
	if ask {
		c.silence = asked
	}
	c.mu.Unlock()
	if ask {
		c.onSilence()
	}
}
