package commands

import (
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/eventstore"
	"leat/eventstore/domain"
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
    'via', nullif(c.via, ''),
    'more', nullif(c.more, false))))
from unnest($1::integer[], $2::text[], $7::boolean[]) c (id, via, more)`

// A client's repeated read is audited only once per readAuditInterval, so that a console page left open for hours does not
// flood the log. maxRememberedReads limits how many reads are remembered for this. In that time, reads that differ only in
// their values get maxSimilarReads events, or an application that loads key after key would write for every read.
const (
	readAuditInterval  = 10 * time.Minute
	maxRememberedReads = 10_000
	maxSimilarReads    = 50
)

// Read describes a read that does not consume messages.
type Read struct {
	Actor    string
	Request  string            // the operation ID in the OpenAPI document
	Channels []string          // "" means all channels
	Message  domain.MessageID  // the requested message, or 0
	Filter   map[string]string // what the event says about the selection; no erasure removes it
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
	channel        domain.ChannelID
	actor, request string
	message        domain.MessageID
	selection      [sha256.Size]byte
}

type auditedRead struct {
	at     time.Time
	from   int64
	events int // of similar reads since at
}

// keys returns the key of this read, and the key of all similar ones, whose filters differ only in their values.
func (r *Read) keys(channel domain.ChannelID) (same, similar auditedReadKey) {
	key := func(selection string) auditedReadKey {
		return auditedReadKey{channel, r.Actor, r.Request, r.Message, sha256.Sum256([]byte(selection))}
	}
	return key("same " + r.Selection), key("similar " + strings.Join(slices.Sorted(maps.Keys(r.Filter)), " "))
}

func (a auditedRead) recent() bool { return time.Since(a.at) < readAuditInterval }

func (a auditedRead) covers(read *Read) bool { return a.recent() && read.From >= a.from }

// needsEvent reports whether a read needs an event, and whether that will also stand for further similar reads.
func (r *auditedReads) needsEvent(read *Read, channel domain.ChannelID) (needed, more bool) {
	same, similar := read.keys(channel)
	r.mu.Lock()
	defer r.mu.Unlock()
	series := r.last[similar]
	if r.last[same].covers(read) || series.events >= maxSimilarReads && series.covers(read) {
		return false, false
	}
	return true, series.recent() && series.events+1 >= maxSimilarReads
}

func (r *auditedReads) markAudited(read *Read, channel domain.ChannelID, more bool) {
	same, similar := read.keys(channel)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.last == nil || len(r.last) >= maxRememberedReads {
		r.last = map[auditedReadKey]auditedRead{}
	}
	r.last[same] = auditedRead{at: time.Now(), from: read.From}
	series := r.last[similar]
	if !series.recent() {
		series = r.last[same]
	}
	if more || series.events+1 < maxSimilarReads { // among concurrent reads, only an event that says more ends the series
		series.events++
	}
	series.from = min(series.from, read.From)
	r.last[similar] = series
}

// NoteRead is AuditRead for a read without a filter.
func (b Broker) NoteRead(ctx context.Context, actor, request string, message domain.MessageID, channels ...string) error {
	return b.AuditRead(ctx, Read{Actor: actor, Request: request, Message: message, Channels: channels})
}

// AuditRead appends an access.read event for each channel of a read that has auditing enabled, unless the same read, or many
// similar ones, were recorded in the last 10 minutes. Call it before the messages leave the broker.
func (b Broker) AuditRead(ctx context.Context, r Read) error {
	if slices.ContainsFunc(r.Channels, func(name string) bool { return !check.Storable(name) }) {
		return nil // the name is invalid, so no channel has it
	}
	var (
		id   domain.ChannelID
		ids  []domain.ChannelID
		via  string
		vias []string
		more []bool
	)
	namesCopies := r.Message != 0 && slices.ContainsFunc(r.Channels, func(name string) bool { return name != r.Channels[0] })
	rows, _ := b.env.Pool.Query(ctx, auditedChannelsSQL, r.Channels, !namesCopies)
	_, err := pgx.ForEachRow(rows, []any{&id, &via}, func() error {
		if needed, last := b.auditedReads.needsEvent(&r, id); needed {
			ids = append(ids, id)
			vias = append(vias, via)
			more = append(more, last)
		}
		return nil
	})
	if err != nil || len(ids) == 0 {
		return eventstore.FromPg(err)
	}
	if _, err := b.env.Pool.Exec(ctx, auditReadSQL, ids, vias, r.Actor, r.Request, r.Message, r.Filter, more); err != nil {
		return eventstore.FromPg(err)
	}
	for i, id := range ids {
		b.auditedReads.markAudited(&r, id, more[i])
	}
	return nil
}
