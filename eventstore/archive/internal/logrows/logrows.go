// Package logrows turns archived events back into rows of leat.events, for a restore and for seals over such rows.
package logrows

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Survey holds the metadata that a restore collects before loading any event. Above all it maps channel names, which
// archives use, to the IDs that the log uses.
type Survey struct {
	Channels          []*Channel            // in the order of their first events
	byName            map[string][]*Channel // a name may be deleted and declared again
	channelByPosition map[domain.Position]*Channel
	channelByRelay    map[string]*Channel

	// Events that retention kept below this position may belong to any earlier channel of the same name.
	retentionBoundary domain.Position
	earlierChannels   map[string][]*Channel

	First   domain.Position // the first event that was read
	Format  int             // storage format 1 or 2, inferred from the first channel settings; 0: unknown
	Current domain.Position // from this position on, no seal (log digest) uses storage format 1; 0: unknown
}

// Channel is one incarnation of a channel name, from declaration to deletion.
type Channel struct {
	Name     string
	ID       domain.ChannelID
	Declared domain.Position // position of the declaration; 0: before the archive begins
	First    domain.Position
}

// channelHints holds the fields of event data from which channel IDs can be inferred.
type channelHints struct {
	ID       domain.ChannelID `json:"id"`
	SourceID domain.ChannelID `json:"source_id"`
	TargetID domain.ChannelID `json:"target_id"`
	Target   string           `json:"target"`
	Relay    string           `json:"relay"`
	Audited  *bool            `json:"audited"` // present for every channel since storage format 2
	Archive  string           `json:"archive"`
	Table    string           `json:"table"`
	Rows     json.RawMessage  `json:"rows"`
}

// NewSurvey reads the events that are not about messages from verified files. The archive is complete from begin on.
func NewSurvey(ctx context.Context, dir storage.Store, files []layout.File, begin domain.Position, progress func(events int64)) (*Survey, error) {
	s := &Survey{byName: map[string][]*Channel{}, channelByPosition: map[domain.Position]*Channel{}, channelByRelay: map[string]*Channel{}}
	if files[0].Kept() {
		s.retentionBoundary = begin
		s.earlierChannels = map[string][]*Channel{}
	}
	whole := begin == 1
	next := domain.Position(1)
	done := int64(0)
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		reader := codec.Of(f.Format)
		whole = whole && f.From == next
		next = f.To + 1
		if whole && f.Format == codec.NDJSON { // elsewhere, a message may be the only trace of a channel
			reader = codec.NDJSONCodec{Skip: isMessageEvent}
		}
		file, err := dir.Open(f.Name, f.Size)
		if err != nil {
			return nil, err
		}
		err = reader.Read(file, func(e *wire.Event, _ []byte) error { return s.addEvent(e, begin) })
		if err := errors.Join(err, file.Close()); err != nil {
			return nil, fmt.Errorf("read %s: %w", f.Name, err)
		}
		done += f.Events
		progress(done)
	}
	return s, nil
}

// isMessageEvent reports whether a line is a message event, without parsing it. It relies on the kind preceding any
// user-supplied text.
func isMessageEvent(line []byte) bool {
	_, kind, _ := bytes.Cut(line, []byte(`"kind":"`))
	return bytes.HasPrefix(kind, []byte("message."))
}

func (s *Survey) addEvent(e *wire.Event, begin domain.Position) error {
	kind := domain.Kind(e.Kind)
	s.First = cmp.Or(s.First, e.Position)
	own := s.channelByName(e.Channel, e.Position, kind == eventstore.ChannelDeclared)
	subject, _, _ := strings.Cut(e.Kind, ".")
	if len(e.Data) == 0 || kind != eventstore.LogRestored && !slices.Contains([]string{"channel", "link", "relay", "catalog"}, subject) {
		return nil
	}
	var data channelHints
	if err := json.Unmarshal(e.Data, &data); err != nil {
		return fmt.Errorf("read the event at position %d: %w", e.Position, err)
	}
	switch {
	case kind == eventstore.ChannelDeclared, kind == eventstore.ChannelAltered:
		own.ID = cmp.Or(data.ID, own.ID)
		if data.Audited == nil {
			s.Format = cmp.Or(s.Format, 1)
		}
		s.Format = cmp.Or(s.Format, 2)
	case subject == "link":
		own.ID, s.channelByName(data.Target, e.Position, false).ID = data.SourceID, data.TargetID
	case kind == eventstore.RelayDeclared:
		s.channelByRelay[data.Relay] = own
	case subject == "relay": // a relay stays bound to a deleted channel, except in storage format 1, which binds by name
		if c := s.channelByRelay[data.Relay]; c != nil && c != own && s.Format != 1 {
			s.channelByPosition[e.Position] = c
		}
	case subject == "catalog", data.Archive != "":
		s.Current = cmp.Or(s.Current, e.Position)
		if data.Table == "channels" {
			return s.addCatalogSnapshot(data.Rows, begin, e.Position)
		}
	}
	return nil
}

// channelByName returns the latest channel with the given name. It adds a new one if the name is unknown or declared is true.
func (s *Survey) channelByName(name string, position domain.Position, declared bool) *Channel {
	lives := s.byName[name]
	if !declared && len(lives) > 0 {
		return lives[len(lives)-1]
	}
	c := &Channel{Name: name, First: position}
	if declared {
		c.Declared = position
	}
	if name != "" {
		s.byName[name] = append(lives, c)
		s.Channels = append(s.Channels, c)
	}
	return c
}

func (s *Survey) addCatalogSnapshot(page []byte, begin, position domain.Position) error {
	var rows []struct {
		ID    domain.ChannelID `json:"id"`
		Name  string           `json:"name"`
		Epoch domain.Position  `json:"epoch"`
	}
	if err := json.Unmarshal(page, &rows); err != nil {
		return fmt.Errorf("read the snapshot at position %d: %w", position, err)
	}
	for _, row := range rows {
		s.channelByName(row.Name, position, false)
		if row.Epoch < s.retentionBoundary && !slices.ContainsFunc(s.earlierChannels[row.Name], func(c *Channel) bool { return c.ID == row.ID }) {
			s.earlierChannels[row.Name] = append(s.earlierChannels[row.Name], &Channel{Name: row.Name, ID: row.ID, Declared: row.Epoch})
		}
		// Of the channels that had this name before the archive begins, the archived events belong to the last.
		if c := s.channelAt(row.Name, row.Epoch); c.Declared == row.Epoch || c.Declared == 0 && row.Epoch < begin {
			c.ID = max(c.ID, row.ID)
		}
	}
	return nil
}

// channelAt returns the channel that had a name at a position, or nil if the name is unknown.
func (s *Survey) channelAt(name string, position domain.Position) *Channel {
	lives := s.byName[name]
	if len(lives) == 0 {
		return nil
	}
	after, _ := slices.BinarySearchFunc(lives, position+1, func(c *Channel, p domain.Position) int { return cmp.Compare(c.Declared, p) })
	return lives[max(after-1, 0)]
}

// ChannelOf returns the channel of an event. Some events concern one that was deleted long ago.
func (s *Survey) ChannelOf(e *wire.Event) *Channel {
	position := e.Position
	var data struct {
		Message   domain.Position `json:"message"`
		Republish domain.Position `json:"id"`
		Replay    domain.Position `json:"replay"`
	}
	switch domain.Kind(e.Kind) {
	case eventstore.MessageErased, eventstore.MessageRouted:
		if len(e.Messages) > 0 {
			position = domain.Position(e.Messages[0])
		}
	case eventstore.AccessRead, eventstore.RepublishResumed, eventstore.RepublishAdvanced, eventstore.RepublishFinished:
		if json.Unmarshal(e.Data, &data) == nil {
			position = cmp.Or(data.Message, data.Republish, data.Replay, position)
		}
	}
	var life *Channel
	for _, c := range s.earlierChannels[e.Channel] {
		if position < s.retentionBoundary && c.Declared <= position && (life == nil || c.Declared > life.Declared) {
			life = c
		}
	}
	return cmp.Or(s.channelByPosition[e.Position], life, s.channelAt(e.Channel, position))
}

// Guess assigns IDs to the channels that no event identifies, as the ID sequence would have done.
func (s *Survey) Guess() (guessed []eventstore.GuessedChannel) {
	taken := map[domain.ChannelID]bool{0: true}
	for _, c := range s.Channels {
		taken[c.ID] = true
	}
	var next domain.ChannelID
	for _, c := range slices.SortedStableFunc(slices.Values(s.Channels), func(a, b *Channel) int { return cmp.Compare(a.Declared, b.Declared) }) {
		if c.ID == 0 {
			for taken[next] {
				next++
			}
			c.ID = next
			taken[next] = true
			guessed = append(guessed, eventstore.GuessedChannel{ID: c.ID, First: c.First})
		} else if c.Declared > 0 {
			next = c.ID
		}
	}
	slices.SortStableFunc(guessed, func(a, b eventstore.GuessedChannel) int { return cmp.Compare(a.First, b.First) })
	return guessed
}

// CopySQL loads Rows into the log.
const CopySQL = `copy leat.events (position, at, delivery, stream_offset, due_at, expires_at, channel_id, kind, priority, routing_key,
    content_type, actor, headers, message_ids, origin_ids, data, payload, message_ranges) from stdin (format binary)`

// Parts of PostgreSQL's binary COPY format.
const (
	CopyHeader      = "PGCOPY\n\xff\r\n\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	CopyTrailer     = "\xff\xff"
	copyColumnCount = 18
	postgresEpoch   = 946_684_800_000_000 // 2000-01-01, in Unix microseconds
	jsonbVersion    = 1
	lowerInclusive  = 2 // flag in PostgreSQL's binary range format
)

// Rows encodes events as COPY rows for the log. The log's digests distinguish null from empty, so it undoes the
// defaults that the API fills in.
type Rows struct{ Data []byte }

// Add appends the row of an event.
func (r *Rows) Add(e *wire.Event, channel domain.ChannelID) {
	published := e.Kind == string(eventstore.MessagePublished)
	erased := eventdata.IsErased(e)
	subject, _, _ := strings.Cut(e.Kind, ".")

	r.Data = binary.BigEndian.AppendUint16(r.Data, copyColumnCount)
	r.appendBigint(true, int64(e.Position))
	r.appendTimestamp(&e.At)
	r.appendBigint(e.Delivery != 0, int64(e.Delivery))
	r.appendBigint(e.Offset != nil, int64(eventdata.OrZero(e.Offset)))
	r.appendTimestamp(e.DueAt)
	r.appendTimestamp(e.ExpiresAt)
	if r.appendFieldLength(channel != 0, 4) {
		r.appendInt32s(int(channel))
	}
	r.appendText(true, e.Kind)
	if r.appendFieldLength(e.Priority != nil && (*e.Priority != 0 || !published), 2) {
		r.Data = binary.BigEndian.AppendUint16(r.Data, uint16(*e.Priority))
	}
	r.appendText(e.RoutingKey != nil, eventdata.OrZero(e.RoutingKey))
	r.appendText(published && e.ContentType != wire.ContentJSON, e.ContentType)
	r.appendText(e.Actor != "" || subject == "log" || subject == "projection", e.Actor)
	r.appendJSONB(len(e.Headers) > 0 && (string(e.Headers) != "{}" || !published), e.Headers)
	r.appendIDArray(!published && (len(e.Messages) > 0 || subject == "message" || subject == "log"), e.Messages)
	r.appendIDArray(len(e.Origins) > 0, e.Origins)
	r.appendJSONB(len(e.Data) > 0, e.Data)
	if r.appendFieldLength(published && !erased, len(e.Bytes())) {
		r.Data = append(r.Data, e.Bytes()...)
	}
	r.appendIDRanges(e.Ranges)
}

// appendFieldLength appends the length of a value or a null, and reports whether the value has to follow.
func (r *Rows) appendFieldLength(present bool, size int) bool {
	if !present {
		size = -1
	}
	r.appendInt32s(size)
	return present
}

func (r *Rows) appendInt32s(words ...int) {
	for _, word := range words {
		r.Data = binary.BigEndian.AppendUint32(r.Data, uint32(word))
	}
}

func (r *Rows) appendBigint(present bool, n int64) {
	if r.appendFieldLength(present, 8) {
		r.Data = binary.BigEndian.AppendUint64(r.Data, uint64(n))
	}
}

func (r *Rows) appendTimestamp(t *time.Time) {
	r.appendBigint(t != nil, eventdata.OrZero(t).UnixMicro()-postgresEpoch)
}

func (r *Rows) appendText(present bool, text string) {
	if r.appendFieldLength(present, len(text)) {
		r.Data = append(r.Data, text...)
	}
}

func (r *Rows) appendJSONB(present bool, text []byte) {
	if r.appendFieldLength(present, 1+len(text)) {
		r.Data = append(append(r.Data, jsonbVersion), text...)
	}
}

func (r *Rows) appendIDArray(present bool, ids []domain.MessageID) {
	if present && len(ids) == 0 { // PostgreSQL encodes an empty array without dimensions, and the digests depend on that
		r.appendInt32s(12, 0, 0, pgtype.Int8OID)
	} else if r.appendFieldLength(present, 20+12*len(ids)) {
		r.appendInt32s(1, 0, pgtype.Int8OID, len(ids), 1) // dimensions, nulls, type, length, lower bound
		for _, id := range ids {
			r.appendBigint(true, int64(id))
		}
	}
}

func (r *Rows) appendIDRanges(ranges [][2]domain.MessageID) {
	const size = 1 + 2*12 // bytes per range: one flags byte, and two bounds of 12 bytes each
	if r.appendFieldLength(len(ranges) > 0, 4+(4+size)*len(ranges)) {
		r.appendInt32s(len(ranges))
		for _, ends := range ranges {
			r.appendInt32s(size)
			r.Data = append(r.Data, lowerInclusive)
			r.appendBigint(true, int64(ends[0]))
			r.appendBigint(true, int64(ends[1])+1)
		}
	}
}

// Columns splits the buffer, which must hold exactly one binary COPY row, into its column values. NULL becomes nil.
func (r *Rows) Columns() (values [][]byte) {
	for rest := r.Data[2:]; len(rest) > 0; {
		size := int32(binary.BigEndian.Uint32(rest))
		rest = rest[4:]
		if size < 0 {
			values = append(values, nil)
		} else {
			values, rest = append(values, rest[:size]), rest[size:]
		}
	}
	return values
}

// IdentifyAll assigns the channel IDs that are recorded only in the tree files.
func (s *Survey) IdentifyAll(dir storage.Store, files []layout.File) error {
	for i := range files {
		_, open, err := files[i].OpenTree(dir)
		if err != nil {
			return err
		}
		for _, c := range s.Channels {
			if c.ID == 0 {
				c.ID = ChannelID(open.At(c.First), c.Name)
			}
		}
	}
	return nil
}

// ChannelID returns the ID that a Merkle tree segment has for a channel name, or 0 if it has none or several.
func ChannelID(segment *tree.Segment, name string) (found domain.ChannelID) {
	if segment == nil {
		return 0
	}
	for id, other := range segment.Channels {
		if other == name && found != 0 {
			return 0
		} else if other == name {
			found = id
		}
	}
	return found
}
