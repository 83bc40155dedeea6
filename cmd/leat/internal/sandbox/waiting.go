package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

// pollInterval is the pause between two checks of a queue. The broker has no notification for an idle one.
const pollInterval = 20 * time.Millisecond

// stateBackoff is the state that broker.messages gives to a message that is delayed because it has failed.
const stateBackoff = "backoff"

// awaitQueueDrained waits until a queue has only dead letters, and messages that are delayed on purpose. It skips backoffs: they are
// random, so the number of attempts within a drain would otherwise depend on chance.
func (b broker) awaitQueueDrained(ctx context.Context, queue string, timeout time.Duration) error {
	channel, err := b.Channel(ctx, queue)
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(timeout); ; supervise.Sleep(ctx, pollInterval) {
		recovering, err := b.recoveringKeys(ctx, queue)
		if err = cmp.Or(err, b.skipBackoffs(ctx, queue)); err != nil {
			return err
		}
		held := b.skippedMessages.notYetDue() // before the listing, so that a message released meanwhile is in one of the two
		messages, err := b.messages(ctx, queue, "")
		if err != nil {
			return err
		}
		open := unfinishedMessages(messages, channel.Mode == spec.FIFO)
		if len(open) == 0 {
			open = recoveringMessages(messages, recovering)
		}
		if len(open) == 0 {
			open = slices.DeleteFunc(messages, func(m api.StoredMessage) bool { return !held[m.MessageID] })
		}
		if len(open) == 0 {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s was not drained within %v. It still has:%s", queue, timeout, formatMessages(open))
		}
	}
}

// awaitPointCaughtUp waits until a replication point has passed all messages of its stream. The reader may still have to create
// the point. Readers wait out a backoff by themselves, so it cannot be skipped: the point has a short one meanwhile.
func (b broker) awaitPointCaughtUp(ctx context.Context, stream, name string, timeout time.Duration) error {
	var usual api.Duration // the point's maxDelay, once it is shortened
	setMaxDelay := func(delay api.Duration) error {
		_, err := b.AlterPoint(context.WithoutCancel(ctx), stream, name, api.PointPatch{Retry: &api.RetryPatch{MaxDelay: &delay}})
		return err
	}
	defer func() {
		if usual > 0 {
			_ = setMaxDelay(usual) // fails only if the point or its broker is gone
		}
	}()
	for deadline := time.Now().Add(timeout); ; supervise.Sleep(ctx, pollInterval) {
		p, err := b.Point(ctx, stream, name)
		switch {
		case hasCode(err, domain.PointNotFound) && time.Now().Before(deadline):
			continue
		case err != nil || p.Lag == 0:
			return err
		case p.Paused != "":
			return fmt.Errorf("point %s of %s has stopped: %s", name, stream, p.Paused)
		case time.Now().After(deadline):
			return fmt.Errorf("%s was not drained within %v. Point %s is at offset %d of %d", stream, timeout, name, p.Next, p.End)
		case usual == 0 && p.Retry.MaxDelay > 0:
			usual = p.Retry.MaxDelay
			if err := setMaxDelay(api.Duration(time.Millisecond)); err != nil {
				return err
			}
		}
	}
}

// unfinishedMessages returns the messages that are in flight, or will be delivered without waiting for an intentional delay.
func unfinishedMessages(messages []api.StoredMessage, fifo bool) (open []api.StoredMessage) {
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

// awaitFlow waits until a message's flow has finished. Meanwhile, it skips the
// retry backoffs of all queues. It fails early if all that is left waits behind delays that outlast the timeout.
func (b broker) awaitFlow(ctx context.Context, id domain.MessageID, timeout time.Duration) error {
	var before []api.FlowStep
	for deadline := time.Now().Add(timeout); ; {
		recovering, err := b.recoveringKeys(ctx, "")
		if err != nil {
			return err
		}
		held := b.skippedMessages.notYetDue()
		flow, err := b.WaitForFlow(ctx, id, 2*pollInterval)
		// The messages are read after the outcome, so only its steps say which ones were dead at that time.
		probed := func(m api.FlowMessage) bool {
			wasDead := func(step api.FlowStep) bool { return step.MessageID == m.MessageID && step.State == "dead" }
			return recovering[queueKey{m.Channel, m.RoutingKey}] && slices.ContainsFunc(flow.Unfinished, wasDead)
		}
		if i := slices.IndexFunc(flow.Messages, func(m api.FlowMessage) bool { return held[m.MessageID] }); err == nil && i >= 0 {
			err = fmt.Errorf("message %d in %s waits for skipped messages that were due before it", flow.Messages[i].MessageID, flow.Messages[i].Channel)
			supervise.Sleep(ctx, pollInterval)
		} else if flow.Outcome == api.FlowFailed && slices.ContainsFunc(flow.Messages, probed) {
			supervise.Sleep(ctx, pollInterval)
		} else if flow.Outcome != api.FlowPending {
			return err
		}
		if time.Now().After(deadline) {
			return err
		}
		// The delays are deliberate if they are still the same after the backoffs were skipped.
		blocked := blockedSteps(flow.Unfinished, held, deadline)
		if len(blocked) > 0 && reflect.DeepEqual(blocked, before) {
			return fmt.Errorf("the flow of message %d cannot finish unless the test skips time. %s", id, flow.Summary)
		}
		before = blocked
		if err := b.skipAllBackoffs(ctx); err != nil {
			return err
		}
	}
}

// blockedSteps returns the pending steps of a flow if all of them wait behind messages that are due after the deadline.
func blockedSteps(steps []api.FlowStep, held map[domain.MessageID]bool, deadline time.Time) (blocked []api.FlowStep) {
	for _, step := range steps {
		switch {
		case held[step.MessageID] || held[step.Behind]:
			return nil
		case step.Status == "delayed":
		case step.BehindUntil == nil || step.BehindUntil.Before(deadline):
			return nil
		default:
			blocked = append(blocked, step)
		}
	}
	return blocked
}

// delayedMessages returns the delayed messages of all queues.
func (b broker) delayedMessages(ctx context.Context) (all []api.StoredMessage, err error) {
	channels, err := b.Channels(ctx)
	for i := range channels {
		if c := &channels[i]; c.Counts != nil && c.Counts.Delayed > 0 {
			messages, err := b.messages(ctx, c.Name, "delayed")
			if err != nil && !isGone(err) {
				return nil, err
			}
			all = append(all, messages...)
		}
	}
	return all, err
}

func (b broker) skipAllBackoffs(ctx context.Context) error {
	channels, err := b.Channels(ctx)
	for i := range channels {
		if c := &channels[i]; c.Counts != nil && c.Counts.Delayed > 0 {
			if err := b.skipBackoffs(ctx, c.Name); err != nil && !isGone(err) {
				return err
			}
		}
	}
	return err
}

func (b broker) skipBackoffs(ctx context.Context, queue string) error {
	_, err := b.RetryNow(ctx, queue, api.RetryNowRequest{}, nil)
	return err
}

var dueNowPatch = api.MessagePatch{Delay: new(api.Duration)}

func (b broker) reschedule(ctx context.Context, m *api.StoredMessage, patch api.MessagePatch) error {
	if _, err := b.AlterMessage(ctx, m.Channel, m.MessageID, patch); !isGone(err) {
		return err
	}
	return nil
}

// isGone reports whether a consumer has taken a message, or the test has deleted a queue, since it was listed.
func isGone(err error) bool {
	return hasCode(err, domain.MessageNotWaiting) || hasCode(err, domain.ChannelNotFound)
}

func hasCode(err error, code domain.Code) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == code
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
		m.State = stateBackoff
	}
	return err
}
