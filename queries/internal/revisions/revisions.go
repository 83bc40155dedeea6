// Package revisions finds the changes of the catalog, each with the state of its object before and after. Package queries
// puts them into words, with the code that also exports a configuration. It also collects the changes from which the catalog
// at an archived moment is computed.
package revisions

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Filter selects changes of the catalog. A zero field does not restrict the selection.
type Filter struct {
	Channel string   // every channel that had this name, with its links, relays, mirrors, schedules and points
	Kinds   []string // values of spec.Revision.Kind
	Actor   string   // a user or client; a user includes its clients
	Until   *history.Moment
	Cursor  string // from an earlier page
	Limit   int    // up to MaxLimit; default DefaultLimit

	Since, Before time.Time // a period, which continues into the archive; Since is inclusive
}

// eventsByRevisionKind lists the events of each kind of revision.
var eventsByRevisionKind = map[string][]domain.Kind{
	"channel":  {"channel.declared", "channel.altered", "channel.deleted"},
	"link":     {"link.declared", "link.altered", "link.deleted"},
	"relay":    {"relay.declared", "relay.deleted"},
	"mirror":   {"mirror.declared", "mirror.deleted"},
	"schedule": {"schedule.declared", "schedule.deleted"},
	"user":     {"user.created", "user.altered", "user.deleted"},
	"vhost":    {"vhost.declared", "vhost.deleted"},
	"token":    {"token.created", "token.revoked"},
	"point":    {"point.created", "point.altered", "point.deleted"},
	"config":   {"config.applied"},
}

// Events hold an object's whole state, so a revision is the difference from the object's previous event. Only
// the pause of a point lacks something, the failure policy, which then comes from an earlier event.
const revisionsSQL = `-- queries.Revisions
with page as materialized (
    select e.position, e.at, e.actor, e.kind, e.channel_id, e.data, split_part(e.kind::text, '.', 1) as noun
    from (
        select *
        from leat_core.rare_log($1::text[]::leat.event_kind[], $8, $4,
            case when $2::text is not null then array(select c.id from leat.channels c where c.name = $2) end)
        union all
        select *
        from leat_core.rare_log('{link.declared,link.altered,link.deleted}', $8, $4) e
        where $2 is not null and e.kind::text = any ($1) and e.data ->> 'target' = $2 and e.data ->> 'source' <> $2
    ) e
    where ($3::text is null or leat_core.is_actor(e.actor, $3))
      and ($6::timestamptz is null or e.at >= $6)
      and ($7::timestamptz is null or e.at < $7)
      and (e.kind <> 'point.altered' or not e.data ? 'outcome') -- a reader's failure changes no setting
    order by e.position desc
    limit $5
), routing as materialized (
    select p.position, p.kind, p.channel_id, p.data
    from leat_core.rare_log('{channel.declared,channel.altered,link.declared,link.altered}', 0, $4,
        array(select e.channel_id from page e where e.kind in ('channel.altered', 'link.altered'))) p
), points as materialized (
    select p.position, p.kind, p.channel_id, p.data
    from leat_core.rare_log('{point.created,point.altered}', 0, $4, array(select e.channel_id from page e where e.kind = 'point.altered')) p
    where exists (select from page e where e.kind = 'point.altered')
      and (p.kind = 'point.created' or not p.data ?| '{lostBelow,floatsAt}') -- these have no settings
), others as materialized (
    select p.position, p.kind, p.channel_id, p.data
    from leat_core.rare_log('{user.created,user.altered,schedule.declared,schedule.deleted,mirror.declared,mirror.deleted,vhost.declared,vhost.deleted}', 0, $4) p
)
select e.position,
       e.at,
       coalesce(e.actor, ''),
       e.kind::text,
       coalesce((select c.name from leat.channels c where c.id = e.channel_id), ''),
       e.data - '{configuration,unlisted}'::text[],
       coalesce((e.data ->> 'ttl')::interval, '0'),
       coalesce(c.name, ''),
       case when b.kind::text not like '%.deleted' and coalesce(c.deleted_at > e.at, true) then b.data end,
       coalesce((b.data ->> 'ttl')::interval, '0'),
       b.kind is not null
from page e
left join lateral (
    (select p.kind, p.channel_id, p.data
     from routing p
     where e.kind in ('channel.altered', 'link.altered') and p.channel_id = e.channel_id
       and p.kind in (e.kind, case e.noun when 'link' then 'link.declared' else 'channel.declared' end::leat.event_kind)
       and (e.noun = 'channel' or p.data -> 'id' = e.data -> 'id')
       and p.position < e.position
     order by p.position desc
     limit 1)
    union all
    (select p.kind, p.channel_id, p.data || coalesce((
         select jsonb_build_object('failures', f.data -> 'failures')
         from points f
         where f.channel_id = e.channel_id and f.data -> 'point' = e.data -> 'point' and f.position < e.position
           and (f.kind = 'point.created' or f.data ? 'failures')
         order by f.position desc
         limit 1), '{}')
     from points p
     where e.kind = 'point.altered' and p.channel_id = e.channel_id
       and p.data -> 'point' = e.data -> 'point'
       and p.position < e.position
     order by p.position desc
     limit 1)
    union all
    (select p.kind, p.channel_id, p.data
     from others p
     where e.kind in ('user.altered', 'schedule.declared', 'mirror.declared', 'vhost.declared')
       and p.data -> e.noun = e.data -> e.noun
       and p.position < e.position
     order by p.position desc
     limit 1)
    limit 1
) b on true
left join leat.channels c on c.id = b.channel_id
order by e.position desc`

// Change is an event with the state of its object after and before it.
type Change struct {
	spec.Revision
	EventKind     string
	After, Before ObjectState
	hasPrevious   bool // the previous state is known, or that there was none
}

// Alters reports whether the kind of event applies only to an object that exists.
func (e *Change) Alters() bool { return strings.HasSuffix(e.EventKind, ".altered") }

// lacksPrevious reports whether the state before the change is needed, and not known yet. Some objects are changed by
// declaring them again, so only their previous state tells a change from a creation.
func (e *Change) lacksPrevious() bool {
	kind, verb, _ := strings.Cut(e.EventKind, ".")
	mayRedeclare := verb == "declared" && slices.Contains([]string{"schedule", "mirror", "vhost"}, kind)
	return !e.hasPrevious && (e.Alters() || mayRedeclare)
}

// lacksPreviousPolicy reports whether a point has got a failure policy, and only pauses of it were found before that.
func (e *Change) lacksPreviousPolicy() bool {
	hasPolicy := func(s ObjectState) bool { return record.ParseJSONBObject(s.Data)["failures"] != nil }
	return e.EventKind == "point.altered" && hasPolicy(e.After) && !hasPolicy(e.Before)
}

// addOlder completes the previous state from an older one.
func (e *Change) addOlder(older ObjectState) {
	if e.Before.Data != nil {
		older.Data = record.MergeObjects(older.Data, e.Before.Data)
	}
	e.Before = older
}

// ObjectState is the state of a configured object, such as a channel or schedule: the data of its event, plus the
// channel name and TTL, which only the database can resolve.
type ObjectState struct {
	Channel string
	Data    json.RawMessage // nil: there is no such state, or it is unknown
	TTL     time.Duration   // a schedule's message TTL
}

// Read returns a page of changes, newest first. The page has the cursor and the omissions, but no revisions yet.
func Read(ctx context.Context, log *history.Log, f Filter) (events []Change, page spec.RevisionPage, err error) {
	before, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err = cmp.Or(err, request.CheckText("channel", f.Channel), request.CheckText("actor", f.Actor)); err != nil {
		return nil, page, err
	}
	kinds, err := eventKindsOfRevisions(f.Kinds)
	if err != nil {
		return nil, page, err
	}
	last := domain.Position(cmp.Or(before, math.MaxInt64) - 1)
	if f.Until != nil {
		last = min(last, f.Until.Position)
	}
	scanned := append(slices.Clone(kinds), eventstore.ChannelDeleted) // that also ends what is attached to the channel
	period := history.EventsFilter{To: max(last, 1), Since: f.Since, Until: f.Before, Kinds: scanned}
	if _, err := history.CheckFilter(&period); err != nil {
		return nil, page, err
	}
	older, err := log.ReadNewer(ctx, period, func(db *history.Database, after domain.Position) (bool, error) {
		events, err = stmt.Collect(ctx, db.Pool, scanChange, revisionsSQL, stmt.KindNames(kinds), stmt.NullIfEmpty(f.Channel), stmt.NullIfEmpty(f.Actor), last, limit+1,
			stmt.OptionalTime(f.Since), stmt.OptionalTime(f.Before), after)
		if err != nil {
			return false, err
		}
		return len(events) > limit, fillFromSnapshots(ctx, db, events)
	})
	if err == nil && !older.Done() {
		events, err = continueRevisions(ctx, older, &f, events, limit+1)
	}
	if err != nil {
		return nil, page, stmt.Wrap(err, "read the history of the catalog")
	}
	page.Omitted = older.Omitted
	if len(events) > limit {
		events = events[:limit]
		page.NextCursor = request.Cursor(events[limit-1].Position).String()
	}
	if i := slices.IndexFunc(events, func(e Change) bool { return e.Alters() && !e.hasPrevious }); i >= 0 {
		page.Omitted = append(page.Omitted, spec.Omission{Reason: "retention", Detail: fmt.Sprintf(
			"Some changes, such as that at position %d, lack their previous values, which retention has dropped from the database.", events[i].Position)})
	}
	if i := slices.IndexFunc(events, func(e Change) bool { return !e.Alters() && e.lacksPrevious() }); i >= 0 {
		page.Omitted = append(page.Omitted, spec.Omission{Reason: "retention", Detail: fmt.Sprintf(
			"Some creations, such as that at position %d, may be changes: the history before them is not known.", events[i].Position)})
	}
	return events, page, nil
}

func scanChange(row pgx.CollectableRow) (e Change, err error) {
	err = row.Scan(&e.Position, &e.At, &e.Actor, &e.EventKind, &e.After.Channel, (*[]byte)(&e.After.Data), &e.After.TTL,
		&e.Before.Channel, (*[]byte)(&e.Before.Data), &e.Before.TTL, &e.hasPrevious)
	e.hasPrevious = e.hasPrevious && !e.lacksPreviousPolicy()
	return e, err
}

func eventKindsOfRevisions(kinds []string) (events []domain.Kind, err error) {
	all := slices.Sorted(maps.Keys(eventsByRevisionKind))
	if kinds == nil {
		kinds = all
	}
	for _, kind := range kinds {
		if eventsByRevisionKind[kind] == nil {
			return nil, request.InvalidField("kind", "must be one of %s", strings.Join(all, ", "))
		}
		events = append(events, eventsByRevisionKind[kind]...)
	}
	return events, nil
}

// Outcome returns what has happened to the object, as a value of spec.Revision.Action.
func (e *Change) Outcome() string {
	switch _, verb, _ := strings.Cut(e.EventKind, "."); {
	case verb == "applied":
		return spec.ActionApply
	case verb == "deleted", verb == "revoked":
		return spec.ActionDelete
	case verb == "altered", e.Before.Data != nil:
		return spec.ActionChange
	default:
		return spec.ActionCreate
	}
}

// HasChannelState reports whether the event stores the settings of a channel.
func (e *Change) HasChannelState() bool {
	return e.EventKind == "channel.declared" || e.EventKind == "channel.altered"
}
