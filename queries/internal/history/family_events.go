package history

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// FamilyEvent is an event of one message in a lineage. MessageOrdinal is that message's 1-based index in the list that was queried.
type FamilyEvent struct {
	record.Event
	MessageOrdinal int
	MarksSearchEnd bool // marks where the search stopped; the event does not belong to the member
	Now            time.Time
}

const familyEventsSQL = `-- queries.familyEvents
select m.n,
       s.cut,
       statement_timestamp(),
       e.position,
       e.at,
       e.kind::text,
       e.delivery,
       e.due_at,
       e.expires_at,
       e.priority,
       coalesce(e.actor, ''),
       case when e.kind = 'message.copied' then e.headers end,
       case when e.kind = 'message.routed' then e.data - 'to' else nullif(e.data - '{keys,parents,payloads,headers,bytes}'::text[], '{}') end
from (
    select u.*, u.id as after, $5::bigint as most
    from unnest($1::bigint[], $2::integer[], $3::boolean[], $4::bigint[]) with ordinality u (id, channel, unsettled, death, n)
) m
cross join lateral (
    ` + scanNearbyEventsSQL + `
    (` + nearbyEventPositionsSQL + `
    limit $6)
    union all
    (select l.position, l.cut
    from (` + lateEventsSQL + `
    ) l
    order by l.position
    limit $6)
    union all
    (` + republishEventsSQL + `
    order by r.position
    limit $6)
    union all
    (` + erasureEventSQL + `)
) s
cross join lateral leat_core.event(s.position) e
order by m.n, e.position`

func scanFamilyEvent(row pgx.CollectableRow) (e FamilyEvent, err error) {
	err = row.Scan(&e.MessageOrdinal, &e.MarksSearchEnd, &e.Now, &e.Position, &e.At, &e.Kind, &e.Delivery, &e.DueAt, &e.ExpiresAt, &e.Priority, &e.Actor,
		&e.Headers, &e.Data)
	return e, err
}

const (
	maxCopyScanEvents       = 100_000 // maximum events scanned to find the histories of one generation of copies
	minScanEventsPerMessage = 1000    // lower bound of the limit on events scanned per message
)

func (db *Database) familyEvents(ctx context.Context, list []record.Creation, limit int) ([]FamilyEvent, error) {
	args, err := db.searchArguments(ctx, list)
	if err != nil {
		return nil, err
	}
	args = append(args, max(minScanEventsPerMessage, maxCopyScanEvents/len(list)), limit)
	rows, err := stmt.WithGenericPlan(ctx, db.Pool, scanFamilyEvent, familyEventsSQL, args...)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	parked, err := db.parkingEvents(ctx, list)
	for n := range list {
		for _, e := range parked[list[n].ID] {
			rows = append(rows, FamilyEvent{Event: withOnlyLineageFields(&e), MessageOrdinal: n + 1, Now: rows[0].Now})
		}
	}
	compare := func(a, b FamilyEvent) int {
		return cmp.Or(cmp.Compare(a.MessageOrdinal, b.MessageOrdinal), cmp.Compare(a.Position, b.Position))
	}
	slices.SortStableFunc(rows, compare)
	return slices.CompactFunc(rows, func(a, b FamilyEvent) bool { return compare(a, b) == 0 }), err
}

// searchArguments returns what scanNearbyEventsSQL needs of each message, as the arrays id, channel, unsettled and death.
func (db *Database) searchArguments(ctx context.Context, list []record.Creation) ([]any, error) {
	unsettled := make([]bool, len(list))
	for i := range list {
		unsettled[i] = list[i].InExchangeOrStream()
	}
	deaths, err := db.DeadLetterPositions(ctx, list)
	if err != nil {
		return nil, err
	}
	ids, channels, _ := record.MessageParameters(list)
	return []any{ids, channels, unsettled, stmt.Int64s(deaths)}, nil
}

func (a *Archive) familyEvents(ctx context.Context, list []record.Creation, limit int) (rows []FamilyEvent, err error) {
	now, err := a.now(ctx)
	if err != nil {
		return nil, err
	}
	all, err := a.histories(ctx, list, 0, limit)
	for n, events := range all {
		for i := range events {
			rows = append(rows, FamilyEvent{Event: withOnlyLineageFields(&events[i]), MessageOrdinal: n + 1, Now: now})
		}
	}
	return rows, err
}

// withOnlyLineageFields returns a copy of an event with only the fields that a lineage needs, as familyEventsSQL does.
func withOnlyLineageFields(e *record.Event) record.Event {
	b := eventstore.Event{
		Position: e.Position, At: e.At, Kind: e.Kind, Delivery: e.Delivery, DueAt: e.DueAt, ExpiresAt: e.ExpiresAt, Priority: e.Priority, Actor: e.Actor,
	}
	if e.Kind == eventstore.MessageCopied {
		b.Headers = e.Headers
	}
	if e.Kind == eventstore.MessageRouted {
		b.Data = record.WithoutMembers(e.Data, "to")
	} else if b.Data = record.WithoutMembers(e.Data, "keys", "parents", "payloads", "headers", "bytes"); string(b.Data) == "{}" {
		b.Data = nil
	}
	return record.Event{Event: b}
}
