package budget

import (
	"sync"
	"sync/atomic"

	"leat/eventstore/priority"
)

// bytesPerPublish is the part of a pool that allows one waiting publish. Its connection and goroutines take about twice as much.
const bytesPerPublish = 16 << 10

// waitingPublishes counts the HTTP publishes that have been admitted, and have not ended yet.
type waitingPublishes struct {
	mu       sync.Mutex
	count    int64
	channels map[string]*channelLoad // only those with a waiting publish, so the limit on count bounds them too
}

// channelLoad is what waits for one channel.
type channelLoad struct {
	name  string
	count int // guarded by the mutex of waitingPublishes
	bytes atomic.Int64
}

// CountPublishTo counts the account as one waiting publish until it is closed, or returns ErrExhausted. If the channel is quiet,
// the account may use the reserve of priority.QuietPublish, both in the count and for its bytes.
func (a *Account) CountPublishTo(channel string) error {
	waiting := a.pool.publishes
	waiting.mu.Lock()
	defer waiting.mu.Unlock()
	load := waiting.channels[channel]
	if load == nil {
		load = &channelLoad{name: channel}
	}
	class := priority.Ordinary
	if channel != "" {
		class = priority.OfPublish(load.count, load.bytes.Load())
	}
	reserve, _ := class.InputReserve(a.pool.size)
	if waiting.count >= max(1, (a.pool.size+reserve)/bytesPerPublish) {
		return ErrExhausted
	}
	waiting.count++
	waiting.channels[channel] = load
	load.count++
	load.bytes.Add(a.heldBytes)
	a.class = class
	a.channel = load
	return nil
}

// endPublish undoes CountPublishTo for an account that holds no bytes.
func (a *Account) endPublish() {
	waiting := a.pool.publishes
	waiting.mu.Lock()
	defer waiting.mu.Unlock()
	waiting.count--
	a.channel.count--
	if a.channel.count == 0 {
		delete(waiting.channels, a.channel.name)
	}
	a.class = priority.Ordinary
	a.channel = nil
}
