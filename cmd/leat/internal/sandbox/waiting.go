package sandbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// pollEvery is the pause between two checks of a queue. The broker has no notification for an idle one.
const pollEvery = 20 * time.Millisecond

// backoff is the state that broker.messages gives to a message that is delayed because it has failed.
const backoff = "backoff"

func inBackoff(m *api.StoredMessage) bool { return m.State == backoff }

// drain waits until a queue has only dead letters, and messages that are delayed on purpose. It skips backoffs: they are
// random, so the number of attempts within a drain would otherwise depend on chance.
func (b broker) drain(ctx context.Context, queue string, timeout time.Duration) error {
	channel, err := b.Channel(ctx, queue)
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(timeout); ; supervise.Sleep(ctx, pollEvery) {
		messages, err := b.messages(ctx, queue, "")
		if err != nil {
			return err
		}
		open := unfinished(messages, channel.Mode == "fifo")
		if len(open) == 0 {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s was not drained within %v. It still has:%s", queue, timeout, describe(open))
		}
		if _, err := b.makeDue(ctx, open, inBackoff); err != nil {
			return err
		}
	}
}

// unfinished returns the messages that are in flight, or will be delivered without waiting for an intentional delay.
func unfinished(messages []api.StoredMessage, fifo bool) (open []api.StoredMessage) {
	blocked := map[string]bool{} // in a FIFO queue, the rest of a key waits behind a delayed message
	for i := range messages {
		switch m := &messages[i]; {
		case m.State == "dead":
		case m.State == "delayed":
			blocked[m.RoutingKey] = fifo
		case m.State == "inFlight" || !blocked[m.RoutingKey]:
			open = append(open, *m)
		}
	}
	return open
}

// wait waits until a message's flow (the messages connected by causes and copies) has finished. Meanwhile, it skips the
// retry backoffs of all queues.
func (b broker) wait(ctx context.Context, id domain.MessageID, timeout time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := b.WaitForFlow(ctx, id, timeout)
		ended <- err
	}()
	for {
		select {
		case err := <-ended:
			return err
		case <-time.After(2 * pollEvery):
			if _, err := b.skip(ctx, inBackoff); err != nil {
				return err
			}
		}
	}
}

// skip makes the selected delayed messages of all queues due, and counts them.
func (b broker) skip(ctx context.Context, selected func(*api.StoredMessage) bool) (int, error) {
	channels, err := b.Channels(ctx)
	if err != nil {
		return 0, err
	}
	// List all delayed messages before making any due. Otherwise, delayed messages that their handlers publish might be
	// made due too, depending on timing.
	var delayed []api.StoredMessage
	for i := range channels {
		if c := &channels[i]; c.Counts != nil && c.Counts.Delayed > 0 {
			messages, err := b.messages(ctx, c.Name, "delayed")
			if err != nil && !gone(err) {
				return 0, err
			}
			delayed = append(delayed, messages...)
		}
	}
	return b.makeDue(ctx, delayed, selected)
}

func (b broker) makeDue(ctx context.Context, messages []api.StoredMessage, selected func(*api.StoredMessage) bool) (n int, err error) {
	for i := range messages {
		if m := &messages[i]; selected(m) {
			_, err := b.AlterMessage(ctx, m.Channel, m.MessageID, api.MessagePatch{Delay: new(api.Duration)})
			if err != nil && !gone(err) {
				return n, err
			}
			n++
		}
	}
	return n, nil
}

// gone reports whether a consumer has taken a message, or the test has deleted a queue, since it was listed.
func gone(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && (p.Code == domain.MessageNotWaiting || p.Code == domain.ChannelNotFound)
}

// messages returns the messages of a queue that are in a state, or all for "", by ascending id.
func (b broker) messages(ctx context.Context, queue, state string) (all []api.StoredMessage, err error) {
	for filter := (client.MessagesFilter{State: state, Limit: 1000}); ; {
		page, err := b.Messages(ctx, queue, filter)
		if err != nil {
			return nil, err
		}
		for i := range page.Messages {
			if err := b.markBackoff(ctx, &page.Messages[i]); err != nil {
				return nil, err
			}
		}
		all = append(all, page.Messages...)
		if filter.Cursor = page.NextCursor; filter.Cursor == "" {
			return all, nil
		}
	}
}

// markBackoff sets a delayed message's state to backoff if it is waiting for a retry. It checks the message's history,
// because a failed message may since have been snoozed or rescheduled on purpose.
func (b broker) markBackoff(ctx context.Context, m *api.StoredMessage) error {
	if m.State != "delayed" || m.Attempts == 0 {
		return nil
	}
	history, err := b.History(ctx, m.MessageID)
	intended := slices.ContainsFunc(history, func(e api.Event) bool {
		return e.Kind == "message.altered" && e.DueAt != nil && m.DueAt != nil && e.DueAt.Equal(*m.DueAt)
	})
	if !intended {
		m.State = backoff
	}
	return err
}
