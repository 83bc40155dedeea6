package lookup

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
)

// Event returns the event at a position, or nil.
func (s *Snapshot) Event(p domain.Position) (*wire.Event, error) {
	i := s.fileIndexAt(p)
	if i == len(s.files) || p < s.files[i].From {
		return nil, nil
	}
	x, err := s.loadIndex(s.files[i])
	if err != nil {
		return nil, err
	}
	n, _ := slices.BinarySearchFunc(x.Blocks, p, func(b index.Block, p domain.Position) int { return cmp.Compare(b.Last, p) })
	if n == len(x.Blocks) || p < x.Blocks[n].First {
		return nil, nil
	}
	events, err := s.readBlock(s.files[i], x, n)
	if at, found := slices.BinarySearchFunc(events, p, func(e *wire.Event, p domain.Position) int { return cmp.Compare(e.Position, p) }); found {
		return events[at], nil
	}
	return nil, err
}

// Naming visits, in order, the events up to a position that refer to any of the messages, once per message. An ID range
// covers only messages of its event's channel, which the caller has to check.
func (s *Snapshot) Naming(ids []domain.MessageID, high domain.Position, visit func(domain.MessageID, *wire.Event) (more bool)) error {
	if ids = slices.Compact(slices.Sorted(slices.Values(ids))); len(ids) == 0 {
		return nil
	}
	q := Search{Low: domain.Position(ids[0]), High: high, May: func(k *index.Keys) bool { return index.HasAny(k.Named, ids...) }}
	return Each(s, q, func(e *wire.Event) (bool, error) {
		for _, r := range e.Ranges {
			i, _ := slices.BinarySearch(ids, r[0])
			for ; i < len(ids) && ids[i] <= r[1]; i++ {
				if !slices.Contains(e.Messages, ids[i]) && !visit(ids[i], e) {
					return false, nil
				}
			}
		}
		for _, id := range e.Messages {
			if _, wanted := slices.BinarySearch(ids, id); wanted && !visit(id, e) {
				return false, nil
			}
		}
		return true, nil
	})
}

// Effects returns the first messages, up to a position, that were caused by any of the given messages.
func (s *Snapshot) Effects(causes []domain.MessageID, high domain.Position, limit int) (effects []domain.MessageID, err error) {
	if causes = slices.Sorted(slices.Values(causes)); len(causes) == 0 {
		return nil, nil
	}
	wanted := func(id domain.MessageID) bool {
		_, found := slices.BinarySearch(causes, id)
		return found
	}
	err = s.Scan(&Query{Causes: causes}, domain.Position(causes[0]), high, false, func(e *wire.Event) (bool, error) {
		if slices.ContainsFunc(eventdata.CausesOf(e), wanted) {
			effects = append(effects, domain.MessageID(e.Position))
		}
		return len(effects) < limit, nil
	})
	return effects, err
}

// Arrivals visits the events from low to high that publish or copy messages to some channels, in order. nil stands for all channels.
func (s *Snapshot) Arrivals(channels []string, low, high domain.Position, visit func(*wire.Event) (more bool, err error)) error {
	wanted := map[string]bool{}
	for _, name := range channels {
		wanted[name] = true
	}
	return s.Scan(&Query{Arrivals: true, Channels: channels}, low, high, false, func(e *wire.Event) (bool, error) {
		if eventdata.OriginsOf(e) == nil || channels != nil && !wanted[e.Channel] {
			return true, nil
		}
		return visit(e)
	})
}

// FirstSince returns the position of the first event from low to high whose time is at or after at, or high+1 if there
// is none.
func (s *Snapshot) FirstSince(at time.Time, low, high domain.Position) (domain.Position, error) {
	first := max(low, high+1)
	q := Search{Low: low, High: high, May: func(k *index.Keys) bool { return k.Latest >= at.UnixMicro() }}
	err := s.eachBlock(q, func(f *indexedFile, x *index.Index, n int) (bool, error) {
		if b := &x.Blocks[n]; b.First >= low && !time.UnixMicro(b.Earliest).Before(at) { // the index suffices, so the file may be damaged
			first = b.First
			return false, nil
		}
		events, err := s.readBlock(f, x, n)
		i := slices.IndexFunc(events, func(e *wire.Event) bool { return e.Position >= low && e.Position <= high && !e.At.Before(at) })
		if i >= 0 {
			first = events[i].Position
		}
		return i < 0, err
	})
	return first, err
}

// ChannelNames returns the names of all channels that were declared or got messages. They are in the order of their first
// files, so each keeps its place when the archive grows.
func (s *Snapshot) ChannelNames() (names []string, err error) {
	listed := map[string]bool{}
	hashes := map[int64]bool{}
	declares := func(r [2]int64) bool { return r[1] != index.ChannelKey("") }
	// unknown reports whether a range of name hashes may include a channel not seen yet, because it was declared before
	// the archive begins, or in a skipped file.
	whole := s.First <= 1
	unknown := func(r [2]int64) bool { return !whole && (r[0] != r[1] || !hashes[r[0]]) }
	for _, f := range s.files {
		if k := f.summary.Load(); k != nil && !slices.ContainsFunc(k.Settings, declares) && !slices.ContainsFunc(k.Arrivals, unknown) {
			continue
		}
		x, err := s.loadIndex(f)
		if err != nil {
			return nil, err
		}
		whole = whole && x.Chunks != nil
		for _, name := range x.Channels {
			if !listed[name] {
				names = append(names, name)
				listed[name] = true
				hashes[index.ChannelKey(name)] = true
			}
		}
	}
	return names, nil
}

// Forgotten reports whether retention had dropped the history of a message when the archive was begun. The kept events of
// other messages may still name it.
func (s *Snapshot) Forgotten(id domain.MessageID) (bool, error) {
	if domain.Position(id) >= s.First || len(s.files) == 0 || !s.files[0].Kept() {
		return false, nil
	}
	e, err := s.Event(s.files[0].Seal)
	var (
		data struct {
			Forgotten *string `json:"forgotten"`
		}
		ids pgtype.Multirange[pgtype.Range[int64]]
	)
	if e == nil || json.Unmarshal(e.Data, &data) != nil || data.Forgotten == nil {
		return false, err
	}
	err = pgtype.NewMap().Scan(pgtype.Int8multirangeOID, pgtype.TextFormatCode, []byte(*data.Forgotten), &ids)
	return slices.ContainsFunc(ids, func(r pgtype.Range[int64]) bool { return r.Lower <= int64(id) && int64(id) < r.Upper }), s.recordFailure(err)
}

// Missing returns the first and last positions of the archived log's gaps that overlap a range.
func (s *Snapshot) Missing(low, high domain.Position) (gaps [][2]domain.Position) {
	for f := range s.filesIn(0, s.fileIndexAt(high), false, func(g *group) bool { return g.hasGaps }) {
		for _, gap := range f.Missing {
			if gap[0] <= high && gap[1] >= low {
				gaps = append(gaps, gap)
			}
		}
	}
	return gaps
}

// End returns the last position up to which the archive has whole transactions, and the time of the log there. The last
// seal may have fallen between the events of a transaction, such as an ack and the publish that belongs to it.
func (s *Snapshot) End() (domain.Position, time.Time, error) {
	if len(s.files) == 0 {
		return s.Last, time.Time{}, nil
	}
	f := s.files[len(s.files)-1]
	x, err := s.loadIndex(f)
	if err != nil {
		return 0, time.Time{}, err
	}
	at := time.UnixMicro(cmp.Or(f.summary.Load(), x.Summary()).Latest)
	if f.Seal == f.To+1 { // log.sealed directly follows the file, so no transaction continues past its end
		return s.Last, at, nil
	}
	// Step back one second to get before any transaction that the manifest does not list. It omits only those whose
	// events share one timestamp, and those are short.
	at = at.Add(-time.Second)
	end, err := s.FirstSince(at, s.First, s.Last)
	if err != nil {
		return end - 1, at, err
	}
	multiranges, _, err := s.listing.TransactionsAt(s.dir, s.Last)
	for i := 0; err == nil && i < len(multiranges); i++ {
		var spans pgtype.Multirange[pgtype.Range[domain.Position]]
		err = pgtype.NewMap().Scan(pgtype.Int8multirangeOID, pgtype.TextFormatCode, []byte(multiranges[i]), &spans)
		for _, span := range spans {
			if span.Lower < end && s.Last < span.Upper {
				end = span.Lower
			}
		}
	}
	return end - 1, at, s.recordFailure(err)
}

// Channel is one incarnation of a channel name, from declaration to deletion, as far as the archive knows it.
type Channel struct {
	Kind       string          // "": unknown
	Declared   domain.Position // position of the channel's declaration; 0: unknown
	DeclaredAt time.Time       // zero: unknown
	Deleted    domain.Position // position of the channel's deletion; 0: it still exists at the end of the archive
	Settings   []*wire.Event   // its channel.declared and channel.altered events

	firstOffset *domain.Offset
	name        string
	namedSince  domain.Position // earliest position at which the channel is known to have had the name
}

// Channel returns the channel that had a name at a position.
func (s *Snapshot) Channel(name string, at domain.Position) (*Channel, error) {
	for _, c := range s.channels[name] {
		if c.namedSince <= at && (c.Deleted == 0 || at <= c.Deleted) {
			return c, nil
		}
	}
	// The oldest file has most declarations. Its damage must not fail the lookups of all later messages, if a catalog
	// snapshot knows the channel too.
	outer := s.skippedDamagedFiles
	damage := new(layout.DamageList)
	s.skippedDamagedFiles = damage
	c, err := s.findChannel(name, at)
	s.skippedDamagedFiles = outer
	if err == nil && (c.Declared > 0 || c.Kind == "" || s.reader.servesErasure) {
		if outer == nil {
			err = s.recordFailure(damage.Err())
		} else {
			outer.Add(damage.Err())
		}
	}
	s.channels[name] = append(s.channels[name], c)
	return c, err
}

func (s *Snapshot) findChannel(name string, at domain.Position) (*Channel, error) {
	c := &Channel{name: name}
	q := Search{High: at, backwards: true, May: func(k *index.Keys) bool { return index.HasAny(k.Settings, index.ChannelKey(name)) }}
	err := Each(s, q, func(e *wire.Event) (bool, error) {
		if e.Channel == name && e.Kind == string(eventstore.ChannelDeclared) {
			c.Declared = e.Position
			c.namedSince = e.Position
			for _, at := range eventdata.DeclarationsOf(e) {
				c.DeclaredAt = time.UnixMicro(at)
			}
		}
		return c.Declared == 0, nil
	})
	if err == nil {
		q.Low = c.Declared
		q.High = s.Last
		q.backwards = false
		err = Each(s, q, func(e *wire.Event) (bool, error) { return c.applyEvent(e), nil })
	}
	if err == nil && c.Declared == 0 {
		err = s.fillFromCatalogSnapshot(c, at)
	}
	return c, err
}

// applyEvent updates the channel from an event that declares, alters or deletes it, and reports whether the channel still
// exists.
func (c *Channel) applyEvent(e *wire.Event) bool {
	var data struct {
		Kind string `json:"kind"`
	}
	switch kind := domain.Kind(e.Kind); {
	case e.Channel != c.name:
	case kind == eventstore.ChannelDeleted, kind == eventstore.ChannelDeclared && e.Position != c.Declared:
		c.Deleted = e.Position
	case (kind == eventstore.ChannelDeclared || kind == eventstore.ChannelAltered) && json.Unmarshal(e.Data, &data) == nil:
		c.Kind = data.Kind
		c.Settings = append(c.Settings, e)
	}
	return c.Deleted == 0
}

// fillFromCatalogSnapshot fills in the details of a channel that was declared before the archive begins. It reads them from the
// catalog snapshot that retention writes to the log.
func (s *Snapshot) fillFromCatalogSnapshot(c *Channel, at domain.Position) error {
	var asOf domain.Position
	return Each(s, Search{High: s.Last, May: func(k *index.Keys) bool { return index.HasAny(k.Settings, index.ChannelKey("")) }}, func(e *wire.Event) (bool, error) {
		var data struct {
			AsOf  domain.Position `json:"as_of"`
			Table string          `json:"table"`
			Rows  []struct {
				Name, Kind string
				Epoch      domain.Position
				DeclaredAt time.Time `json:"declared_at"`
			} `json:"rows"`
		}
		if e.Kind != string(eventstore.CatalogSnapshot) || json.Unmarshal(e.Data, &data) != nil || data.Table != "channels" {
			return true, nil //nolint:nilerr // the pages of other tables have other columns
		}
		if asOf != 0 && data.AsOf != asOf {
			return false, nil
		}
		for _, row := range data.Rows {
			if row.Name == c.name && row.Epoch <= at && row.Epoch >= c.namedSince {
				c.Kind = row.Kind
				c.DeclaredAt = row.DeclaredAt
				c.namedSince = row.Epoch
				asOf = data.AsOf
			}
		}
		return true, nil
	})
}

// Begin returns the position from which the archive has a channel's messages. That is First, except for a stream with
// older messages, which retention had kept when the archive was begun.
func (s *Snapshot) Begin(c *Channel) (domain.Position, error) {
	begin := s.First
	if c.Kind != spec.Stream || c.namedSince >= begin {
		return begin, nil
	}
	err := s.Arrivals([]string{c.name}, c.namedSince, s.First-1, func(e *wire.Event) (bool, error) {
		begin = e.Position
		return false, nil
	})
	return begin, err
}

// FirstOffset returns the first offset that a stream keeps at the end of the archive.
func (s *Snapshot) FirstOffset(c *Channel) (domain.Offset, error) {
	if c.firstOffset != nil {
		return *c.firstOffset, nil
	}
	var data struct {
		First domain.Offset `json:"firstOffset"`
	}
	q := Search{Low: c.Declared, High: s.Last, backwards: true, May: func(k *index.Keys) bool { return index.HasAny(k.Trims, index.ChannelKey(c.name)) }}
	if c.Deleted > 0 {
		q.High = c.Deleted
	}
	err := Each(s, q, func(e *wire.Event) (bool, error) {
		if e.Channel != c.name || e.Kind != string(eventstore.StreamTrimmed) {
			return true, nil
		}
		return false, s.recordFailure(json.Unmarshal(e.Data, &data))
	})
	c.firstOffset = &data.First
	return data.First, err
}
