package deliver

// A pause ends a queue's claims, but its consumers still hold what they have prefetched. The broker cannot take these messages
// back, because it learns late that a handler has begun one. So it tells the consumers, which release them.
//
// A notice applies to the deliveries before it, and no notice ends it. So a client keeps no state that a resume or a new
// connection could outdate.

// OnQueuePause sets a function that Next calls when the queue is paused. There is no second call unless messages were delivered
// since the first. Call OnQueuePause before Next.
func (c *Consumer) OnQueuePause(paused func(reason string)) { c.onQueuePause = paused }

// PolicyChanged makes this broker's consumers of a queue follow its policy at once. Those of other brokers do so within a second.
func (dl *Deliverer) PolicyChanged(queue string) {
	if len(dl.registry.matching(func(c *Consumer) bool { return c.channel.Name == queue })) == 0 {
		return
	}
	select {
	case dl.reconcileNow <- struct{}{}:
	default:
	}
}

// announcePauses tells the consumers of paused queues. It has to be repeated during a pause, because a claim that began before
// the pause may deliver after the first notice.
func (u *consumerRegistry) announcePauses() {
	reasons := map[*Consumer]string{}
	u.mu.Lock()
	for _, q := range u.queues {
		if q.pauseReason == "" {
			continue
		}
		for _, c := range q.consumers {
			reasons[c] = q.pauseReason
		}
	}
	u.mu.Unlock()
	for c, reason := range reasons {
		c.announcePause(reason) // lock order: Consumer.mu before consumerRegistry.mu
	}
}

func (c *Consumer) announcePause(reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.pauseAnnounced {
		c.pauseAnnounced = true
		c.pendingPause.Store(&reason)
		c.signalWindowChanged()
	}
}

func (c *Consumer) notifyQueuePause() {
	if c.pendingPause.Load() != nil && c.onQueuePause != nil {
		c.onQueuePause(*c.pendingPause.Swap(nil))
	}
}
