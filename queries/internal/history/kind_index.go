package history

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// fromFirstPartSQL ends a search with the first partitions that may have the kind, so that reading the results locks only those.
const fromFirstPartSQL = `
from (
    select f.parts, coalesce(upper(f.parts[1]) - 1, $3::bigint) as last
    from (select (leat_core.parts($2::bigint - 1, $3::bigint, array[$1::text::leat.event_kind]))[1:1] offset 0) f (parts)
) p`

const rarePositionsSQL = `-- queries.rarePositions
select p.last, array(
    select e.position from leat_core.rare_log(array[$1::text::leat.event_kind], $2::bigint - 1, p.last) e
    order by e.position
    limit $4)` + fromFirstPartSQL

// notePositionsSQL is like leat_core.log_notes, but has an upper bound.
const notePositionsSQL = `-- queries.notePositions
select p.last, array(
    select n.position
    from leat_core.walk($q$
        select e.position from leat_core.events_in($1, $2) e
        where e.channel_id is null and e.message_ids is not null and e.kind = ($3)[1]::leat.event_kind
        order by e.channel_id, e.position
        limit ($3)[2]::bigint
    $q$, p.parts, array[$1::text, $4::bigint::text]) n (position bigint))` + fromFirstPartSQL

// positionsOfKindSQL finds the kinds of events that an archiver keeps asking for, and catalog snapshots. They are so few among a
// busy log's events that scanning for them would take longer than the work that needs them.
var positionsOfKindSQL = map[domain.Kind]string{
	eventstore.MessageErased:   rarePositionsSQL,
	eventstore.CatalogSnapshot: rarePositionsSQL,
	eventstore.LogSealed:       notePositionsSQL,
	eventstore.LogArchived:     notePositionsSQL,
	eventstore.LogDropped:      notePositionsSQL,
	eventstore.LogRestored:     notePositionsSQL,
	eventstore.LogAdvanced:     notePositionsSQL,
}

// hasIndexedKind reports whether searchKindIndex can find the filter's events.
func (f *EventsFilter) hasIndexedKind() bool {
	return len(f.Kinds) == 1 && positionsOfKindSQL[f.Kinds[0]] != "" && f.Channel == "" && !f.Backwards && !f.Kept
}

// searchKindIndex is like SearchKeyIndex, for the events of one kind.
func (db *Database) searchKindIndex(ctx context.Context, kind domain.Kind, all Range, enough int) (p SearchRange, err error) {
	if all.High-all.Low < minIndexedRange {
		return SearchRange{Range: all}, nil
	}
	p = SearchRange{Range: all, Indexed: true}
	err = db.Pool.QueryRow(ctx, positionsOfKindSQL[kind], string(kind), all.Low, all.High, enough).Scan(&p.High, &p.candidates)
	return p, err
}
