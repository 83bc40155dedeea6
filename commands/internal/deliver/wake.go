package deliver

import (
	"leat/eventstore"
)

// wake makes the dispatchers of these channels look for messages.
func (b *Broker) wake(channels ...eventstore.ChannelID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range channels {
		if id == eventstore.AnyChannel {
			b.env.Channels.ForgetAll() // the settings of a channel may have changed
			for _, d := range b.dispatchers {
				d.wake()
			}
			select {
			case b.checkNow <- struct{}{}: // the notifier may want more frequent checks now
			default:
			}
		} else if d := b.dispatchers[id]; d != nil {
			d.wake()
		}
	}
}

// Gone makes the dispatcher of a deleted queue tell its consumers. Those of other brokers notice it within a second.
func Gone(b *Broker, queue string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, d := range b.dispatchers {
		if d.channel.Name == queue {
			d.wake()
		}
	}
}

// WakeAll makes every dispatcher look at its queue and its waiters.
func WakeAll(b *Broker) { b.wake(eventstore.AnyChannel) }
