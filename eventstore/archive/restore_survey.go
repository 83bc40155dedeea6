package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// survey holds the metadata that a restore collects before loading any event. Above all it maps channel names, which
// archives use, to the IDs that the log uses.
type survey struct {
	channels []*channel            // in the order of their first events
	byName   map[string][]*channel // a name may be deleted and declared again
	strays   map[eventstore.Position]*channel
	relays   map[string]*channel

	// Events that retention kept below this position may belong to any earlier channel of the same name.
	keptBelow eventstore.Position
	earlier   map[string][]*channel

	first   eventstore.Position // the first event that was read
	format  int                 // storage format 1 or 2, inferred from the first channel settings; 0: unknown
	current eventstore.Position // from this position on, no seal (log digest) uses storage format 1; 0: unknown
}

// channel is one incarnation of a channel name, from declaration to deletion.
type channel struct {
	name     string
	id       eventstore.ChannelID
	declared eventstore.Position // position of the declaration; 0: before the archive begins
	first    eventstore.Position
}

// clues holds the fields of event data from which channel IDs can be inferred.
type clues struct {
	ID       eventstore.ChannelID `json:"id"`
	SourceID eventstore.ChannelID `json:"source_id"`
	TargetID eventstore.ChannelID `json:"target_id"`
	Target   string               `json:"target"`
	Relay    string               `json:"relay"`
	Audited  *bool                `json:"audited"` // present for every channel since storage format 2
	Archive  string               `json:"archive"`
	Table    string               `json:"table"`
	Rows     json.RawMessage      `json:"rows"`
}

// surveyOf reads the events that are not about messages from verified files. The archive is complete from begin on.
func surveyOf(ctx context.Context, dir storage.Store, files []File, begin eventstore.Position, progress func(events int64)) (*survey, error) {
	s := &survey{byName: map[string][]*channel{}, strays: map[eventstore.Position]*channel{}, relays: map[string]*channel{}}
	if files[0].kept() {
		s.keptBelow, s.earlier = begin, map[string][]*channel{}
	}
	whole, next, done := begin == 1, eventstore.Position(1), int64(0)
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		reader := f.Format.codec()
		if whole, next = whole && f.From == next, f.To+1; whole && f.Format == NDJSON { // elsewhere, a message may be the only trace of a channel
			reader = ndjsonCodec{skip: aboutMessages}
		}
		file, err := dir.Open(f.Name, f.Size)
		if err != nil {
			return nil, err
		}
		err = reader.read(file, func(e *wire.Event, _ []byte) error { return s.note(e, begin) })
		if err := errors.Join(err, file.Close()); err != nil {
			return nil, fmt.Errorf("read %s: %w", f.Name, err)
		}
		done += f.Events
		progress(done)
	}
	return s, nil
}

// aboutMessages reports whether a line is a message event, without parsing it. It relies on the kind preceding any
// user-supplied text.
func aboutMessages(line []byte) bool {
	_, kind, _ := bytes.Cut(line, []byte(`"kind":"`))
	return bytes.HasPrefix(kind, []byte("message."))
}

func (s *survey) note(e *wire.Event, begin eventstore.Position) error {
	kind := eventstore.Kind(e.Kind)
	s.first = cmp.Or(s.first, e.Position)
	own := s.named(e.Channel, e.Position, kind == eventstore.ChannelDeclared)
	subject, _, _ := strings.Cut(e.Kind, ".")
	if len(e.Data) == 0 || kind != eventstore.LogRestored && !slices.Contains([]string{"channel", "link", "relay", "catalog"}, subject) {
		return nil
	}
	var data clues
	if err := json.Unmarshal(e.Data, &data); err != nil {
		return fmt.Errorf("read the event at position %d: %w", e.Position, err)
	}
	switch {
	case kind == eventstore.ChannelDeclared, kind == eventstore.ChannelAltered:
		own.id = cmp.Or(data.ID, own.id)
		if data.Audited == nil {
			s.format = cmp.Or(s.format, 1)
		}
		s.format = cmp.Or(s.format, 2)
	case subject == "link":
		own.id, s.named(data.Target, e.Position, false).id = data.SourceID, data.TargetID
	case kind == eventstore.RelayDeclared:
		s.relays[data.Relay] = own
	case subject == "relay": // a relay stays bound to a deleted channel, except in storage format 1, which binds by name
		if c := s.relays[data.Relay]; c != nil && c != own && s.format != 1 {
			s.strays[e.Position] = c
		}
	case subject == "catalog", data.Archive != "":
		s.current = cmp.Or(s.current, e.Position)
		if data.Table == "channels" {
			return s.noteSnapshot(data.Rows, begin, e.Position)
		}
	}
	return nil
}

// named returns the latest channel with the given name. It adds a new one if the name is unknown or declared is true.
func (s *survey) named(name string, position eventstore.Position, declared bool) *channel {
	lives := s.byName[name]
	if !declared && len(lives) > 0 {
		return lives[len(lives)-1]
	}
	c := &channel{name: name, first: position}
	if declared {
		c.declared = position
	}
	if name != "" {
		s.byName[name], s.channels = append(lives, c), append(s.channels, c)
	}
	return c
}

func (s *survey) noteSnapshot(page []byte, begin, position eventstore.Position) error {
	var rows []struct {
		ID    eventstore.ChannelID `json:"id"`
		Name  string               `json:"name"`
		Epoch eventstore.Position  `json:"epoch"`
	}
	if err := json.Unmarshal(page, &rows); err != nil {
		return fmt.Errorf("read the snapshot at position %d: %w", position, err)
	}
	for _, row := range rows {
		s.named(row.Name, position, false)
		if row.Epoch < s.keptBelow && !slices.ContainsFunc(s.earlier[row.Name], func(c *channel) bool { return c.id == row.ID }) {
			s.earlier[row.Name] = append(s.earlier[row.Name], &channel{name: row.Name, id: row.ID, declared: row.Epoch})
		}
		// Of the channels that had this name before the archive begins, the archived events belong to the last.
		if c := s.at(row.Name, row.Epoch); c.declared == row.Epoch || c.declared == 0 && row.Epoch < begin {
			c.id = max(c.id, row.ID)
		}
	}
	return nil
}

// at returns the channel that had a name at a position, or nil if the name is unknown.
func (s *survey) at(name string, position eventstore.Position) *channel {
	lives := s.byName[name]
	if len(lives) == 0 {
		return nil
	}
	after, _ := slices.BinarySearchFunc(lives, position+1, func(c *channel, p eventstore.Position) int { return cmp.Compare(c.declared, p) })
	return lives[max(after-1, 0)]
}

// channelOf returns the channel of an event. Some events concern one that was deleted long ago.
func (s *survey) channelOf(e *wire.Event) *channel {
	position := e.Position
	var data struct {
		Message   eventstore.Position `json:"message"`
		Republish eventstore.Position `json:"id"`
		Replay    eventstore.Position `json:"replay"`
	}
	switch eventstore.Kind(e.Kind) {
	case eventstore.MessageErased, eventstore.MessageRouted:
		if len(e.Messages) > 0 {
			position = eventstore.Position(e.Messages[0])
		}
	case eventstore.AccessRead, eventstore.RepublishResumed, eventstore.RepublishAdvanced, eventstore.RepublishFinished:
		if json.Unmarshal(e.Data, &data) == nil {
			position = cmp.Or(data.Message, data.Republish, data.Replay, position)
		}
	}
	var life *channel
	for _, c := range s.earlier[e.Channel] {
		if position < s.keptBelow && c.declared <= position && (life == nil || c.declared > life.declared) {
			life = c
		}
	}
	return cmp.Or(s.strays[e.Position], life, s.at(e.Channel, position))
}

// guess assigns IDs to the channels that no event identifies, as the ID sequence would have done.
func (s *survey) guess() (guessed []eventstore.GuessedChannel) {
	taken := map[eventstore.ChannelID]bool{0: true}
	for _, c := range s.channels {
		taken[c.id] = true
	}
	var next eventstore.ChannelID
	for _, c := range slices.SortedStableFunc(slices.Values(s.channels), func(a, b *channel) int { return cmp.Compare(a.declared, b.declared) }) {
		if c.id == 0 {
			for taken[next] {
				next++
			}
			c.id, taken[next] = next, true
			guessed = append(guessed, eventstore.GuessedChannel{ID: c.id, First: c.first})
		} else if c.declared > 0 {
			next = c.id
		}
	}
	slices.SortStableFunc(guessed, func(a, b eventstore.GuessedChannel) int { return cmp.Compare(a.First, b.First) })
	return guessed
}
