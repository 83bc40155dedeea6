package replication

import (
	"maps"
	"sync/atomic"

	"leat/eventstore"
)

// maxIdleCounters bounds the memory for the counters of streams without subscribers, which may have been deleted.
const maxIdleCounters = 100_000

// Delivered returns how many messages subscriptions have returned.
func (h *Hub) Delivered() int64 { return h.delivered.Load() }

// DeliveredFrom is like Delivered, for one stream. The count may restart at 0 while the stream has no subscribers.
func (h *Hub) DeliveredFrom(stream eventstore.ChannelID) int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	if counter := h.deliveries[stream]; counter != nil {
		return counter.Load()
	}
	return 0
}

// deliveryCounter returns the counter of a stream, and creates it if needed. The caller holds h.mu.
func (h *Hub) deliveryCounter(stream eventstore.ChannelID) *atomic.Int64 {
	if h.deliveries[stream] == nil {
		if len(h.deliveries) >= len(h.rings)+maxIdleCounters {
			maps.DeleteFunc(h.deliveries, func(id eventstore.ChannelID, _ *atomic.Int64) bool { return h.rings[id] == nil })
		}
		h.deliveries[stream] = new(atomic.Int64)
	}
	return h.deliveries[stream]
}
