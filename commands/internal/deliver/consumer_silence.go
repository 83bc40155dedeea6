package deliver

import "time"

// silence says whether a consumer has given a sign of life since it last let a lease expire. Without one it may be frozen
// or cut off, and would use up the attempts of every message that it is sent.
type silence int

const (
	heard  silence = iota
	silent         // onSilence is yet to be called
	asked
)

// OnSilence makes the consumer get no messages after one of its leases has expired, until Heard is called. Next calls ask
// when that begins. Call OnSilence before Next.
func (c *Consumer) OnSilence(ask func()) { c.onSilence = ask }

// Heard notes a sign of life from the client.
func (c *Consumer) Heard() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.silence != heard {
		c.silence = heard
		c.more()
	}
}

// expire removes the deliveries whose leases have ended, and returns when the next one ends. It needs the mu.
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
