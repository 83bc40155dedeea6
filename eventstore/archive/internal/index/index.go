// Package index summarizes the events of a file, so that a lookup can skip it, or most of its blocks.
package index

import (
	"cmp"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// Index says which parts of a file a lookup has to read. It has positions, ids, times, the names of channels, and filters
// of terms. An erasure replaces it together with its file.
type Index struct {
	Tail     int64         `json:"tail"` // offset of the file's trailer, which contains its nonce
	Chunks   []codec.Chunk `json:"chunks"`
	Blocks   []Block       `json:"blocks"`
	Channels []string      `json:"channels"`
	Terms    Filter        `json:"terms,omitempty"` // in version 1: Bloom filter of the whole file, for its summary in the manifest
}

// Detailed reports whether the index has the optional lookup fields (see the details type), which indexes from older
// releases lack.
func (x *Index) Detailed() bool { return len(x.Blocks) == 0 || x.Blocks[0].Detailed() }

// ListsKinds reports whether the index says which kinds of events each block has.
func (x *Index) ListsKinds() bool {
	return slices.ContainsFunc(x.Blocks, func(b Block) bool { return b.ListsKinds() })
}

// Block is a sequence of consecutive events within a chunk.
type Block struct {
	Keys
	Chunk  int             `json:"chunk"`
	Skip   int64           `json:"skip,omitempty"` // number of events that precede the block in its chunk
	Events int64           `json:"events"`
	First  domain.Position `json:"first"`
	Last   domain.Position `json:"last"`
}

// Summary merges the search keys of all blocks into those of the whole file.
func (x *Index) Summary() *Keys {
	all := &Keys{}
	for i := range x.Blocks {
		all.merge(&x.Blocks[i].Keys)
	}
	all.limitSpans(maxSpansPerFile)
	all.Terms = x.Terms
	return all
}

// Keys summarizes the events of a block or file, so that lookups can skip it. Each set may have false positives, but no
// false negatives.
type Keys struct {
	Earliest int64 `json:"earliest"` // Unix microseconds
	Latest   int64 `json:"latest"`
	Named    Spans `json:"named,omitempty"`    // IDs of the messages mentioned, and positions of the events that recorded erasures edit
	Causes   Spans `json:"causes,omitempty"`   // cause IDs of the published messages
	Arrivals Spans `json:"arrivals,omitempty"` // name hashes of the channels that got messages
	Settings Spans `json:"settings,omitempty"` // of those that were declared, altered or deleted, and of "" for a snapshot
	Trims    Spans `json:"trims,omitempty"`    // name hashes of the streams that were trimmed
	Details
}

// Details holds the optional fields of an index summary, which release 1.3.0 neither writes nor reads. They may be
// missing, so access them only through the methods of the keys type.
type Details struct {
	Version  int    `json:"version,omitzero"`
	Terms    Filter `json:"terms,omitempty"`   // Bloom filter of a block; in version 1 also of a small file
	Origins  Spans  `json:"origins,omitempty"` // messages that were copied or corrected, or that a schedule has published
	Forks    Spans  `json:"forks,omitempty"`   // name hashes of the streams that were forked in the middle of a message
	Streams  Spans  `json:"streams,omitempty"` // name hashes of the streams whose offsets or producers the events refer to
	Topics   uint   `json:"topics,omitzero"`   // bit set of the event categories that matter to erasures (erasure.Traces.Topics)
	Erasures bool   `json:"erasures,omitzero"` // there is a message.erased event
	Blanks   bool   `json:"blanks,omitzero"`   // there is an erased message or schedule

	// Kinds are the sorted kinds of the events. Releases before 1.14.0 leave them out of an index that they write, and
	// ignore them in one that they read or verify. So they need no version of their own.
	Kinds []domain.Kind `json:"kinds,omitempty"`
}

// The versions of Details. Add one whenever their computation changes, because verification recomputes and compares them. A
// release ignores the details of a version that it does not know.
const (
	KeysVersion    = 1 // the filters have routing keys and causes
	CurrentVersion = 2 // the filters have all terms, and package filter has that of the whole file
)

// Detailed reports whether the optional index fields in details are of a known version, so that lookups can rely on
// them.
func (k *Keys) Detailed() bool { return k.Version == KeysVersion || k.Version == CurrentVersion }

// MayHave reports whether an event may meet a query. For a whole file, ask a filter.Probe too.
func (k *Keys) MayHave(q filter.Query) bool {
	return !slices.ContainsFunc(q, func(c filter.Clause) bool {
		return (c.OfKeys || k.Version == CurrentVersion) && !k.MayHaveTerm(c.Terms)
	})
}

// MayHaveTerm reports whether the events may have any of the routing keys or causes.
func (k *Keys) MayHaveTerm(terms []Term) bool {
	return len(terms) > 0 && (!k.Detailed() || k.Terms.hasAny(terms, k.Earliest))
}

// MayDeriveFrom reports whether the events may include a copy or correction of any of the sorted ids.
func (k *Keys) MayDeriveFrom(ids []domain.MessageID) bool {
	if !k.Detailed() {
		return len(ids) > 0
	}
	return HasAny(k.Origins, ids...)
}

// MayFork reports whether the events may fork one of the streams in the middle of a message.
func (k *Keys) MayFork(streams []int64) bool {
	return len(k.Settings) > 0 && (!k.Detailed() || HasAny(k.Forks, streams...))
}

// ListsKinds reports whether lookups can rely on Kinds.
func (k *Keys) ListsKinds() bool { return k.Detailed() && len(k.Kinds) > 0 }

// mayHaveAnyKind reports whether the events may include one of some kinds. An empty list matches anything.
func (k *Keys) mayHaveAnyKind(kinds []domain.Kind) bool {
	return len(kinds) == 0 || slices.ContainsFunc(kinds, k.mayHaveKind)
}

func (k *Keys) mayHaveKind(kind domain.Kind) bool {
	switch {
	case k.ListsKinds():
		return slices.Contains(k.Kinds, kind)
	case kind == eventstore.CatalogSnapshot:
		return HasAny(k.Settings, ChannelKey(""))
	case kind == eventstore.MessageErased:
		return k.MayErase()
	case strings.HasPrefix(string(kind), "channel."):
		return len(k.Settings) > 0
	default:
		return true
	}
}

// MayErase reports whether the events may include a message.erased event.
func (k *Keys) MayErase() bool { return k.Erasures || !k.Detailed() }

// MayTrace returns an index filter for the files and blocks whose events may involve the streams or event categories in t, which an
// erasure has to examine. Its keys need a filter.Probe.
func MayTrace(t erasure.Traces) func(*Keys) bool {
	streams := ChannelKeys(t.Streams)
	return func(k *Keys) bool { return !k.Detailed() || k.Topics&t.Topics != 0 || HasAny(k.Streams, streams...) }
}

// Index summaries store sets of IDs and hashes as ranges. These are the maximum ranges per set for a block and for a
// file, and the gap below which neighbouring ranges are always merged.
const (
	maxSpansPerBlock = 64
	maxSpansPerFile  = 32
	spanMergeGap     = 64
)

// ChannelKey returns the hash of a channel's name.
func ChannelKey(name string) int64 { return int64(crc32.ChecksumIEEE([]byte(name))) }

// ChannelKeys returns the sorted hashes of the given channel names.
func ChannelKeys(names []string) []int64 {
	hashes := make([]int64, len(names))
	for i, name := range names {
		hashes[i] = ChannelKey(name)
	}
	slices.Sort(hashes)
	return hashes
}

// add adds an event to the summary, and appends the terms of its routing keys and causes.
func (k *Keys) add(e *wire.Event, terms []Term) []Term {
	terms = k.addDetails(e, terms)
	k.addTimes(e.At.UnixMicro(), e.At.UnixMicro())
	for _, id := range e.Messages {
		k.Named.add(int64(id), int64(id))
	}
	for _, r := range e.Ranges {
		k.Named.add(int64(r[0]), int64(r[1]))
	}
	for _, id := range eventdata.CausesOf(e) {
		k.Causes.add(int64(id), int64(id))
		terms = append(terms, filter.CauseTerm(id))
	}
	channel := ChannelKey(e.Channel)
	switch domain.Kind(e.Kind) {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		k.Arrivals.add(channel, channel)
	case eventstore.ChannelDeclared, eventstore.ChannelAltered, eventstore.ChannelDeleted, eventstore.CatalogSnapshot:
		k.Settings.add(channel, channel)
	case eventstore.StreamTrimmed:
		k.Trims.add(channel, channel)
	case eventstore.LogResealed:
		for _, r := range eventdata.RecordedRewrites(e) {
			k.Named.add(int64(r.Position), int64(r.Position))
		}
	default:
	}
	return terms
}

func (d *Details) addDetails(e *wire.Event, terms []Term) []Term {
	t := erasure.TracesOf(e)
	d.Topics |= t.Topics
	d.addKind(domain.Kind(eventdata.CurrentKind(e)))
	d.Erasures = d.Erasures || e.Kind == string(eventstore.MessageErased)
	d.Blanks = d.Blanks || eventdata.IsBlank(e)
	for _, key := range t.Keys {
		terms = append(terms, filter.TextTerm(key))
	}
	for _, name := range t.Streams {
		d.Streams.add(ChannelKey(name), ChannelKey(name))
	}
	for _, id := range e.Origins {
		d.Origins.add(int64(id), int64(id))
	}
	if id := cmp.Or(eventdata.CorrectedBy(e), eventdata.ScheduledBy(e)); id != 0 {
		d.Origins.add(int64(id), int64(id))
	}
	if fork := eventdata.CutBy(e); fork != nil {
		d.Forks.add(ChannelKey(fork.Source), ChannelKey(fork.Source))
	}
	return terms
}

func (d *Details) addKind(kind domain.Kind) {
	if i, found := slices.BinarySearch(d.Kinds, kind); !found {
		d.Kinds = slices.Insert(d.Kinds, i, kind)
	}
}

func (k *Keys) addTimes(earliest, latest int64) {
	k.Earliest, k.Latest = min(cmp.Or(k.Earliest, earliest), earliest), max(k.Latest, latest)
}

func (k *Keys) spanSets() []*Spans {
	return []*Spans{&k.Named, &k.Causes, &k.Arrivals, &k.Settings, &k.Trims, &k.Origins, &k.Forks, &k.Streams}
}

// merge adds another index summary to k, except for its Bloom filter.
func (k *Keys) merge(other *Keys) {
	k.Version = other.Version
	k.Topics |= other.Topics
	k.Erasures = k.Erasures || other.Erasures
	k.Blanks = k.Blanks || other.Blanks
	k.addTimes(other.Earliest, other.Latest)
	for _, kind := range other.Kinds {
		k.addKind(kind)
	}
	more := other.spanSets()
	for i, set := range k.spanSets() {
		*set = append(*set, *more[i]...)
	}
}

func (k *Keys) limitSpans(most int) {
	for _, set := range k.spanSets() {
		set.mergeToLimit(most)
	}
}

// Spans is a set of numbers, stored as inclusive ranges. They are sorted after shrink.
type Spans [][2]int64

func (s *Spans) add(low, high int64) {
	if n := len(*s) - 1; n >= 0 && low >= (*s)[n][0] && low-(*s)[n][1] <= spanMergeGap {
		(*s)[n][1] = max((*s)[n][1], high)
	} else {
		*s = append(*s, [2]int64{low, high})
	}
}

// mergeToLimit sorts the ranges, and closes the smallest gaps until there are few enough.
func (s *Spans) mergeToLimit(most int) {
	slices.SortFunc(*s, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	s.mergeWithinGap(spanMergeGap)
	if len(*s) <= most {
		return
	}
	gaps := make([]int64, len(*s)-1)
	for i := range gaps {
		gaps[i] = (*s)[i+1][0] - (*s)[i][1]
	}
	slices.Sort(gaps)
	s.mergeWithinGap(gaps[len(gaps)-most])
}

func (s *Spans) mergeWithinGap(gap int64) {
	var joined Spans
	for _, r := range *s {
		if n := len(joined) - 1; n >= 0 && r[0]-joined[n][1] <= gap {
			joined[n][1] = max(joined[n][1], r[1])
		} else {
			joined = append(joined, r)
		}
	}
	*s = joined
}

// HasAny reports whether the set contains any of the sorted numbers.
func HasAny[T ~int64](s Spans, numbers ...T) bool {
	return slices.ContainsFunc(s, func(r [2]int64) bool {
		i, _ := slices.BinarySearch(numbers, T(r[0]))
		return i < len(numbers) && int64(numbers[i]) <= r[1]
	})
}

// Term is the hash of something that a filter can hold.
type Term = filter.Term

// Filter is a Bloom filter. Its first byte is the number of probes. An empty one may have any term.
//
// Each filter has a seed of its own. Otherwise files with the same keys would all have the same false positives.
type Filter []byte

// NewFilter returns a Bloom filter of distinct terms.
func NewFilter(terms []Term, bitsEach int, seed int64) Filter {
	f := make(Filter, 2+len(terms)*bitsEach/8)
	f[0] = byte(bitsEach * 7 / 10) // the optimal number of Bloom filter probes is bits per term times ln 2 (about 7/10)
	for _, t := range terms {
		for probe := range f[0] {
			at, bit := f.bitPosition(t, seed, probe)
			f[at] |= bit
		}
	}
	return f
}

func (f Filter) bitPosition(t Term, seed int64, probe byte) (at int, bit byte) {
	n := t.Bit(uint64(seed), int(probe), 8*(len(f)-1))
	return 1 + n/8, 1 << (n % 8)
}

func (f Filter) hasAny(terms []Term, seed int64) bool {
	if len(f) < 2 {
		return len(terms) > 0
	}
	return slices.ContainsFunc(terms, func(t Term) bool {
		for probe := range f[0] {
			if at, bit := f.bitPosition(t, seed, probe); f[at]&bit == 0 {
				return false
			}
		}
		return true
	})
}

// MayArrive returns an index filter for the files and blocks whose events may publish or copy messages into some channels.
// nil stands for all channels.
func MayArrive(channels []string) func(*Keys) bool {
	hashes := ChannelKeys(channels)
	return func(k *Keys) bool { return len(k.Arrivals) > 0 && (channels == nil || HasAny(k.Arrivals, hashes...)) }
}

// MayMatch returns an index filter for the files and blocks that may have an event in a period, and of some kinds. Zero values
// match anything.
func MayMatch(since, until time.Time, kinds []domain.Kind) func(*Keys) bool {
	return func(k *Keys) bool {
		inPeriod := k.Latest >= since.UnixMicro() && (until.IsZero() || time.UnixMicro(k.Earliest).Before(until))
		return inPeriod && k.mayHaveAnyKind(kinds)
	}
}

// ForgetKinds reduces the index to the fields that release 1.13.0 wrote.
func (x *Index) ForgetKinds() {
	for i := range x.Blocks {
		x.Blocks[i].Kinds = nil
	}
}

// ForgetDetails reduces the index to the fields that release 1.3.0 wrote.
func (x *Index) ForgetDetails() {
	x.Terms = nil
	for i := range x.Blocks {
		x.Blocks[i].Details = Details{}
	}
}
