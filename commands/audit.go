package commands

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/eventstore"
)

// auditedSQL hides its parameter from the planner in subqueries. Otherwise a plan for the given names would look cheaper
// than the cached one, and PostgreSQL would plan each call.
const auditedSQL = `-- commands.audited
select c.id from leat.channels c where c.audited and (select '' = any ($1::text[]))
union
select c.id from leat.channels c where c.audited and c.name = any ((select $1)::text[])`

const noteReadSQL = `-- commands.noteRead
select leat_core.append('access.read', c.id, nullif($2, ''), null, jsonb_strip_nulls(jsonb_build_object('request', $3::text, 'message', $4::bigint)))
from unnest($1::integer[]) c (id)`

// A client's repeated read is audited only once per noteReadsInterval, so that a console page left open for hours does not
// flood the log. maxReads limits how many reads are remembered for this.
const (
	noteReadsInterval = 10 * time.Minute
	maxReads          = 10_000
)

// auditedReads remembers when each request was last audited.
type auditedReads struct {
	mu    sync.Mutex
	noted map[read]time.Time
}

type read struct {
	channel        eventstore.ChannelID
	actor, request string
	message        eventstore.MessageID
}

// isNoted reports whether the log has an event for the request already.
func (r *auditedReads) isNoted(which read) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, ok := r.noted[which]
	return ok && time.Since(at) < noteReadsInterval
}

func (r *auditedReads) note(which read) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.noted == nil || len(r.noted) >= maxReads {
		r.noted = map[read]time.Time{}
	}
	r.noted[which] = time.Now()
}

// NoteRead audits a read that does not consume messages. Call it before the messages leave the broker: it appends an
// access.read event for each of the channels that has auditing enabled. The channel "" means all channels. request is
// the operation ID in the OpenAPI document, and message the requested message, or 0.
func (b Broker) NoteRead(ctx context.Context, actor, request string, message eventstore.MessageID, channels ...string) error {
	if slices.ContainsFunc(channels, func(name string) bool { return !check.Storable(name) }) {
		return nil // the name is invalid, so no channel has it
	}
	rows, _ := b.env.Pool.Query(ctx, auditedSQL, channels)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[eventstore.ChannelID])
	if err != nil {
		return eventstore.FromPg(err)
	}
	which := func(id eventstore.ChannelID) read { return read{id, actor, request, message} }
	ids = slices.DeleteFunc(ids, func(id eventstore.ChannelID) bool { return b.reads.isNoted(which(id)) })
	if len(ids) == 0 {
		return nil
	}
	var id *eventstore.MessageID
	if message != 0 {
		id = &message
	}
	if _, err := b.env.Pool.Exec(ctx, noteReadSQL, ids, actor, request, id); err != nil {
		return eventstore.FromPg(err)
	}
	for _, id := range ids {
		b.reads.note(which(id))
	}
	return nil
}
