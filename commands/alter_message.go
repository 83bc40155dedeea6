package commands

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// MessagePatch changes a waiting message. A nil field keeps the value. Delay and DeliverAt exclude each other.
type MessagePatch struct {
	Delay     *time.Duration // deliver the message after this time; 0: now
	DeliverAt *time.Time     // deliver the message from then on
	Priority  *int
}

// WaitingMessage says when a message is delivered.
type WaitingMessage struct {
	DueAt    time.Time // earliest delivery time
	Priority int
}

// AlterMessage changes when a waiting message is delivered, or its priority. A message of a FIFO queue keeps its
// place, and the rest of its key waits behind it. If the message is not ready or delayed, the error is
// message_not_waiting.
func (b Broker) AlterMessage(
	ctx context.Context, actor, queue string, id domain.MessageID, patch MessagePatch,
) (WaitingMessage, error) {
	return b.alterWaitingMessage(ctx, actor, queue, id, eventstore.MessageAltered, patch)
}

// CancelMessage removes a waiting message from its queue. If the message is not ready, delayed or held by a circuit, the
// error is message_not_waiting.
func (b Broker) CancelMessage(ctx context.Context, actor, queue string, id domain.MessageID) error {
	_, err := b.alterWaitingMessage(ctx, actor, queue, id, eventstore.MessagePurged, MessagePatch{})
	return err
}

// CancelInFlight is CancelMessage, but also removes a message that is in flight, and revokes its lease. No retry or dead
// letter follows, and no circuit counts it. A consumer on another broker is told within about a second. If the message is a
// failed or skipped dead letter, or has left the queue, the error is message_not_waiting.
func (b Broker) CancelInFlight(ctx context.Context, actor, queue string, id domain.MessageID) error {
	return b.deliverer.CancelInFlight(ctx, actor, queue, id)
}

const alterWaitingMessageSQL = `-- commands.alterWaitingMessage
select c.due, c.priority
from leat_core.change_waiting($1, $2, $3::text::leat.event_kind, nullif($4, ''), coalesce($5, clock_timestamp() + $6), $7) c`

func (b Broker) alterWaitingMessage(
	ctx context.Context, actor, queue string, id domain.MessageID, kind domain.Kind, patch MessagePatch,
) (m WaitingMessage, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return m, err
	}
	defer leave()
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, queue)
	if err != nil {
		return m, err
	}
	if err := patch.check(ctx, b.env.Pool, actor, ch); err != nil {
		return m, err
	}
	var (
		delay    pgtype.Interval
		due      *time.Time
		priority *int
	)
	if patch.Delay != nil {
		delay = stmt.Interval(*patch.Delay)
	}
	err = stmt.QueryRow(ctx, b.env.Pool, alterWaitingMessageSQL, []any{ch.ID, id, string(kind), actor, patch.DeliverAt, delay, patch.Priority}, &due, &priority)
	switch {
	case core.IsGone(err):
		b.env.Channels.Forget(queue)
		return b.alterWaitingMessage(ctx, actor, queue, id, kind, patch)
	case err != nil:
		return m, err
	case due == nil:
		return m, domain.NewError(domain.MessageNotWaiting, "Message %d does not wait in queue %s.", id, queue)
	}
	b.env.Notifier.Committed(ch.ID)
	return WaitingMessage{DueAt: *due, Priority: *priority}, nil
}

// check validates the patch by the channel's rules for a new message.
func (p *MessagePatch) check(ctx context.Context, db stmt.Querier, actor string, ch core.Channel) error {
	var (
		f check.Faults
		m Message
	)
	f.Label("actor", actor)
	if p.Delay != nil {
		m.Delay = *p.Delay
	}
	if p.DeliverAt != nil {
		m.DeliverAt = *p.DeliverAt
	}
	if p.Delay != nil && p.DeliverAt != nil {
		f.Invalid(-1, "deliverAt", "and delay cannot be given together")
		m.Delay = 0
	}
	if p.Priority != nil {
		m.Priority = *p.Priority
	}
	now, err := publish.ClockFor(ctx, db, []Message{m})
	if err != nil {
		return err
	}
	publish.CheckMessage(&m, &f, -1, ch, now, check.APIPayload)
	return f.Err()
}
