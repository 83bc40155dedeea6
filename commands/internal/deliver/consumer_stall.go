package deliver

import (
	"time"

	"leat/eventstore/domain"
)

// Pause stops or resumes deliveries to the consumer. A claim that is already running may still deliver
// messages.
func (c *Consumer) Pause(paused bool) {
	if c.paused.Swap(paused) && !paused {
		c.endCoolDown()
	}
	c.signalWindowChanged()
}

// Revocation lists deliveries that a consumer has lost without settling them.
type Revocation struct {
	Receipts []domain.Receipt
	TimedOut bool // they have reached the processing timeout
}

// OnRevoke sets a function that Next calls when it learns of lost deliveries. Call it before Next.
func (c *Consumer) OnRevoke(revoked func(Revocation)) { c.onRevoke = revoked }

// recordRevocation records lost deliveries, which are no longer outstanding. The caller holds mu.
func (c *Consumer) recordRevocation(receipts []domain.Receipt, timedOut bool) {
	switch last := len(c.pendingRevocations) - 1; {
	case len(receipts) == 0:
	case last >= 0 && c.pendingRevocations[last].TimedOut == timedOut:
		c.pendingRevocations[last].Receipts = append(c.pendingRevocations[last].Receipts, receipts...)
	default:
		c.pendingRevocations = append(c.pendingRevocations, Revocation{receipts, timedOut})
	}
}

func (c *Consumer) notifyRevoked() {
	c.mu.Lock()
	revoked := c.pendingRevocations
	c.pendingRevocations = nil
	c.mu.Unlock()
	for _, r := range revoked {
		if c.onRevoke != nil {
			c.onRevoke(r)
		}
	}
}

// revokeCoolDown is the cool-down during which a consumer gets nothing after its messages were revoked, so that other
// consumers get them. An ack or a resume ends it early, because it shows that the consumer is not stuck.
const revokeCoolDown = 10 * time.Second

// detectExternalRelease detects messages that are redelivered while the consumer still holds the same attempt. That means that
// someone else released them, perhaps on another broker or from SQL. The caller holds mu.
func (c *Consumer) detectExternalRelease(deliveries []Delivery) {
	if c.releasesInProgress.Load() > 0 {
		return
	}
	for i := range deliveries {
		d := &deliveries[i]
		if h := c.outstanding.byMessage[d.MessageID]; h.attempt == d.Attempt {
			taken := []domain.Receipt{{Delivery: h.delivery, Message: d.MessageID}}
			c.outstanding.remove(taken)
			c.recordRevocation(taken, false)
			c.coolDownUntil = time.Now().Add(revokeCoolDown)
		}
	}
}

func (c *Consumer) endCoolDown() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.coolDownUntil.IsZero() && !c.operatorReleasing {
		c.coolDownUntil = time.Time{}
		c.signalWindowChanged()
	}
}

// longHeldDeliveries describes the deliveries that a consumer has held for several seconds, for display in the consumer list. It
// is empty for most consumers, which therefore cause no writes.
type longHeldDeliveries struct {
	oldest          domain.Position // the oldest delivery at the last check
	unchangedChecks int             // consecutive checks that found the same oldest delivery
	reported        heldMessages
}

type heldMessages struct {
	InFlight int             `json:"inFlight,omitzero"`
	Delivery domain.Position `json:"delivery,omitzero"` // the oldest outstanding delivery
}

// checksUntilLongHeld is for how many periodic checks (reconcileConsumers) a consumer's oldest delivery must stay unsettled before the
// consumer list shows it as long-held.
const checksUntilLongHeld = 3

// checkLongHeld checks the consumer for long-held deliveries, and reports whether the consumer list needs an update.
func (c *Consumer) checkLongHeld() (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := &c.longHeld
	before := c.longHeld.reported
	if oldest := c.outstanding.oldest(); oldest != h.oldest {
		*h = longHeldDeliveries{oldest: oldest}
	} else {
		h.unchangedChecks++
		if h.unchangedChecks%checksUntilLongHeld == 0 {
			h.reported = heldMessages{c.outstanding.len(), oldest}
		}
	}
	return h.reported != before
}

func (c *Consumer) reportedHeldMessages() heldMessages {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longHeld.reported
}

// checkLongHeld checks which deliveries each consumer has left unsettled for several seconds. If that has changed, it
// flags the queue's row in leat.queue_uses for an update.
func (u *consumerRegistry) checkLongHeld() {
	for _, c := range u.matching(func(*Consumer) bool { return true }) {
		if c.checkLongHeld() { // lock order: Consumer.mu before consumerRegistry.mu
			u.mu.Lock()
			c.queueConsumers.needsSave = true
			u.mu.Unlock()
		}
	}
}
