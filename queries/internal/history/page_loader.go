package history

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// pageLoader is one attempt to load a page. It takes each part of a message from the same place as the view would.
type pageLoader struct {
	PageRequest
	view  *View
	row   eventScanner
	bytes int // of the histories so far

	// What it has read from the database:
	events  map[domain.Position]*record.Event
	origins map[domain.MessageID]*record.Event   // with their content
	swept   map[domain.MessageID][]*record.Event // for each message that a sweep has passed, the events there that list it

	requested map[domain.MessageID]bool
}

func newPageLoader(v *View, r PageRequest) *pageLoader {
	n := len(r.Messages)
	l := &pageLoader{
		PageRequest: r, view: v,
		events:    make(map[domain.Position]*record.Event, 3*n), // most messages arrive, are delivered and are acked
		origins:   make(map[domain.MessageID]*record.Event, n),
		swept:     make(map[domain.MessageID][]*record.Event, n),
		requested: make(map[domain.MessageID]bool, n),
	}
	for _, m := range r.Messages {
		l.requested[m.ID] = true
	}
	return l
}

func (l *pageLoader) load(ctx context.Context) (*Page, error) {
	list, err := l.loadCreations(ctx)
	if err != nil {
		return nil, err
	}
	page := &Page{View: l.view, messages: make(map[domain.MessageID]*loadedMessage, len(list))}
	if page.Covered, err = l.loadOrigins(ctx, list); err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(m *loadedMessage) bool { return m.origin == nil })
	if err := l.loadHistories(ctx, list); err != nil {
		return nil, err
	}
	for _, m := range list {
		if m.ownEvent() != nil && !m.hasErasedContent() {
			page.messages[m.ID] = m
		}
	}
	if l.view.db == nil {
		page.now, err = l.view.archived.now(ctx)
	} else {
		page.now, err = l.view.db.now(ctx)
	}
	return page, err
}

// reserve accounts for the memory of a part of a history.
func (l *pageLoader) reserve(bytes int) error {
	l.bytes += bytes
	if l.bytes > l.MaxBytes {
		return errPageTooLarge
	}
	return nil
}

// eventsLeft returns how many more events the histories have room for.
func (l *pageLoader) eventsLeft() int { return (l.MaxBytes - l.bytes) / record.DecodedEventBytes }

// keep stores a copy of the row that was just read, unless the loader has that event already. It counts the event's memory,
// which the next call of reserve checks.
func (l *pageLoader) keep(row *record.Event) *record.Event {
	if e := l.events[row.Position]; e != nil {
		return e
	}
	own := record.OwnPartOf(*row)
	e := new(record.CloneEvent(&own))
	l.events[e.Position] = e
	l.bytes += record.VariableSizeBytes(e)
	return e
}

const (
	selectWithoutPayloadSQL = `select ` + record.ColumnsBeforePayload + `null::bytea` + record.ColumnsAfterPayload
	joinChannelNameSQL      = `
left join lateral (select c.name from leat.channels c where c.id = e.channel_id offset 0) c on true`
)

const eventsAtSQL = `-- queries.eventsAt
` + selectWithoutPayloadSQL + `
from leat_core.closed_events($1) e` + joinChannelNameSQL + `
where e.position is not null`

// readEventsAt keeps the events at some positions, and visits their rows while it holds a connection.
func (l *pageLoader) readEventsAt(ctx context.Context, positions []domain.Position, visit func(row *record.Event)) error {
	if len(positions) == 0 {
		return nil
	}
	slices.Sort(positions)
	return stmt.ScanWithGenericPlan(ctx, l.view.db.Pool, l.row.scanTargets(), func() error {
		row := l.row.event()
		l.keep(row)
		visit(row)
		return l.reserve(0)
	}, eventsAtSQL, stmt.Int64s(slices.Compact(positions)))
}

// originsSQL reads the content of events, until their payloads have reached $2 bytes.
const originsSQL = `-- queries.origins
select ` + originColumnsSQL + `
from (
    select e.*, sum(octet_length(e.payload)) over (order by e.ordinality rows between unbounded preceding and 1 preceding) as before
    from leat_core.closed_events($1) with ordinality e
    where e.position is not null
) e
where coalesce(e.before, 0) < $2`

const originColumnsSQL = `e.position,
       e.at,
       e.payload,
       e.content_type,
       e.headers,
       e.data`

func scanOrigin(row pgx.CollectableRow) (e record.Event, err error) {
	err = row.Scan((*int64)(&e.Position), &e.At, &e.Payload, &e.ContentType, (*[]byte)(&e.Headers), (*[]byte)(&e.Data))
	return e, err
}

// readOrigins reads the content that the sweep has not found. It may stop once that has MaxBytes.
func (l *pageLoader) readOrigins(ctx context.Context, list []*loadedMessage) error {
	var ids []domain.MessageID
	for _, m := range list {
		if !m.Archived && l.origins[m.Origin] == nil {
			ids = append(ids, m.Origin)
		}
	}
	add := func(e *record.Event) error {
		l.origins[domain.MessageID(e.Position)] = e
		return nil
	}
	if err := l.sweepOrigins(ctx, ids, add); err != nil {
		return err
	}
	ids = slices.DeleteFunc(ids, func(id domain.MessageID) bool { return l.origins[id] != nil })
	if len(ids) == 0 {
		return nil
	}
	return stmt.EachWithGenericPlan(ctx, l.view.db.Pool, scanOrigin, add, originsSQL, stmt.Int64s(ids), l.MaxBytes)
}

// loadOrigins loads content until it has MaxBytes, and returns how many of the requested messages that covers.
func (l *pageLoader) loadOrigins(ctx context.Context, list []*loadedMessage) (covered int, err error) {
	if err := l.readOrigins(ctx, list); err != nil {
		return 0, err
	}
	bytes := 0
	for _, m := range list {
		if !m.Archived {
			m.origin = l.origins[m.Origin]
		}
		if m.origin == nil && l.view.isOld(m.Origin) {
			a, err := l.view.OpenArchive()
			if err != nil {
				return 0, err
			}
			if m.origin, err = a.Event(ctx, domain.Position(m.Origin)); err != nil {
				return 0, err
			}
		}
		if m.origin != nil {
			bytes += len(m.origin.Payload)
		}
		if bytes >= l.MaxBytes {
			return m.index + 1, nil
		}
	}
	return len(l.Messages), nil
}

// loadHistories reads the archive first, because a message that has ended there needs less of a search in the database.
func (l *pageLoader) loadHistories(ctx context.Context, list []*loadedMessage) error {
	v := l.view
	archived := slices.DeleteFunc(slices.Clone(list), func(m *loadedMessage) bool { return !v.inArchive(&m.Creation) })
	if err := l.addArchivedEvents(ctx, archived); err != nil || v.db == nil {
		return err
	}
	if err := l.findPositions(ctx, list); err != nil {
		return err
	}
	var unread []domain.Position
	for _, m := range list {
		unread = append(unread, m.positions...)
	}
	unread = slices.DeleteFunc(unread, func(p domain.Position) bool { return l.events[p] != nil })
	if err := l.readEventsAt(ctx, unread, func(*record.Event) {}); err != nil {
		return err
	}
	var keptDeadLetters []*loadedMessage
	for _, m := range list {
		switch {
		case v.inArchive(&m.Creation):
		case v.mayLackCircuitEvents(&m.Creation) && l.wasDeadLettered(m) && v.optionalArchive() != nil:
			keptDeadLetters = append(keptDeadLetters, m)
		default:
			l.addEventsAfter(0, m)
		}
	}
	if err := l.addArchivedEvents(ctx, keptDeadLetters); err != nil {
		return err
	}
	for _, m := range slices.Concat(archived, keptDeadLetters) {
		l.addEventsAfter(v.archived.End, m)
	}
	return nil
}

func (l *pageLoader) wasDeadLettered(m *loadedMessage) bool {
	return slices.ContainsFunc(m.positions, func(p domain.Position) bool {
		return l.events[p] != nil && l.events[p].Kind == eventstore.MessageDeadLettered
	})
}

// addEventsAfter completes a history with the events that the database has after a position.
func (l *pageLoader) addEventsAfter(after domain.Position, m *loadedMessage) {
	for _, p := range m.positions {
		if l.events[p] == nil { // retention has just dropped it, so the message is left to the view
			m.events = nil
			return
		}
		if p > after {
			m.events = append(m.events, l.events[p])
		}
	}
	m.sortEvents()
}

func (m *loadedMessage) sortEvents() {
	slices.SortFunc(m.events, func(a, b *record.Event) int { return cmp.Compare(a.Position, b.Position) })
	m.events = slices.CompactFunc(m.events, func(a, b *record.Event) bool { return a.Position == b.Position })
}

func creationsOf(list []*loadedMessage) []record.Creation {
	creations := make([]record.Creation, len(list))
	for i, m := range list {
		creations[i] = m.Creation
	}
	return creations
}

// addArchivedEvents adds what the archive has of some histories, and the erasures that it refers to.
func (l *pageLoader) addArchivedEvents(ctx context.Context, list []*loadedMessage) error {
	if len(list) == 0 {
		return nil
	}
	a, err := l.view.OpenArchive()
	if err != nil {
		return err
	}
	var (
		e        *record.Event
		tooLarge error
	)
	erased := map[domain.Position][]*loadedMessage{}
	err = a.eachEventOf(creationsOf(list), func(n int, w *wire.Event) bool {
		bytes := record.DecodedEventBytes
		if e == nil || e.Position != w.Position {
			e = record.FromWire(w)
			if e.Kind == eventstore.MessagePublished && e.Payload == nil {
				erasure := record.ErasureEventPosition(e)
				erased[erasure] = append(erased[erasure], list[n])
			}
			*e = record.OwnPartOf(*e)
			bytes += record.VariableSizeBytes(e)
		}
		list[n].events = append(list[n].events, e)
		tooLarge = l.reserve(bytes)
		return tooLarge == nil
	})
	if err := cmp.Or(err, tooLarge); err != nil {
		return err
	}
	return a.addErasures(ctx, erased)
}

// addErasures adds the message.erased events at some positions to the histories of their messages.
func (a *Archive) addErasures(ctx context.Context, erased map[domain.Position][]*loadedMessage) error {
	for _, p := range slices.Sorted(maps.Keys(erased)) {
		e, err := a.Event(ctx, p)
		if err != nil {
			return err
		}
		if e == nil || e.Kind != eventstore.MessageErased {
			continue
		}
		*e = record.OwnPartOf(*e)
		for _, m := range erased[p] {
			m.events = append(m.events, e)
			m.sortEvents()
		}
	}
	return nil
}
