package history

import (
	"context"

	"leat/eventstore"
)

const erasurePositionsSQL = `-- queries.erasurePositions
select array(
    select e.position from leat_core.rare_log(array[$1::text::leat.event_kind], $2::bigint - 1, $3) e
    where e.position between $2 and $3
    order by e.position
    limit $4)`

const notePositionsSQL = `-- queries.notePositions
select array(
    select n.position from leat_core.log_notes($1::text::leat.event_kind, $2::bigint - 1, $4) n
    where n.position <= $3
    order by n.position)`

// positionsOfKindSQL finds the kinds of events that an archiver keeps asking for. They are so few among a busy log's events
// that scanning for them would take longer than archiving.
var positionsOfKindSQL = map[eventstore.Kind]string{
	eventstore.MessageErased: erasurePositionsSQL,
	eventstore.LogSealed:     notePositionsSQL,
	eventstore.LogArchived:   notePositionsSQL,
	eventstore.LogDropped:    notePositionsSQL,
	eventstore.LogRestored:   notePositionsSQL,
	eventstore.LogAdvanced:   notePositionsSQL,
}

// hasIndexedKind reports whether searchKindIndex can find the filter's events.
func (f *EventsFilter) hasIndexedKind() bool {
	return len(f.Kinds) == 1 && positionsOfKindSQL[f.Kinds[0]] != "" && f.Channel == "" && !f.Backwards && !f.Kept
}

// searchKindIndex is like SearchKeyIndex, for the events of one kind.
func (db *Database) searchKindIndex(ctx context.Context, kind eventstore.Kind, all Range, enough int) (p SearchRange, err error) {
	if all.High-all.Low < minIndexedRange {
		return SearchRange{Range: all}, nil
	}
	if p.Range, err = db.LimitPartitionSpan(ctx, all, false); err != nil {
		return p, err
	}
	p.Indexed = true
	err = db.Pool.QueryRow(ctx, positionsOfKindSQL[kind], string(kind), p.Low, p.High, enough).Scan(&p.candidates)
	return p, err
}
