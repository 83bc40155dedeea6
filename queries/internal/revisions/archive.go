package revisions

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// maxLookbackWindows limits the search for an object's previous state in the archive, in reads of up to 50,000 events. The
// limit does not apply to channels, whose events the archive's indexes find.
const maxLookbackWindows = 10

// catalogObject identifies what a catalog event is about.
type catalogObject struct{ kind, channel, name string }

func (e *Change) object() catalogObject {
	var data map[string]json.RawMessage
	_ = json.Unmarshal(e.After.Data, &data) // revisionsOf reports invalid data
	switch kind, _, _ := strings.Cut(e.EventKind, "."); kind {
	case "channel", "point":
		return catalogObject{kind, e.After.Channel, string(data["point"])}
	case "link":
		return catalogObject{kind, "", string(data["id"])}
	default:
		return catalogObject{kind, "", string(data[kind])}
	}
}

// archivedRevisions continues a page of revisionsSQL with archived events, which it gets from the newest to the oldest.
type archivedRevisions struct {
	events  []Change
	waiting map[catalogObject][]int    // the indexes of the events whose previous state is still to come
	deleted map[string]domain.Position // the oldest deletion of each channel so far
}

// continueRevisions fills a page up to limit events from the archive, and finds their previous states.
func continueRevisions(ctx context.Context, r *history.OlderEvents, f *Filter, live []Change, limit int) ([]Change, error) {
	a := archivedRevisions{waiting: map[catalogObject][]int{}, deleted: map[string]domain.Position{}}
	for _, e := range live {
		a.add(e)
	}
	for !r.Done() && len(a.events) < limit {
		err := r.Next(ctx, func(e *record.Event) {
			if c := a.learn(e); len(a.events) < limit && f.matches(e) {
				a.add(c)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	// The previous states may be older than the period.
	r.PassPeriod()
	for windows := 1; len(a.waiting) > 0 && !r.Done(); windows++ {
		if err := r.Next(ctx, func(e *record.Event) { a.learn(e) }); err != nil {
			return nil, err
		}
		if windows == maxLookbackWindows {
			maps.DeleteFunc(a.waiting, func(o catalogObject, _ []int) bool { return o.kind != "channel" })
			r.Narrow(eventsByRevisionKind["channel"])
		}
	}
	// The declarations that still wait were the first of their objects, unless events before them are lost.
	if len(a.waiting) == 0 {
		return a.events, nil
	}
	lost, err := r.FirstLost(ctx)
	for _, i := range slices.Concat(slices.Collect(maps.Values(a.waiting))...) {
		c := &a.events[i]
		c.hasPrevious = !c.Alters() && c.Position < lost
	}
	return a.events, err
}

func (a *archivedRevisions) add(e Change) {
	if e.lacksPrevious() {
		o := e.object()
		a.waiting[o] = append(a.waiting[o], len(a.events))
	}
	a.events = append(a.events, e)
}

// learn converts an event, and makes it the previous state of its object's next event.
func (a *archivedRevisions) learn(e *record.Event) Change {
	c := Change{EventKind: string(e.Kind), After: ObjectState{Channel: e.Channel, Data: e.Data}}
	c.Position = e.Position
	c.At = e.At
	c.Actor = e.Actor
	var ttl pgtype.Interval
	if text, found := record.TextAt(e.Data, "ttl"); found && ttl.Scan(text) == nil {
		c.After.TTL = time.Duration(ttl.Microseconds)*time.Microsecond + time.Duration(ttl.Days+30*ttl.Months)*24*time.Hour
	}
	if e.Kind == eventstore.ChannelDeleted {
		a.deleted[e.Channel] = e.Position
	}
	if outcome, _ := record.TextAt(e.Data, "outcome"); outcome == "lost" { // a point's loss has no settings
		return c
	}
	o := c.object()
	waiting := a.waiting[o]
	delete(a.waiting, o)
	for _, i := range waiting {
		next := &a.events[i]
		if gone := a.deleted[e.Channel]; c.EventKind != o.kind+".deleted" && (gone == 0 || gone > next.Position) {
			next.addOlder(c.After)
		}
		next.hasPrevious = !c.Alters() || !next.lacksPreviousPolicy()
		if !next.hasPrevious {
			a.waiting[o] = append(a.waiting[o], i)
		}
	}
	return c
}

// matches applies the conditions of revisionsSQL to an archived event, except for its position and time.
func (f *Filter) matches(e *record.Event) bool {
	kind, _, _ := strings.Cut(string(e.Kind), ".")
	target, _ := record.TextAt(e.Data, "target")
	_, failure := record.TextAt(e.Data, "outcome")
	return !failure && (f.Kinds == nil || slices.Contains(f.Kinds, kind)) &&
		(f.Channel == "" || e.Channel == f.Channel || kind == "link" && target == f.Channel) &&
		(f.Actor == "" || eventstore.IsActor(e.Actor, f.Actor))
}
