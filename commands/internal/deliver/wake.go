package deliver

import (
	"leat/eventstore"
)

// wake makes the dispatchers of these channels look for messages.
func (dl *Deliverer) wake(channels ...eventstore.ChannelID) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, id := range channels {
		if id == eventstore.AnyChannel {
			dl.env.Channels.ForgetAll() // the settings of a channel may have changed
			for _, d := range dl.dispatchers {
				d.wake()
			}
			select {
			case dl.checkNow <- struct{}{}: // the notifier may want more frequent checks now
			default:
			}
		} else if d := dl.dispatchers[id]; d != nil {
			d.wake()
		}
	}
}

// Gone makes the dispatcher of a deleted queue notify its consumers. Consumers on other brokers notice within a second.
func (dl *Deliverer) Gone(queue string) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, d := range dl.dispatchers {
		if d.channel.Name == queue {
			d.wake()
		}
	}
}

// WakeAll makes every dispatcher look at its queue and its waiters.
func (dl *Deliverer) WakeAll() { dl.wake(eventstore.AnyChannel) }
