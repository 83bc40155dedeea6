package commands

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/eventstore"
)

// auditedChannelsSQL hides its parameters from the planner in subqueries. Otherwise a plan for the given names would look cheaper
// than the cached one, and PostgreSQL would plan each call. An exchange holds the payloads of the channels that it feeds, so
// with $2 these count as read too.
const auditedChannelsSQL = `-- commands.auditedChannels
with recursive reached as (
    select c.id, c.kind, c.audited, '' as via, c.name::text collate "default" as named
    from leat.channels c
    where c.name = any ((select $1::text[])::text[])
    union
    select t.id, t.kind, t.audited, r.named, r.named
    from reached r
    cross join lateral (select l.target_id from leat.links l where l.source_id = r.id offset 0) l
    cross join lateral (select t.id, t.kind, t.audited from leat.channels t where t.id = l.target_id offset 0) t
    where r.kind = 'exchange' and (select $2::boolean)
)
select c.id, '' from leat.channels c where c.audited and (select '' = any ($1::text[]))
union
select r.id, min(r.via) from reached r where r.audited group by r.id`

const auditReadSQL = `-- commands.auditRead
select leat_core.append('access.read', c.id, nullif($3, ''), null, jsonb_strip_nulls(jsonb_build_object(
    'request', $4::text,
    case c.via when '' then 'message' else 'origin' end, nullif($5::bigint, 0),
    'filter', nullif($6::jsonb, '{}'),
    'via', nullif(c.via, ''))))
from unnest($1::integer[], $2::text[]) c (id, via)`

// A client's repeated read is audited only once per readAuditInterval, so that a console page left open for hours does not
// flood the log. maxRememberedReads limits how many reads are remembered for this.
const (
	readAuditInterval  = 10 * time.Minute
	maxRememberedReads = 10_000
)

// Read describes a read that does not consume messages.
type Read struct {
	Actor    string
	Request  string               // the operation ID in the OpenAPI document
	Channels []string             // "" means all channels
	Message  eventstore.MessageID // the requested message, or 0
	Filter   map[string]string    // what the event says about the selection; no erasure removes it
	// Selection tells this read from others of the same request. It is not stored, so it may contain personal data.
	Selection string
	From      int64 // where the read begins; one that begins no earlier than a recorded one only continues that
}

// auditedReads remembers when each request was last audited.
type auditedReads struct {
	mu   sync.Mutex
	last map[auditedReadKey]auditedRead
}

type auditedReadKey struct {
	channel        eventstore.ChannelID
	actor, request string
	message        eventstore.MessageID
	selection      [sha256.Size]byte
}

type auditedRead struct {
	at   time.Time
	from int64
}

func (r *Read) key(channel eventstore.ChannelID) auditedReadKey {
	return auditedReadKey{channel, r.Actor, r.Request, r.Message, sha256.Sum256([]byte(r.Selection))}
}

// recentlyAudited reports whether the log has an event for the request already.
func (r *auditedReads) recentlyAudited(which auditedReadKey, from int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	last, ok := r.last[which]
	return ok && from >= last.from && time.Since(last.at) < readAuditInterval
}

func (r *auditedReads) markAudited(which auditedReadKey, from int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil || len(r.last) >= maxRememberedReads {
		r.last = map[auditedReadKey]auditedRead{}
	}
	r.last[which] = auditedRead{time.Now(), from}
}

// NoteRead is AuditRead for a read without a filter.
func (b Broker) NoteRead(ctx context.Context, actor, request string, message eventstore.MessageID, channels ...string) error {
	return b.AuditRead(ctx, Read{Actor: actor, Request: request, Message: message, Channels: channels})
}

// AuditRead appends an access.read event for each channel of a read that has auditing enabled, unless the same read was
// recorded in the last 10 minutes. Call it before the messages leave the broker.
func (b Broker) AuditRead(ctx context.Context, r Read) error {
	if slices.ContainsFunc(r.Channels, func(name string) bool { return !check.Storable(name) }) {
		return nil // the name is invalid, so no channel has it
	}
	var (
		id   eventstore.ChannelID
		ids  []eventstore.ChannelID
		via  string
		vias []string
	)
	namesCopies := r.Message != 0 && slices.ContainsFunc(r.Channels, func(name string) bool { return name != r.Channels[0] })
	rows, _ := b.env.Pool.Query(ctx, auditedChannelsSQL, r.Channels, !namesCopies)
	_, err := pgx.ForEachRow(rows, []any{&id, &via}, func() error {
		if !b.auditedReads.recentlyAudited(r.key(id), r.From) {
			ids, vias = append(ids, id), append(vias, via)
		}
		return nil
	})
	if err != nil || len(ids) == 0 {
		return eventstore.FromPg(err)
	}
	if _, err := b.env.Pool.Exec(ctx, auditReadSQL, ids, vias, r.Actor, r.Request, r.Message, r.Filter); err != nil {
		return eventstore.FromPg(err)
	}
	for _, id := range ids {
		b.auditedReads.markAudited(r.key(id), r.From)
	}
	return nil
}
