package archive

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Event returns the event at a position, or nil.
func (s *Snapshot) Event(p eventstore.Position) (*wire.Event, error) {
	i := s.fileAt(p)
	if i == len(s.files) || p < s.files[i].From {
		return nil, nil
	}
	x, err := s.index(s.files[i])
	if err != nil {
		return nil, err
	}
	n, _ := slices.BinarySearchFunc(x.Blocks, p, func(b block, p eventstore.Position) int { return cmp.Compare(b.Last, p) })
	if n == len(x.Blocks) || p < x.Blocks[n].First {
		return nil, nil
	}
	events, err := s.block(s.files[i], x, n)
	if at, found := slices.BinarySearchFunc(events, p, func(e *wire.Event, p eventstore.Position) int { return cmp.Compare(e.Position, p) }); found {
		return events[at], nil
	}
	return nil, err
}

// Naming visits, in order, the events up to a position that refer to any of the messages, once per message. An ID range
// covers only messages of its event's channel, which the caller has to check.
func (s *Snapshot) Naming(ids []eventstore.MessageID, high eventstore.Position, visit func(eventstore.MessageID, *wire.Event) (more bool)) error {
	if ids = slices.Compact(slices.Sorted(slices.Values(ids))); len(ids) == 0 {
		return nil
	}
	q := search{low: eventstore.Position(ids[0]), high: high, may: func(k *keys) bool { return hasAny(k.Named, ids...) }}
	return s.each(q, func(e *wire.Event) (bool, error) {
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
func (s *Snapshot) Effects(causes []eventstore.MessageID, high eventstore.Position, limit int) (effects []eventstore.MessageID, err error) {
	if causes = slices.Sorted(slices.Values(causes)); len(causes) == 0 {
		return nil, nil
	}
	wanted := func(id eventstore.MessageID) bool {
		_, found := slices.BinarySearch(causes, id)
		return found
	}
	terms := make([]term, len(causes))
	for i, id := range causes {
		terms[i] = causeTerm(id)
	}
	q := search{low: eventstore.Position(causes[0]), high: high, may: func(k *keys) bool { return hasAny(k.Causes, causes...) && k.mayHaveTerm(terms) }}
	err = s.each(q, func(e *wire.Event) (bool, error) {
		if slices.ContainsFunc(causesOf(e), wanted) {
			effects = append(effects, eventstore.MessageID(e.Position))
		}
		return len(effects) < limit, nil
	})
	return effects, err
}

// mayArrive returns an index filter for the files and blocks whose events may publish or copy messages with the given
// routing key into the given channels. A nil argument matches anything.
func mayArrive(channels []string, key *string) func(*keys) bool {
	hashes, terms := channelKeys(channels), keyTerms(orZero(key))
	return func(k *keys) bool {
		return len(k.Arrivals) > 0 && (channels == nil || hasAny(k.Arrivals, hashes...)) && (orZero(key) == "" || k.mayHaveTerm(terms))
	}
}

// Arrivals visits the events from low to high that publish or copy messages to some channels, in order. nil stands for all channels.
func (s *Snapshot) Arrivals(channels []string, low, high eventstore.Position, visit func(*wire.Event) (more bool, err error)) error {
	return s.arrivals(channels, nil, low, high, visit)
}

// LastArrivals visits the most recent events between low and high that publish or copy messages to the given channels.
// It reads roughly the given number of events (see Window), and returns the position where it started. Given a routing
// key, it skips most events without that key.
func (s *Snapshot) LastArrivals(
	channels []string, key *string, low, high eventstore.Position, events int64, visit func(*wire.Event) (more bool, err error),
) (eventstore.Position, error) {
	low, err := s.window(mayArrive(channels, key), low, high, events)
	if err != nil {
		return 0, err
	}
	return low, s.arrivals(channels, key, low, high, visit)
}

func (s *Snapshot) arrivals(channels []string, key *string, low, high eventstore.Position, visit func(*wire.Event) (more bool, err error)) error {
	wanted := map[string]bool{}
	for _, name := range channels {
		wanted[name] = true
	}
	return s.each(search{low: low, high: high, may: mayArrive(channels, key)}, func(e *wire.Event) (bool, error) {
		if originsOf(e) == nil || channels != nil && !wanted[e.Channel] {
			return true, nil
		}
		return visit(e)
	})
}

// FirstSince returns the position of the first event from low to high whose time is at or after at, or high+1 if there
// is none.
func (s *Snapshot) FirstSince(at time.Time, low, high eventstore.Position) (eventstore.Position, error) {
	first := max(low, high+1)
	q := search{low: low, high: high, may: func(k *keys) bool { return k.Latest >= at.UnixMicro() }}
	err := s.eachBlock(q, func(f *indexedFile, x *index, n int) (bool, error) {
		if b := &x.Blocks[n]; b.First >= low && !time.UnixMicro(b.Earliest).Before(at) { // the index suffices, so the file may be damaged
			first = b.First
			return false, nil
		}
		events, err := s.block(f, x, n)
		i := slices.IndexFunc(events, func(e *wire.Event) bool { return e.Position >= low && e.Position <= high && !e.At.Before(at) })
		if i >= 0 {
			first = events[i].Position
		}
		return i < 0, err
	})
	return first, err
}

// Window returns the position from which a scan for the given channels' messages (see Arrivals) reads roughly the given
// number of events before it reaches position high. It rounds to whole compressed chunks, which can only be read
// forwards.
func (s *Snapshot) Window(channels []string, low, high eventstore.Position, events int64) (eventstore.Position, error) {
	return s.window(mayArrive(channels, nil), low, high, events)
}

func (s *Snapshot) window(may func(*keys) bool, low, high eventstore.Position, events int64) (eventstore.Position, error) {
	for _, f := range slices.Backward(s.files[:min(s.fileAt(high)+1, len(s.files))]) {
		if f.To < low {
			break
		}
		if summary := f.summary.Load(); summary != nil && !may(summary) {
			continue
		}
		x, err := s.index(f)
		if err != nil {
			return 0, err
		}
		for _, b := range slices.Backward(x.Blocks) {
			if b.First <= high && may(&b.keys) {
				events -= b.Events
			}
			if events <= 0 && b.Skip == 0 {
				return max(low, b.First), nil
			}
		}
	}
	return low, nil
}

// ChannelNames returns the names of all channels that were declared or got messages. They are in the order of their first
// files, so each keeps its place when the archive grows.
func (s *Snapshot) ChannelNames() (names []string, err error) {
	listed, hashes := map[string]bool{}, map[int64]bool{}
	declares := func(r [2]int64) bool { return r[1] != channelKey("") }
	// unknown reports whether a range of name hashes may include a channel not seen yet, because it was declared before
	// the archive begins, or in a skipped file.
	whole := s.First <= 1
	unknown := func(r [2]int64) bool { return !whole && (r[0] != r[1] || !hashes[r[0]]) }
	for _, f := range s.files {
		if k := f.summary.Load(); k != nil && !slices.ContainsFunc(k.Settings, declares) && !slices.ContainsFunc(k.Arrivals, unknown) {
			continue
		}
		x, err := s.index(f)
		if err != nil {
			return nil, err
		}
		whole = whole && x.Chunks != nil
		for _, name := range x.Channels {
			if !listed[name] {
				names, listed[name], hashes[channelKey(name)] = append(names, name), true, true
			}
		}
	}
	return names, nil
}

// Forgotten reports whether retention had dropped the history of a message when the archive was begun. The kept events of
// other messages may still name it.
func (s *Snapshot) Forgotten(id eventstore.MessageID) (bool, error) {
	if eventstore.Position(id) >= s.First || len(s.files) == 0 || !s.files[0].kept() {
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
	return slices.ContainsFunc(ids, func(r pgtype.Range[int64]) bool { return r.Lower <= int64(id) && int64(id) < r.Upper }), s.failed(err)
}
