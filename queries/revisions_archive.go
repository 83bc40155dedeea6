package queries

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
)

// maxLookbackWindows limits the search for an object's previous state in the archive, in reads of up to 50,000 events. The
// limit does not apply to channels, whose events the archive's indexes find.
const maxLookbackWindows = 10

// catalogObject identifies what a catalog event is about.
type catalogObject struct{ kind, channel, name string }

func (e *catalogEvent) object() catalogObject {
	var data map[string]json.RawMessage
	_ = json.Unmarshal(e.after.data, &data) // revisionsOf reports invalid data
	switch kind, _, _ := strings.Cut(e.eventKind, "."); kind {
	case "channel", "point":
		return catalogObject{kind, e.after.channel, string(data["point"])}
	case "link":
		return catalogObject{kind, "", string(data["id"])}
	default:
		return catalogObject{kind, "", string(data[kind])}
	}
}

// archivedRevisions continues a page of revisionsSQL with archived events, which it gets from the newest to the oldest.
type archivedRevisions struct {
	events  []catalogEvent
	waiting map[catalogObject]int          // the indexes of the events whose previous state is still to come
	deleted map[string]eventstore.Position // the oldest deletion of each channel so far
}

// continueRevisions fills a page up to limit events from the archive, and finds their previous states.
func continueRevisions(ctx context.Context, r *olderEvents, f *RevisionsFilter, live []catalogEvent, limit int) ([]catalogEvent, error) {
	a := archivedRevisions{waiting: map[catalogObject]int{}, deleted: map[string]eventstore.Position{}}
	for _, e := range live {
		a.add(e)
	}
	for !r.done() && len(a.events) < limit {
		err := r.next(ctx, func(e *Event) {
			if c := a.learn(e); len(a.events) < limit && f.matches(e) {
				a.add(c)
			}
		})
		if err != nil {
			return nil, err
		}
	}
	// The previous states may be older than the period.
	r.passPeriod()
	for windows := 1; len(a.waiting) > 0 && !r.done(); windows++ {
		if err := r.next(ctx, func(e *Event) { a.learn(e) }); err != nil {
			return nil, err
		}
		if windows == maxLookbackWindows {
			maps.DeleteFunc(a.waiting, func(o catalogObject, _ int) bool { return o.kind != "channel" })
			r.narrow(eventsByRevisionKind["channel"])
		}
	}
	return a.events, nil
}

func (a *archivedRevisions) add(e catalogEvent) {
	o := e.object()
	redeclares := e.eventKind == o.kind+".declared" && slices.Contains([]string{"schedule", "mirror", "vhost"}, o.kind)
	if !e.hasPrevious && (e.alters() || redeclares) {
		a.waiting[o] = len(a.events)
	}
	a.events = append(a.events, e)
}

// learn converts an event, and makes it the previous state of its object's next event.
func (a *archivedRevisions) learn(e *Event) catalogEvent {
	c := catalogEvent{eventKind: string(e.Kind), after: objectState{channel: e.Channel, data: e.Data}}
	c.Position, c.At, c.Actor = e.Position, e.At, e.Actor
	var ttl pgtype.Interval
	if text, found := textAt(e.Data, "ttl"); found && ttl.Scan(text) == nil {
		c.after.ttl = time.Duration(ttl.Microseconds)*time.Microsecond + time.Duration(ttl.Days+30*ttl.Months)*24*time.Hour
	}
	if e.Kind == eventstore.ChannelDeleted {
		a.deleted[e.Channel] = e.Position
	}
	o := c.object()
	if i, found := a.waiting[o]; found {
		delete(a.waiting, o)
		next := &a.events[i]
		next.hasPrevious = true
		if gone := a.deleted[e.Channel]; c.eventKind != o.kind+".deleted" && (gone == 0 || gone > next.Position) {
			next.before = c.after
		}
	}
	return c
}

// matches applies the conditions of revisionsSQL to an archived event, except for its position and time.
func (f *RevisionsFilter) matches(e *Event) bool {
	kind, _, _ := strings.Cut(string(e.Kind), ".")
	target, _ := textAt(e.Data, "target")
	_, failure := textAt(e.Data, "outcome")
	return !failure && (f.Kinds == nil || slices.Contains(f.Kinds, kind)) &&
		(f.Channel == "" || e.Channel == f.Channel || kind == "link" && target == f.Channel) &&
		(f.Actor == "" || eventstore.IsActor(e.Actor, f.Actor))
}
