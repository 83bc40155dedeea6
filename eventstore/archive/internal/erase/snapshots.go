package erase

import (
	"encoding/json"
	"maps"
	"slices"
	"strconv"

	"leat/eventstore"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// entityEvent is a message of a stream, which snapshots may contain.
type entityEvent struct {
	stream   string
	position domain.Position
	version  int64 // -1 if the stream was not versioned at that time
}

// entityEvents has them by routing key.
type entityEvents map[string][]entityEvent

// add adds message i of a publish or copy event.
func (all entityEvents) add(e *wire.Event, i int) {
	if key, version := erasure.KeysOf(e)[i], erasure.VersionOf(e, i); key != "" || version > 0 { // one that is erased already has neither
		all[key] = append(all[key], entityEvent{e.Channel, e.Position, version})
	}
}

// findSnapshots returns the snapshots that contain any of the events, none of which lies before the position low. It leaves those after
// the erasure's end to the erasure in the log, which can tell them from the snapshots of a key that has begun anew.
func (p *planner) findSnapshots(events entityEvents, low domain.Position) (snapshots []domain.MessageID, err error) {
	if err := p.keepVersioned(events, low); err != nil || len(events) == 0 {
		return nil, err
	}
	type candidate struct {
		erasure.Snapshot
		position domain.Position
		channel  string
		key      string
	}
	var candidates []candidate
	keys := filter.NewProbe(filter.Keys(slices.Collect(maps.Keys(events))...))
	err = lookup.Each(p.Snapshot, lookup.Search{Low: low, High: p.last, May: index.MayArrive(nil)}.WithProbe(keys), func(e *wire.Event) (bool, error) {
		if e.Kind == string(eventstore.MessagePublished) && e.RoutingKey != nil && events[*e.RoutingKey] != nil {
			if snapshot, ok := erasure.ParseSnapshot(e.Bytes()); ok {
				candidates = append(candidates, candidate{snapshot, e.Position, e.Channel, *e.RoutingKey})
			}
		}
		return true, nil
	})
	if err != nil || candidates == nil {
		return nil, err
	}
	log, err := lookup.LogID(p.Snapshot)
	if err != nil {
		return nil, err
	}
	logBits, _ := strconv.ParseUint(string(log), 16, 64) // 0 if it is unknown
	for _, c := range candidates {
		for _, e := range events[c.key] {
			if c.channel == e.stream || c.position < e.position { // the stream's own messages are events, whatever their shape
				continue
			}
			channel, err := p.Channel(e.stream, e.position)
			if err != nil {
				return nil, err
			}
			declared := channel.DeclaredAt.UnixMicro()
			if c.Contains(erasure.Stream{DeclaredAt: declared, Identity: declared ^ int64(logBits)}, e.version) {
				snapshots = append(snapshots, domain.MessageID(c.position))
				break
			}
		}
	}
	return snapshots, nil
}

// keepVersioned removes the events without a version, unless their stream became versioned later. So an erasure in another
// stream does not read all blocks with its key.
func (p *planner) keepVersioned(events entityEvents, low domain.Position) error {
	versioned := map[string]bool{}
	for _, list := range events {
		for _, e := range list {
			if e.version < 0 {
				versioned[e.stream] = false
			}
		}
	}
	streams := index.ChannelKeys(slices.Collect(maps.Keys(versioned)))
	q := lookup.Search{Low: low, High: p.last, May: func(k *index.Keys) bool { return index.HasAny(k.Settings, streams...) }}
	err := lookup.Each(p.Snapshot, q, func(e *wire.Event) (bool, error) {
		var settings struct {
			Versioned bool `json:"versioned"`
		}
		if e.Kind == string(eventstore.ChannelAltered) && json.Unmarshal(e.Data, &settings) == nil && settings.Versioned {
			versioned[e.Channel] = true
		}
		return true, nil
	})
	for key, list := range events {
		events[key] = slices.DeleteFunc(list, func(e entityEvent) bool { return e.version < 0 && !versioned[e.stream] })
	}
	maps.DeleteFunc(events, func(_ string, list []entityEvent) bool { return len(list) == 0 })
	return err
}
