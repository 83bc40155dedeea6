package sandbox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

// dueTimeTolerance is the gap up to which two due times count as one moment. Messages that a test publishes with the same delay
// are that close, and would be handled side by side in production too.
const dueTimeTolerance = 10 * time.Second

// skippedMessages has the messages whose delays were skipped, in the order in which they were due, until they have been handled.
//
// A queue delivers its ready messages by priority and ID, and different queues have no common order. So making all of them due at
// once would lose the order of their times. A message is therefore held, which means that it stays delayed, for as long as it
// could overtake an earlier one.
type skippedMessages struct {
	mu            sync.Mutex
	entries       []skippedMessage
	dueGroupCount int
}

type skippedMessage struct {
	api.StoredMessage
	dueGroup int // the same for messages that were due simultaneously
	held     bool
}

// waitsFor reports whether the message has to be held until an earlier one is finished. served says that the earlier one's queue
// has workers. Without any, only the order within that queue matters, or a drain of another queue would never end.
func (e *skippedMessage) waitsFor(earlier *skippedMessage, served bool) bool {
	later := e.dueGroup > earlier.dueGroup
	switch {
	case later && served:
		return true
	case e.Channel != earlier.Channel:
		return false
	case e.Priority != earlier.Priority:
		return later && e.Priority > earlier.Priority
	default:
		return e.MessageID < earlier.MessageID
	}
}

// notYetDue returns the messages that were skipped, but are not due yet.
func (t *skippedMessages) notYetDue() map[domain.MessageID]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	ids := map[domain.MessageID]bool{}
	for i := range t.entries {
		if e := &t.entries[i]; e.held {
			ids[e.MessageID] = true
		}
	}
	return ids
}

// advanceTime lets time pass for the delayed messages of all queues, and returns how many become due. The others are due that much sooner.
// The cool-downs of circuits pass too.
func (b broker) advanceTime(ctx context.Context, by time.Duration) (due int, err error) {
	if by < 0 {
		return 0, errors.New("the time to skip must not be negative")
	}
	t := b.skippedMessages
	t.mu.Lock()
	defer t.mu.Unlock()
	// List all delayed messages before making any due. Otherwise, delayed messages that their handlers publish might be
	// skipped too, depending on timing.
	delayed, err := b.delayedMessages(ctx)
	if err != nil {
		return 0, err
	}
	slices.SortStableFunc(delayed, func(x, y api.StoredMessage) int { return x.DueAt.Compare(*y.DueAt) })
	now := time.Now()
	last := time.Time{}
	for i := range delayed {
		switch m := &delayed[i]; {
		case slices.ContainsFunc(t.entries, func(e skippedMessage) bool { return e.held && e.MessageID == m.MessageID }):
		case m.DueAt.Sub(now) <= by:
			if m.DueAt.Sub(last) > dueTimeTolerance {
				t.dueGroupCount++
				last = *m.DueAt
			}
			t.entries = append(t.entries, skippedMessage{*m, t.dueGroupCount, true})
			due++
		case m.State != stateBackoff: // a new time would turn a backoff into a deliberate delay, which drain does not skip
			if err := b.reschedule(ctx, m, api.MessagePatch{DeliverAt: new(m.DueAt.Add(-by))}); err != nil {
				return 0, err
			}
		}
	}
	if err := b.skipCoolDowns(ctx, by); err != nil {
		return 0, err
	}
	return due, b.releaseHeld(ctx)
}

// releaseHeldLoop makes held messages due when their turn comes, until the context ends.
func (b broker) releaseHeldLoop(ctx context.Context, log *slog.Logger) {
	for supervise.Sleep(ctx, pollInterval) {
		var err error
		b.skippedMessages.mu.Lock()
		if slices.ContainsFunc(b.skippedMessages.entries, func(e skippedMessage) bool { return e.held }) {
			err = b.releaseHeld(ctx)
		}
		b.skippedMessages.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			log.Warn("release skipped messages", "error", err)
		}
	}
}

// releaseHeld makes those held messages due that cannot overtake an earlier one. The caller has locked the timeline.
func (b broker) releaseHeld(ctx context.Context) error {
	t := b.skippedMessages
	all, open, served, err := b.unfinishedAndHeld(ctx)
	if err != nil {
		return err
	}
	// A message that waits behind a delayed one of its FIFO key is not open. It stays, because it is in the way once that is done.
	t.entries = slices.DeleteFunc(t.entries, func(e skippedMessage) bool {
		m := all[e.MessageID]
		return open[e.MessageID] == nil && (m == nil || m.State == "dead" || m.State == "delayed")
	})
	for i := range t.entries {
		e := &t.entries[i]
		if e.held = e.held && sameDueTime(all[e.MessageID], &e.StoredMessage); !e.held {
			continue
		}
		obstacle := slices.IndexFunc(t.entries[:i], func(earlier skippedMessage) bool {
			return open[earlier.MessageID] != nil && e.waitsFor(&earlier, served[earlier.Channel])
		})
		if obstacle < 0 {
			err = b.reschedule(ctx, &e.StoredMessage, dueNowPatch)
			e.held = err != nil
		} else if earlier := &t.entries[obstacle]; !earlier.held && open[earlier.MessageID].State == stateBackoff {
			err = b.reschedule(ctx, &earlier.StoredMessage, dueNowPatch) // its retry falls into the skipped time too
			open[earlier.MessageID].State = "ready"
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sameDueTime reports whether a message is still delayed as it was. The application may have rescheduled it.
func sameDueTime(now, then *api.StoredMessage) bool {
	return now.DueAt != nil && now.DueAt.Equal(*then.DueAt)
}

// unfinishedAndHeld returns all messages of the timeline's queues, and those that are unfinished or held. It also says which of
// those queues have workers.
func (b broker) unfinishedAndHeld(ctx context.Context) (all, open map[domain.MessageID]*api.StoredMessage, served map[string]bool, err error) {
	open = map[domain.MessageID]*api.StoredMessage{}
	served = map[string]bool{}
	all = map[domain.MessageID]*api.StoredMessage{}
	for i := range b.skippedMessages.entries {
		e := &b.skippedMessages.entries[i]
		if _, listed := served[e.Channel]; !listed {
			c, err := b.Channel(ctx, e.Channel)
			messages, unlisted := b.messages(ctx, e.Channel, "")
			if err = cmp.Or(err, unlisted); err != nil && !isGone(err) {
				return nil, nil, nil, err
			}
			served[e.Channel] = err == nil && *c.Counts.Consumers > 0 && c.Policy.Paused == ""
			for n := range messages {
				all[messages[n].MessageID] = &messages[n]
			}
			for _, m := range unfinishedMessages(messages, c.Mode == spec.FIFO) {
				open[m.MessageID] = &m
			}
		}
		if m := all[e.MessageID]; e.held && m != nil && sameDueTime(m, &e.StoredMessage) {
			open[e.MessageID] = m
		}
	}
	return all, open, served, nil
}
