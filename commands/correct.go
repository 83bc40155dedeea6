package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// CorrectRequest replaces a dead letter with a corrected message. The parts that are not set stay as the dead letter has
// them, but at least one has to be set.
type CorrectRequest struct {
	Queue string
	ID    domain.MessageID // the dead letter's ID
	Actor string           // for the log; "" when not known

	Payload     []byte          // nil: unchanged; an empty slice is an empty payload
	ContentType string          // "": unchanged
	Headers     json.RawMessage // a JSON object that replaces all headers; nil: unchanged
	RoutingKey  *string         // nil: unchanged

	To  string        // the channel that gets the correction; default: the queue
	TTL time.Duration // counted from the correction; 0: the channel's TTL, if any
}

// CorrectResult is the outcome of a correction.
type CorrectResult struct {
	MessageID    domain.MessageID
	CircuitOpen  bool            // the correction bypassed its key's open circuit, which still blocks the key's other messages
	DeadLettered bool            // the correction is held behind a circuit: after earlier messages of its key, or in another key or queue
	Position     domain.Position // upper bound on the positions of the command's events
}

// Correct publishes a corrected version of a dead letter, and removes the dead letter from its queue, in one
// transaction. The correction is a new message with its own payload, not a copy. The log keeps both messages, and their
// lineage connects them.
//
// The target channel's allowed producers and size limit apply, as for any publish. In the dead letter's own queue, the
// correction is not routed along the links again. It has the place of the dead letter, and the delay of a held one. It
// bypasses its key's open circuit, unless it would overtake a message there. In any other channel, it is routed as usual.
//
// The error is MessageNotDead if the queue has no such dead letter, so a repeated call publishes nothing. It is
// Unroutable if the target is an exchange and none of its links matches. It is QueueFull if a queue has no room for the
// correction, also one that would evict another message for a publish.
func (b Broker) Correct(ctx context.Context, req CorrectRequest) (CorrectResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return CorrectResult{}, err
	}
	defer leave()
	for begin, pause := time.Now(), core.BusyBackoff.Min; ; pause = core.BusyBackoff.Next(pause) {
		result, err := b.correctDeadLetter(ctx, &req)
		if core.IsGone(err) { // the queue may have been recreated under the same name
			b.env.Channels.Forget(req.Queue)
			result, err = b.correctDeadLetter(ctx, &req)
		}
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) || time.Since(begin) > lockRetryTimeout {
			return result, err
		}
		if err := b.env.Pause(ctx, pause); err != nil {
			return result, err
		}
	}
}

const correctDeadLetterSQL = `-- commands.correctDeadLetter
select coalesce(c.id, 0), c.routed, c.dead_lettered, c.admitted, pg_sequence_last_value('leat.position_seq')
from leat_core.correct_dead($1, $2, $3, $4, $5, nullif($6, ''), nullif($7, '')::jsonb, $8, nullif($9, '')) c`

func (b Broker) correctDeadLetter(ctx context.Context, req *CorrectRequest) (result CorrectResult, err error) {
	queue, err := b.env.Channels.Find(ctx, b.env.Pool, req.Queue)
	if err != nil {
		return result, err
	}
	target, err := b.env.Channels.Find(ctx, b.env.Pool, cmp.Or(req.To, req.Queue))
	if err != nil {
		return result, err
	}
	if err := req.check(target); err != nil {
		return result, err
	}
	var ttl pgtype.Interval
	if req.TTL > 0 {
		ttl = stmt.Interval(req.TTL)
	}
	args := []any{queue.ID, req.ID, target.Name, req.RoutingKey, req.Payload, req.ContentType, string(req.Headers), ttl, req.Actor}
	err = pgx.BeginTxFunc(ctx, b.env.Pool, pgx.TxOptions{BeginQuery: beginTransactSQL}, func(tx pgx.Tx) error {
		var routed bool
		err := stmt.QueryRow(ctx, tx, correctDeadLetterSQL, args, &result.MessageID, &routed, &result.DeadLettered, &result.CircuitOpen, &result.Position)
		switch {
		case err != nil:
			return stmt.NotExecuted(err)
		case result.MessageID == 0:
			return domain.NewError(domain.MessageNotDead, "Message %d is not among the dead letters of %s.", req.ID, req.Queue)
		case !routed:
			return domain.NewError(domain.Unroutable, "No link of %s takes the correction, so the dead letter stays.", target.Name)
		}
		return nil
	})
	if err != nil {
		return CorrectResult{}, eventstore.FromPg(err)
	}
	b.env.Notifier.Committed(target.ID)
	return result, nil
}

func (req *CorrectRequest) check(target core.Channel) error {
	if req.Payload == nil && req.ContentType == "" && req.Headers == nil && req.RoutingKey == nil {
		return domain.NewError(domain.InvalidRequest,
			"The correction changes nothing. Give a payload, content type, headers or routing key, or recover the dead letter as it is.")
	}
	var f check.Faults
	f.Label("actor", req.Actor)
	m := Message{Payload: req.Payload, ContentType: req.ContentType, Headers: req.Headers, TTL: req.TTL}
	if req.RoutingKey != nil {
		m.RoutingKey = *req.RoutingKey
	}
	publish.CheckMessage(&m, &f, -1, target, time.Time{}, check.APIPayload)
	return f.Err()
}
