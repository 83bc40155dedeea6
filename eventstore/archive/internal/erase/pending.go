package erase

import (
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// Pending is an erasure that has finished in the log, and has yet to reach the files. Its fields are those of a Request.
type Pending struct {
	Selection Selection
	Last      domain.Position
	Selected  []domain.MessageID
}

// Erasing tells a query which parts of a snapshot it has to withhold. A pending erasure may still be searching for its messages, so
// Erasing goes the other way than a plan: from one message to those through which an erasure could reach it.
type Erasing struct {
	files   *lookup.Snapshot
	erased  []domain.MessageID // sorted
	pending []*pendingSearch

	derivedFrom domain.MessageID                   // the first of the derivedWindow messages that derived describes
	derived     map[domain.MessageID][]*wire.Event // the events that copy or correct each message
}

// verdict says whether an erasure covers a message.
type verdict int

const (
	spared verdict = iota
	perhaps
	covered
)

type pendingSearch struct {
	Pending
	headers  erasure.Headers
	ids      []domain.MessageID // sorted: those that it names, and those that it has found
	verdicts map[domain.MessageID]verdict
}

const (
	// maxRelatives is how many messages Erasing follows from one, before it gives up with perhaps.
	maxRelatives = 1000
	// derivedWindow is for how many consecutive IDs it looks for copies at once, because queries ask about neighbours.
	derivedWindow = 8192
)

// NewErasing returns what erasures have yet to change in a snapshot.
func NewErasing(s *lookup.Snapshot, erased []domain.MessageID, pending []Pending) *Erasing {
	x := &Erasing{files: s, erased: erased}
	for _, p := range pending {
		ids := slices.Concat(p.Selection.MessageIDs, p.Selected)
		slices.Sort(ids)
		x.pending = append(x.pending, &pendingSearch{p, erasure.ParseHeaders(p.Selection.Headers), ids, map[domain.MessageID]verdict{}})
	}
	return x
}

func contains(sorted []domain.MessageID, id domain.MessageID) bool {
	_, found := slices.BinarySearch(sorted, id)
	return found
}

// Covers reports whether a published message is certain to be erased.
func (x *Erasing) Covers(id domain.MessageID) (bool, error) {
	v, err := x.judge(id)
	return v == covered, err
}

// MayChange reports whether an erasure may yet change an event.
func (x *Erasing) MayChange(e *wire.Event) (bool, error) {
	row := kinds.Of(domain.Kind(e.Kind))
	switch {
	case len(x.pending) == 0:
		return row.Kind == eventstore.MessagePublished && !eventdata.IsErased(e) && contains(x.erased, domain.MessageID(e.Position)), nil
	case !row.Personal():
		return false, nil
	case row.Has(kinds.Arrives):
		return x.mayCoverAny(eventdata.OriginsOf(e), false)
	case row.Kind == eventstore.MessageDelivered:
		return x.mayChangeDelivery(e)
	case row.Has(kinds.Settles):
		return x.mayCoverNamed(e)
	}
	return erasure.MayEditState(e), nil
}

// mayChangeDelivery looks at all events of the delivery's claim, because they share a routing key.
func (x *Erasing) mayChangeDelivery(e *wire.Event) (changes bool, err error) {
	key := eventdata.OrZero(e.RoutingKey)
	if key == "" {
		return false, nil
	}
	if slices.ContainsFunc(x.pending, func(p *pendingSearch) bool { return p.headers == nil && p.Selection.matchesKey(e.Channel, key) }) {
		return true, nil
	}
	at := e.At.UnixMicro()
	q := lookup.Search{High: x.files.Last, May: func(k *index.Keys) bool { return k.Earliest <= at && at <= k.Latest }}
	err = lookup.Each(x.files, q, func(other *wire.Event) (more bool, err error) {
		if other.At.Equal(e.At) && other.Kind == e.Kind && other.Channel == e.Channel {
			changes, err = x.mayCoverNamed(other)
		}
		return !changes, err
	})
	return changes, err
}

// mayCoverNamed reports whether an erasure may cover one of the messages that an event is about.
func (x *Erasing) mayCoverNamed(e *wire.Event) (bool, error) {
	ids := slices.Clone(e.Messages)
	for _, r := range e.Ranges {
		if r[1]-r[0] > derivedWindow {
			return true, nil
		}
		for id := r[0]; id <= r[1]; id++ {
			ids = append(ids, id)
		}
	}
	return x.mayCoverAny(ids, true)
}

// mayCoverAny reports whether an erasure may cover one of some messages. copies means that they need not be published ones.
func (x *Erasing) mayCoverAny(ids []domain.MessageID, copies bool) (_ bool, err error) {
	if copies {
		ids, err = x.originsOf(ids)
	}
	v := spared
	for i := 0; err == nil && v == spared && i < len(ids); i++ {
		v, err = x.judge(ids[i])
	}
	return v != spared, err
}

// originsOf returns the published messages of which some messages are copies, or that they are themselves.
func (x *Erasing) originsOf(ids []domain.MessageID) (origins []domain.MessageID, err error) {
	wanted := len(slices.Compact(slices.Sorted(slices.Values(ids))))
	err = x.files.Naming(ids, x.files.Last, func(id domain.MessageID, e *wire.Event) bool {
		if all, i := eventdata.OriginsOf(e), slices.Index(e.Messages, id); i >= 0 && i < len(all) {
			origins = append(origins, all[i])
		}
		return len(origins) < wanted
	})
	return origins, err
}

func (x *Erasing) judge(id domain.MessageID) (verdict, error) {
	if contains(x.erased, id) {
		return covered, nil
	}
	worst := spared
	for _, p := range x.pending {
		v, known := p.verdicts[id]
		if !known {
			var err error
			if v, err = x.follow(p, id); err != nil {
				return perhaps, err
			}
			p.verdicts[id] = v
		}
		worst = max(worst, v)
	}
	return worst, nil
}

// follow goes from a message to its corrections, to the message that it corrects, and to its causes if the erasure takes effects.
func (x *Erasing) follow(p *pendingSearch, start domain.MessageID) (result verdict, err error) {
	seen := map[domain.MessageID]bool{0: true}
	for queue := []domain.MessageID{start}; len(queue) > 0 && result != covered; queue = queue[1:] {
		id := queue[0]
		if v, known := p.verdicts[id]; known || seen[id] {
			result = max(result, v)
			continue
		}
		if len(seen) > maxRelatives {
			return perhaps, nil
		}
		seen[id] = true
		v, relatives, err := x.inspect(p, id)
		if err != nil {
			return perhaps, err
		}
		result = max(result, v)
		queue = append(queue, relatives...)
	}
	return result, nil
}

// inspect judges a message by itself and its copies, and returns the messages whose erasure would include it.
func (x *Erasing) inspect(p *pendingSearch, id domain.MessageID) (_ verdict, relatives []domain.MessageID, err error) {
	if contains(x.erased, id) || contains(p.ids, id) {
		return covered, nil, nil
	}
	e, err := x.files.Event(domain.Position(id))
	if e == nil || e.Kind != string(eventstore.MessagePublished) {
		return spared, nil, err
	}
	hasHeaders := p.Selection.MessageIDs == nil && !eventdata.IsErased(e) && p.headers.Match(e.Headers)
	selects := func(arrival *wire.Event, i int) bool {
		return contains(p.ids, arrival.Messages[i]) || hasHeaders && arrival.Position <= p.Last && p.Selection.matchesKey(arrival.Channel, erasure.KeysOf(arrival)[i])
	}
	if len(e.Messages) > 0 && selects(e, 0) {
		return covered, nil, nil
	}
	derived, err := x.derivedEvents(id)
	if err != nil {
		return perhaps, nil, err
	}
	for _, d := range derived {
		if d.Kind == string(eventstore.MessagePublished) {
			relatives = append(relatives, domain.MessageID(d.Position))
		}
		for i := range min(len(d.Origins), len(d.Messages)) {
			if d.Origins[i] == id && selects(d, i) {
				return covered, nil, nil
			}
		}
	}
	relatives = append(relatives, eventdata.CorrectedBy(e))
	if p.Selection.WithEffects && e.Position <= p.Last {
		causes, err := x.originsOf(eventdata.CausesOf(e))
		if err != nil {
			return perhaps, nil, err
		}
		relatives = append(relatives, causes...)
	}
	v, err := x.judgeContent(e)
	return v, relatives, err
}

// judgeContent returns perhaps for a message that repeats others: a snapshot, or the partial copy with which a fork begins.
func (x *Erasing) judgeContent(e *wire.Event) (verdict, error) {
	if _, snapshot := erasure.ParseSnapshot(e.Bytes()); snapshot {
		return perhaps, nil
	}
	if e.Offset == nil {
		return spared, nil
	}
	stream, err := x.files.Channel(e.Channel, e.Position)
	if err != nil || len(stream.Settings) == 0 {
		return spared, err
	}
	if fork := eventdata.CutBy(stream.Settings[0]); fork != nil && fork.Offset == *e.Offset {
		return perhaps, nil
	}
	return spared, nil
}

// derivedEvents returns the events that copy or correct a message.
func (x *Erasing) derivedEvents(id domain.MessageID) ([]*wire.Event, error) {
	low := id - id%derivedWindow
	if x.derived != nil && low == x.derivedFrom {
		return x.derived[id], nil
	}
	derived := map[domain.MessageID][]*wire.Event{}
	overlaps := func(r [2]int64) bool { return r[0] < int64(low+derivedWindow) && r[1] >= int64(low) }
	q := lookup.Search{Low: domain.Position(low), High: x.files.Last, May: func(k *index.Keys) bool { return !k.Detailed() || slices.ContainsFunc(k.Origins, overlaps) }}
	err := lookup.Each(x.files, q, func(e *wire.Event) (bool, error) {
		for _, origin := range append(slices.Clip(e.Origins), eventdata.CorrectedBy(e)) {
			if origin > 0 && origin-origin%derivedWindow == low {
				derived[origin] = append(derived[origin], e)
			}
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	x.derivedFrom = low
	x.derived = derived
	return derived[id], nil
}
