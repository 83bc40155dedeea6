// Package erase removes the content of messages from the log and from all queues.
package erase

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// Broker has the commands of this package. commands.Broker embeds it, so its exported methods are public.
type Broker struct {
	env *core.Env
}

// New returns a Broker.
func New(env *core.Env) *Broker { return &Broker{env: env} }

// EraseRequest selects published messages. All their copies are erased with them. Either IDs
// are set, or at least one of RoutingKey and Headers. Messages must match all fields that are
// set.
type EraseRequest struct {
	IDs        []eventstore.MessageID // of any members of their families
	Channel    string                 // where the messages were published, or copied; it may be deleted; "" selects all
	RoutingKey *string                // in that channel
	Headers    json.RawMessage        // an object whose names and values the messages must have

	Actor  string // for the log; "" when not known
	Reason string // for the log
	DryRun bool   // count messages, and change nothing
	// From is the Next of an erasure that an error has ended. Default: the beginning of the log.
	From eventstore.Position
	// Progress gets the result so far after each transaction. Default: none.
	Progress func(Erasure)
}

// Erasure says what an erasure has done so far.
type Erasure struct {
	Messages int64               // published messages whose payloads and headers are gone; in a dry run, messages that would be erased
	Purged   int64               // messages that were removed from queues, copies included
	Next     eventstore.Position // messages before this position are done
	End      eventstore.Position // the erasure ends here: later messages stay
}

// Finished reports whether everything up to the end is done.
func (e Erasure) Finished() bool { return e.Next > e.End }

const eraseSQL = `-- commands.erase
select e.next,
       e.erased,
       e.purged
from leat_core.erase($1, $2, $3, $4::text::jsonb, $5, $6, $7, nullif($8, ''), nullif($9, '')) e`

const lastEventSQL = `-- commands.lastEvent
select coalesce(max(e.position), 0) from leat.events e`

const (
	erasePage     = 5000        // messages of a transaction, which reads all queues
	erasePatience = time.Minute // how long a page tries again while another transaction holds what it needs
)

// Erase removes the payloads and headers of messages for good: from the log, and so from all
// queues and streams that have copies. The events of the messages stay, and a message.erased
// event names the user that erased them. Messages that are published after the call stay. Without
// IDs, the error is Busy if an open transaction that began before holds the log back for 5 seconds.
//
// Many messages take several transactions. After an error, call Erase again.
func (b *Broker) Erase(ctx context.Context, req EraseRequest) (Erasure, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return Erasure{}, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return Erasure{}, err
	}
	done := Erasure{Next: max(req.From, 1)}
	if err := stmt.QueryRow(ctx, b.env.Pool, lastEventSQL, nil, &done.End); err != nil {
		return done, err
	}
	if req.IDs == nil { // otherwise a message could appear behind the search
		if _, err := eventstore.New(b.env.Pool).Settle(ctx, done.End, time.Time{}, eventstore.SettlePatience); err != nil {
			return done, err
		}
	}
	if !req.DryRun {
		if err := eventstore.New(b.env.Pool).PrepareErasure(ctx); err != nil {
			return done, err
		}
	}
	for {
		if err := b.erasePage(ctx, &req, &done); err != nil {
			return done, err
		}
		if req.Progress != nil {
			req.Progress(done)
		}
		if done.Finished() {
			return done, nil
		}
		if err := b.env.Pause(ctx, 0); err != nil { // the broker stops
			return done, err
		}
	}
}

// erasePage erases the next page. It tries again while another transaction holds some of its
// messages.
func (b *Broker) erasePage(ctx context.Context, req *EraseRequest, done *Erasure) error {
	var ids []int64 // nil becomes null, which selects by the other fields
	for _, id := range req.IDs {
		ids = append(ids, int64(id))
	}
	args := []any{
		ids,
		pgtype.Text{String: req.Channel, Valid: req.Channel != ""},
		req.RoutingKey,
		pgtype.Text{String: string(req.Headers), Valid: len(req.Headers) > 0},
		done.Next - 1, done.End,
		pgtype.Int4{Int32: erasePage, Valid: !req.DryRun},
		req.Actor, req.Reason,
	}
	for begin, wait := time.Now(), core.BusyBackoff.Min; ; wait = core.BusyBackoff.Next(wait) {
		var (
			next           eventstore.Position
			erased, purged int64
		)
		err := stmt.QueryRow(ctx, b.env.Pool, eraseSQL, args, &next, &erased, &purged)
		if err == nil {
			done.Next, done.Messages, done.Purged = next+1, done.Messages+erased, done.Purged+purged
			return nil
		}
		if !errors.Is(err, &eventstore.Error{Code: eventstore.Busy}) || time.Since(begin) > erasePatience {
			return err
		}
		if err := b.env.Pause(ctx, wait); err != nil {
			return err
		}
	}
}

func (req *EraseRequest) check() error {
	var f check.Faults
	f.Label("actor", req.Actor)
	f.Text(-1, "reason", req.Reason, check.MaxReason)
	if req.From < 0 {
		f.Invalid(-1, "from", "must not be negative")
	}
	if req.Channel != "" {
		f.Name("channel", req.Channel)
	}
	if req.RoutingKey != nil {
		f.Key(-1, "routingKey", *req.RoutingKey)
	}
	if err := check.Headers(req.Headers); err != nil {
		f.Invalid(-1, "headers", "%v", err)
	} else if len(req.Headers) > 0 && !bytes.ContainsRune(req.Headers, '"') {
		f.Invalid(-1, "headers", "must name a header, because {} would select all messages that have headers")
	}
	others := req.RoutingKey != nil || len(req.Headers) > 0
	switch {
	case req.IDs == nil && !others:
		return eventstore.NewError(eventstore.InvalidRequest, "The request must select messages by messageIds, routingKey or headers.")
	case req.IDs != nil && (others || req.Channel != ""):
		return eventstore.NewError(eventstore.InvalidRequest, "The request selects messages by messageIds, so it must not have a channel, routingKey or headers.")
	case req.IDs != nil && len(req.IDs) == 0:
		return eventstore.NewError(eventstore.BatchEmpty, "The request holds no messageIds.")
	case len(req.IDs) > check.MaxMessageIDs:
		return eventstore.NewError(eventstore.BatchTooLarge, "The request holds %d messageIds, more than %d.", len(req.IDs), check.MaxMessageIDs)
	}
	for i, id := range req.IDs {
		if id <= 0 {
			f.Invalid(i, "messageIds", "must be greater than 0")
		}
	}
	return f.Err()
}
