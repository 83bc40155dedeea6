package core

import (
	"maps"
	"slices"
	"sync"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// Intervals of the background sweep that handles expired leases, delays and TTLs.
const (
	SweepEvery  = 250 * time.Millisecond // longest pause between two sweeps
	SweepAtMost = 20 * time.Millisecond  // shortest pause after a sweep that found nothing more to do
)

// maxCachedChannels is how many channels an Alarm remembers.
const maxCachedChannels = 100_000

// Alarm wakes the sweeper early. Each sweep learns the next deadline, so only a TTL or delay that starts and ends
// between two sweeps would be handled late. Any command that may start such a timer sets the alarm; an idle broker
// never does.
type Alarm struct {
	wakeups chan struct{}

	mu                 sync.Mutex
	armed              bool
	hasShortTTL        map[domain.ChannelID]bool // whether each channel's TTL is shorter than SweepEvery
	unknownTTLChannels map[domain.ChannelID]struct{}
	invalidations      int // number of times that hasShortTTL was invalidated
}

// NewAlarm returns an alarm that is not set.
func NewAlarm() *Alarm {
	return &Alarm{wakeups: make(chan struct{}, 1), hasShortTTL: map[domain.ChannelID]bool{}, unknownTTLChannels: map[domain.ChannelID]struct{}{}}
}

// Short reports whether a TTL or delay could start and end between two sweeps.
func Short(span time.Duration) bool { return span > 0 && span < SweepEvery }

// Rings returns a channel that signals when a sweep is requested.
func (a *Alarm) Rings() <-chan struct{} { return a.wakeups }

// Set asks for a sweep after SweepAtMost. All calls within that time share it.
func (a *Alarm) Set() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.arm()
}

func (a *Alarm) arm() {
	if a.armed {
		return
	}
	a.armed = true
	time.AfterFunc(SweepAtMost, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.armed = false
		select {
		case a.wakeups <- struct{}{}:
		default:
		}
	})
}

// Arrived requests an early expiry sweep for new messages, unless their channels are known to have no short TTL. The
// notifier calls it, and passes AnyChannel after a policy change.
func (a *Alarm) Arrived(channels ...domain.ChannelID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range channels {
		short, known := a.hasShortTTL[id]
		switch {
		case id == eventstore.AnyChannel || len(a.hasShortTTL)+len(a.unknownTTLChannels) >= maxCachedChannels:
			clear(a.hasShortTTL)
			clear(a.unknownTTLChannels)
			a.invalidations++
		case !known:
			a.unknownTTLChannels[id] = struct{}{}
		case !short:
			continue
		}
		a.arm()
	}
}

// Unknown returns the channels whose policies the sweep has to read, and a callback for reporting which of them have a
// short TTL.
func (a *Alarm) Unknown() (channels []domain.ChannelID, learn func(short []domain.ChannelID)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	channels = slices.Collect(maps.Keys(a.unknownTTLChannels))
	altered := a.invalidations
	return channels, func(short []domain.ChannelID) {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.invalidations != altered {
			return
		}
		for _, id := range channels {
			a.hasShortTTL[id] = false
			delete(a.unknownTTLChannels, id)
		}
		for _, id := range short {
			a.hasShortTTL[id] = true
		}
	}
}
