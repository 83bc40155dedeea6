package replication

import (
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
	"leat/eventstore/supervise"
)

const (
	// streamPollInterval is how often the hub polls the database for its subscribed streams: whether they still exist, and
	// their first and end offsets.
	streamPollInterval = time.Second
)

var (
	// visibilityBackoff waits for a commit that the log table does not show: it waits for a standby, or a failover has lost it.
	visibilityBackoff = supervise.Backoff{Min: time.Millisecond, Max: 50 * time.Millisecond}
	// retryBackoff waits while the database is unavailable.
	retryBackoff = supervise.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}
)

// Poke reports that channels have new messages. A hub with a WAL tail does not need it.
func (h *Hub) Poke(channels ...domain.ChannelID) {
	h.mu.Lock()
	some := false
	for _, id := range channels {
		switch {
		case id == eventstore.AnyChannel:
			h.fullPollRequested = true
			some = true
		case h.rings[id] != nil && !h.tailLive:
			h.pollRequested[id] = true
			some = true
		}
	}
	h.mu.Unlock()
	if some {
		signal(h.pollNow)
	}
}

// Closed reports that a stream was closed. Without this, its subscribers learn it within a second.
func (h *Hub) Closed(channel domain.ChannelID) {
	h.mu.Lock()
	read := h.rings[channel] != nil
	if read {
		h.pollRequested[channel] = true
	}
	h.mu.Unlock()
	if read {
		signal(h.pollNow)
	}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is waiting already
	}
}

// pollStreamsLoop polls the streams' state every second (or at the notifier's interval), and after each Poke.
func (h *Hub) pollStreamsLoop(ctx context.Context) error {
	for last := time.Now(); ; {
		every := streamPollInterval
		if _, live := h.tailState(); !live && h.config.Notifier != nil {
			every = h.config.Notifier.LookEvery()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Until(last.Add(every))):
		case <-h.pollNow:
		}
		all := time.Since(last) >= every
		if all {
			last = time.Now()
		}
		asking, cancel := context.WithTimeout(ctx, pollTimeout)
		err := h.pollStreams(asking, h.streamsToPoll(all, all && every == streamPollInterval && !h.fullPollSchedule.Due(asking, h.config.Pool, h.ringCount())))
		cancel()
		if err != nil && ctx.Err() == nil {
			h.config.Logger.Debug("look where streams end", "error", err) // the next poll retries
		}
	}
}

func (h *Hub) ringCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.rings)
}

// streamsToPoll returns the streams to poll now. If the log has not advanced, a full poll skips the streams whose ring buffers
// already matched the database.
func (h *Hub) streamsToPoll(all, still bool) (channels []int32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if all || h.fullPollRequested {
		for id, r := range h.rings {
			if !still || h.fullPollRequested || h.pollRequested[id] || !r.matchedDatabase || r.checkedGeneration != h.connectionGeneration {
				channels = append(channels, int32(id))
			}
		}
	} else {
		for id := range h.pollRequested {
			channels = append(channels, int32(id))
		}
	}
	clear(h.pollRequested)
	h.fullPollRequested = false
	return channels
}

// pollStreams queries the state of streams, and updates their ring buffers.
func (h *Hub) pollStreams(ctx context.Context, channels []int32) error {
	if len(channels) == 0 {
		return nil
	}
	generation, live := h.tailState()
	rings := make([]*ring, len(channels))
	marks := make([]deliveredRow, len(channels))
	for i, id := range channels {
		if r := h.ringOf(domain.ChannelID(id)); r != nil {
			rings[i] = r
			marks[i] = r.lastDeliveredRow()
			r.matchedDatabase = false
		}
	}
	states, err := streamStates(ctx, h.config.Pool, channels, marks)
	if err == nil {
		err = h.evictStaleMessages(ctx)
	}
	if err != nil {
		h.invalidateRings()
		return err
	}
	byChannel := make(map[domain.ChannelID]streamState, len(states))
	for _, s := range states {
		byChannel[s.channel] = s
	}
	for i, r := range rings {
		if r == nil {
			continue
		}
		s := byChannel[r.channel] // zero state if a restore has removed the stream
		m := marks[i]
		if r.epochIsStale(s) {
			if err := h.failAfterRestore(ctx, r); err != nil {
				return err
			}
			continue
		}
		if s.lostDeliveredRow(m) {
			h.failDivergedRing(ctx, r, s, m)
			continue
		}
		h.applyState(r, s, m, generation, live)
		r.mu.RLock()
		r.matchedDatabase = r.end == s.end && s.hasAllDelivered(m)
		r.checkedGeneration = generation
		r.mu.RUnlock()
		if r.invisibleTooLong(s.end, time.Now(), h.config.LostAfter) {
			h.failAfterLostCommits(r, s)
		}
	}
	return nil
}

// lastInvalidationsSQL returns the positions of the latest message.erased and stream.indexed events, which invalidate cached
// messages. Both operations are serialized, so a new event always raises the result. Closed log partitions are not
// searched; to be safe, closing one raises the results as if it contained such events.
const lastInvalidationsSQL = `-- replication.lastInvalidations
select (select greatest(max(e.position), $1, leat_core.active_from() - 1) from leat_core.active_events() e
        where e.kind = 'message.erased' and leat_core.is_rare(e.kind, e.data) and e.position > $1),
       (select greatest(max(e.position), $2, leat_core.active_from() - 1) from leat_core.active_events() e
        where e.kind = 'stream.indexed' and leat_core.is_rare(e.kind, e.data) and e.position > $2)`

// evictStaleMessages empties the ring buffers after an erasure or after messages were assigned versions, because the cached
// messages may be stale. Subscriptions then read the log table until new messages arrive.
func (h *Hub) evictStaleMessages(ctx context.Context) error {
	h.evictionMu.Lock()
	erased, indexed := h.lastErasedEvent, h.lastIndexedEvent
	h.evictionMu.Unlock()
	if err := h.config.Pool.QueryRow(ctx, lastInvalidationsSQL, erased, indexed).Scan(&erased, &indexed); err != nil {
		return err
	}
	h.evictionMu.Lock() // held to the end, so that no other caller returns before the rings are empty
	defer h.evictionMu.Unlock()
	isNewErasure := erased > h.lastErasedEvent
	if !isNewErasure && indexed <= h.lastIndexedEvent {
		return nil
	}
	h.lastErasedEvent = max(erased, h.lastErasedEvent)
	h.lastIndexedEvent = max(indexed, h.lastIndexedEvent)
	h.mu.Lock()
	rings := h.allRings()
	h.mu.Unlock()
	for _, r := range rings {
		r.updateAndWake(func() { r.evictBefore(r.end) })
	}
	if isNewErasure {
		h.erasureCount.Add(1)
		if h.config.Points != nil {
			h.config.Points.wakeMembers()
		}
	}
	return nil
}

// pollTimeout is the timeout of a poll, because a connection can die silently.
const pollTimeout = 5 * time.Second

// invalidateRings makes all ring buffers revalidate after a database failure. The next response may come from another
// server, or from an older copy.
func (h *Hub) invalidateRings() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.connectionGeneration++
}

func (h *Hub) ringOf(channel domain.ChannelID) *ring {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.rings[channel]
}

func (h *Hub) tailState() (generation int, live bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connectionGeneration, h.tailLive
}

// syncRing makes sure that the stream's end offset has been queried for a ring buffer since the WAL tail last started or
// stopped, or a poll failed.
func (h *Hub) syncRing(ctx context.Context, r *ring, name string) error {
	generation, live := h.tailState()
	if r.isSynced(generation) {
		return nil
	}
	of := r.lastDeliveredRow()
	state, err := streamByID(ctx, h.config.Pool, name, r.channel, of)
	if err != nil {
		return err
	}
	if r.epochIsStale(state) {
		if err := h.failAfterRestore(ctx, r); err != nil {
			return err
		}
		return r.endError()
	}
	if state.lostDeliveredRow(of) {
		h.failDivergedRing(ctx, r, state, of)
		return r.endError()
	}
	h.applyState(r, state, of, generation, live)
	return nil
}

// applyState updates a ring buffer with a stream state polled from the database. While the WAL tail is live, it is the tail
// that advances the buffer's end offset. The polled end offset is then used only once, to cover commits from before the
// tail started, or when the buffer lags for two polls in a row, which indicates a faulty tail. The buffer is marked as
// synced for this hub generation only if the log still has the row it last delivered.
func (h *Hub) applyState(r *ring, s streamState, m deliveredRow, generation int, live bool) {
	if err := s.goneError(); err != nil {
		r.fail(err)
		return
	}
	r.updateAndWake(func() {
		r.streamFirstOffset = max(r.streamFirstOffset, s.first)
		r.streamClosed = s.closed
		r.closedAtOffset = s.end
		late := r.lagging && r.end < s.end
		r.lagging = r.end < s.end
		if !live || r.syncedGeneration < generation || late {
			r.advanceEnd(s.end)
		}
		if s.hasAllDelivered(m) {
			r.syncedGeneration = max(r.syncedGeneration, generation)
		}
	})
	if r.hasHoles() {
		h.scheduleFill(r)
	}
}

// scheduleFill queues a ring buffer for the workers that load its missing messages.
func (h *Hub) scheduleFill(r *ring) {
	h.mu.Lock()
	if !r.fillQueued {
		r.fillQueued = true
		h.fillQueue = append(h.fillQueue, r)
	}
	h.mu.Unlock()
	signal(h.wakeFillWorker)
}

// fillRings is a worker that loads the missing messages of queued ring buffers.
func (h *Hub) fillRings(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-h.wakeFillWorker:
		}
		if r := h.nextRingToFill(); r != nil {
			if pause := h.fillFirstHole(ctx, r); pause > 0 {
				time.AfterFunc(pause, func() { h.finishFill(r) })
			} else {
				h.finishFill(r)
			}
		}
	}
}

// nextRingToFill dequeues the ring buffer that has waited longest for its missing messages.
func (h *Hub) nextRingToFill() *ring {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.fillQueue) == 0 {
		return nil
	}
	r := h.fillQueue[0]
	h.fillQueue = h.fillQueue[1:]
	if len(h.fillQueue) > 0 {
		signal(h.wakeFillWorker) // wake another worker
	}
	return r
}

// finishFill requeues a ring buffer if it still has messages to load.
func (h *Hub) finishFill(r *ring) {
	h.mu.Lock()
	r.fillQueued = false
	h.mu.Unlock()
	if r.hasHoles() {
		h.scheduleFill(r)
	}
}

// fillFirstHole reads one page of a ring's missing messages. It returns the pause before the next
// page.
func (h *Hub) fillFirstHole(ctx context.Context, r *ring) (pause time.Duration) {
	from, to, before := r.firstHole()
	if from == to {
		return 0
	}
	c := streamlog.Cursor{Channel: r.channel, Next: from}
	c.After(before)
	reading, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	generation, _ := h.tailState()
	if err := h.syncRing(reading, r, ""); err != nil || !r.isSynced(generation) {
		r.fillBackoff = retryBackoff.Next(r.fillBackoff)
		return r.fillBackoff
	}
	p, err := readPage(reading, h.config.Pool, &c, to, maxPageBytes)
	switch {
	case err != nil:
		if ctx.Err() == nil {
			h.config.Logger.Warn("read the messages that a stream's subscribers wait for", "channel", r.channel, "error", err)
		}
		r.fillBackoff = retryBackoff.Next(r.fillBackoff)
	case len(p.Messages) == 0:
		r.fillBackoff = visibilityBackoff.Next(r.fillBackoff)
	default:
		r.fillBackoff = 0
		r.updateAndWake(func() {
			r.put(p.Messages)
			r.recordDelivered(deliveredRowOfPage(p), generation)
		})
	}
	return r.fillBackoff
}

// readTimeout is the timeout for reading a page.
const readTimeout = 30 * time.Second
