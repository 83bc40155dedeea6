package archive

import (
	"encoding/json"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Channel is one incarnation of a channel name, from declaration to deletion, as far as the archive knows it.
type Channel struct {
	Kind     string              // "": unknown
	Declared eventstore.Position // position of the channel's declaration; 0: unknown
	Deleted  eventstore.Position // position of the channel's deletion; 0: it still exists at the end of the archive
	Settings []*wire.Event       // its channel.declared and channel.altered events

	firstOffset *eventstore.Offset
	name        string
	known       eventstore.Position // earliest position at which the channel is known to have had the name
}

// Channel returns the channel that had a name at a position.
func (s *Snapshot) Channel(name string, at eventstore.Position) (*Channel, error) {
	for _, c := range s.channels[name] {
		if c.known <= at && (c.Deleted == 0 || at <= c.Deleted) {
			return c, nil
		}
	}
	c := &Channel{name: name}
	q := search{high: at, backwards: true, may: func(k *keys) bool { return hasAny(k.Settings, channelKey(name)) }}
	err := s.each(q, func(e *wire.Event) (bool, error) {
		if e.Channel == name && e.Kind == string(eventstore.ChannelDeclared) {
			c.Declared, c.known = e.Position, e.Position
		}
		return c.Declared == 0, nil
	})
	if err == nil {
		q.low, q.high, q.backwards = c.Declared, s.Last, false
		err = s.each(q, func(e *wire.Event) (bool, error) { return c.note(e), nil })
	}
	if err == nil && c.Declared == 0 {
		err = s.fromSnapshot(c, at)
	}
	s.channels[name] = append(s.channels[name], c)
	return c, err
}

// note updates the channel from an event that declares, alters or deletes it, and reports whether the channel still
// exists.
func (c *Channel) note(e *wire.Event) bool {
	var data struct {
		Kind string `json:"kind"`
	}
	switch kind := eventstore.Kind(e.Kind); {
	case e.Channel != c.name:
	case kind == eventstore.ChannelDeleted, kind == eventstore.ChannelDeclared && e.Position != c.Declared:
		c.Deleted = e.Position
	case (kind == eventstore.ChannelDeclared || kind == eventstore.ChannelAltered) && json.Unmarshal(e.Data, &data) == nil:
		c.Kind, c.Settings = data.Kind, append(c.Settings, e)
	}
	return c.Deleted == 0
}

// fromSnapshot fills in the details of a channel that was declared before the archive begins. It reads them from the
// catalog snapshot that retention writes to the log.
func (s *Snapshot) fromSnapshot(c *Channel, at eventstore.Position) error {
	var asOf eventstore.Position
	return s.each(search{high: s.Last, may: func(k *keys) bool { return hasAny(k.Settings, channelKey("")) }}, func(e *wire.Event) (bool, error) {
		var data struct {
			AsOf  eventstore.Position `json:"as_of"`
			Table string              `json:"table"`
			Rows  []struct {
				Name, Kind string
				Epoch      eventstore.Position
			} `json:"rows"`
		}
		if e.Kind != string(eventstore.CatalogSnapshot) || json.Unmarshal(e.Data, &data) != nil || data.Table != "channels" {
			return true, nil //nolint:nilerr // the pages of other tables have other columns
		}
		if asOf != 0 && data.AsOf != asOf {
			return false, nil
		}
		for _, row := range data.Rows {
			if row.Name == c.name && row.Epoch <= at && row.Epoch >= c.known {
				c.Kind, c.known, asOf = row.Kind, row.Epoch, data.AsOf
			}
		}
		return true, nil
	})
}

// FirstOffset returns the first offset that a stream keeps at the end of the archive.
func (s *Snapshot) FirstOffset(c *Channel) (eventstore.Offset, error) {
	if c.firstOffset != nil {
		return *c.firstOffset, nil
	}
	var data struct {
		First eventstore.Offset `json:"firstOffset"`
	}
	q := search{low: c.Declared, high: s.Last, backwards: true, may: func(k *keys) bool { return hasAny(k.Trims, channelKey(c.name)) }}
	if c.Deleted > 0 {
		q.high = c.Deleted
	}
	err := s.each(q, func(e *wire.Event) (bool, error) {
		if e.Channel != c.name || e.Kind != string(eventstore.StreamTrimmed) {
			return true, nil
		}
		return false, s.failed(json.Unmarshal(e.Data, &data))
	})
	c.firstOffset = &data.First
	return data.First, err
}
