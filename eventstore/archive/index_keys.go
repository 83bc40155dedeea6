package archive

import (
	"bytes"
	"cmp"
	"encoding/json"
	"hash/crc32"
	"slices"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// keys summarizes the events of a block or file, so that lookups can skip it. Each set may have false positives, but no
// false negatives.
type keys struct {
	Earliest int64 `json:"earliest"` // Unix microseconds
	Latest   int64 `json:"latest"`
	Named    spans `json:"named,omitempty"`    // IDs of the messages mentioned, and positions of the events that recorded erasures edit
	Causes   spans `json:"causes,omitempty"`   // cause IDs of the published messages
	Arrivals spans `json:"arrivals,omitempty"` // name hashes of the channels that got messages
	Settings spans `json:"settings,omitempty"` // of those that were declared, altered or deleted, and of "" for a snapshot
	Trims    spans `json:"trims,omitempty"`    // name hashes of the streams that were trimmed
	details
}

// details holds the optional fields of an index summary, which release 1.3.0 neither writes nor reads. They may be
// missing, so access them only through the methods of the keys type.
type details struct {
	Version  int    `json:"version,omitzero"`
	Terms    filter `json:"terms,omitempty"`   // Bloom filter of routing keys and cause IDs
	Origins  spans  `json:"origins,omitempty"` // messages that were copied or corrected, or that a schedule has published
	Forks    spans  `json:"forks,omitempty"`   // name hashes of the streams that were forked in the middle of a message
	Streams  spans  `json:"streams,omitempty"` // name hashes of the streams whose offsets or producers the events refer to
	Topics   uint   `json:"topics,omitzero"`   // bit set of the event categories that matter to erasures (erasure.Traces.Topics)
	Erasures bool   `json:"erasures,omitzero"` // there is a message.erased event
	Blanks   bool   `json:"blanks,omitzero"`   // there is an erased message or schedule
}

// detailsVersion is the version of the optional index fields in the details struct. Increment it whenever their
// computation changes, because verification recomputes and compares them.
const detailsVersion = 1

// detailed reports whether the optional index fields in details are of the current version, so that lookups can rely on
// them.
func (k *keys) detailed() bool { return k.Version == detailsVersion }

func (k *keys) mayHaveTerm(terms []term) bool {
	return len(terms) > 0 && (!k.detailed() || k.Terms.hasAny(terms, k.Earliest))
}

// mayDeriveFrom reports whether the events may include a copy or correction of any of the sorted ids.
func (k *keys) mayDeriveFrom(ids []eventstore.MessageID) bool {
	if !k.detailed() {
		return len(ids) > 0
	}
	return hasAny(k.Origins, ids...)
}

func (k *keys) mayFork(streams []int64) bool {
	return len(k.Settings) > 0 && (!k.detailed() || hasAny(k.Forks, streams...))
}

func (k *keys) mayErase() bool { return k.Erasures || !k.detailed() }

// mayTrace returns an index filter for the files and blocks whose events may involve the routing keys, streams or event
// categories in t, which an erasure has to examine.
func mayTrace(t erasure.Traces) func(*keys) bool {
	terms, streams := keyTerms(t.Keys...), channelKeys(t.Streams)
	return func(k *keys) bool {
		return !k.detailed() || k.Topics&t.Topics != 0 || hasAny(k.Streams, streams...) || k.mayHaveTerm(terms)
	}
}

// Index summaries store sets of IDs and hashes as ranges. These are the maximum ranges per set for a block and for a
// file, and the gap below which neighbouring ranges are always merged.
const (
	blockSpans = 64
	fileSpans  = 32
	leastGap   = 64
)

func channelKey(name string) int64 { return int64(crc32.ChecksumIEEE([]byte(name))) }

// channelKeys returns the sorted hashes of the given channel names.
func channelKeys(names []string) []int64 {
	hashes := make([]int64, len(names))
	for i, name := range names {
		hashes[i] = channelKey(name)
	}
	slices.Sort(hashes)
	return hashes
}

// add adds an event to the summary, and its hashed routing keys and causes to terms, from which the caller builds the
// Bloom filter.
func (k *keys) add(e *wire.Event, terms map[term]bool) {
	k.addDetails(e, terms)
	k.addTimes(e.At.UnixMicro(), e.At.UnixMicro())
	for _, id := range e.Messages {
		k.Named.add(int64(id), int64(id))
	}
	for _, r := range e.Ranges {
		k.Named.add(int64(r[0]), int64(r[1]))
	}
	for _, id := range causesOf(e) {
		k.Causes.add(int64(id), int64(id))
		terms[causeTerm(id)] = true
	}
	channel := channelKey(e.Channel)
	switch eventstore.Kind(e.Kind) {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		k.Arrivals.add(channel, channel)
	case eventstore.ChannelDeclared, eventstore.ChannelAltered, eventstore.ChannelDeleted, eventstore.CatalogSnapshot:
		k.Settings.add(channel, channel)
	case eventstore.StreamTrimmed:
		k.Trims.add(channel, channel)
	case eventstore.LogResealed:
		for _, r := range recordedRewrites(e) {
			k.Named.add(int64(r.Position), int64(r.Position))
		}
	default:
	}
}

func (d *details) addDetails(e *wire.Event, terms map[term]bool) {
	t := erasure.TracesOf(e)
	d.Version, d.Topics, d.Erasures = detailsVersion, d.Topics|t.Topics, d.Erasures || e.Kind == string(eventstore.MessageErased)
	d.Blanks = d.Blanks || isBlank(e)
	for _, key := range t.Keys {
		terms[keyTerm(key)] = true
	}
	for _, name := range t.Streams {
		d.Streams.add(channelKey(name), channelKey(name))
	}
	for _, id := range e.Origins {
		d.Origins.add(int64(id), int64(id))
	}
	if id := cmp.Or(correctedBy(e), scheduledBy(e)); id != 0 {
		d.Origins.add(int64(id), int64(id))
	}
	if fork := cutBy(e); fork != nil {
		d.Forks.add(channelKey(fork.Source), channelKey(fork.Source))
	}
}

// correctedBy returns the origin ID of a dead letter if the event publishes an edited version of it, and otherwise 0.
func correctedBy(e *wire.Event) eventstore.MessageID {
	var data struct {
		Origin eventstore.MessageID `json:"correctedOrigin"`
	}
	if e.Kind != string(eventstore.MessagePublished) || !bytes.Contains(e.Data, []byte(`"correctedOrigin"`)) || json.Unmarshal(e.Data, &data) != nil {
		return 0
	}
	return data.Origin
}

// scheduledBy returns the message of a schedule.advanced event, or 0.
func scheduledBy(e *wire.Event) eventstore.MessageID {
	var data struct {
		Message eventstore.MessageID `json:"message_id"` //nolint:tagliatelle // the column's name
	}
	if e.Kind != string(eventstore.ScheduleAdvanced) || json.Unmarshal(e.Data, &data) != nil {
		return 0
	}
	return data.Message
}

// cutBy returns the stream fork that an event declares, if it branches off in the middle of a message, and otherwise
// nil.
func cutBy(e *wire.Event) *eventstore.Fork {
	var data struct {
		Stream eventstore.DurableStream `json:"durable_stream"` //nolint:tagliatelle // the column's name
	}
	if e.Kind != string(eventstore.ChannelDeclared) || json.Unmarshal(e.Data, &data) != nil || data.Stream.Fork == nil || data.Stream.Fork.SubOffset == 0 {
		return nil
	}
	return data.Stream.Fork
}

// causesOf returns the message IDs in the causedBy field of a message.published event, or nil for other events.
func causesOf(e *wire.Event) []eventstore.MessageID {
	var data struct {
		Causes []eventstore.MessageID `json:"causedBy"`
	}
	if e.Kind != string(eventstore.MessagePublished) || !bytes.Contains(e.Data, []byte(`"causedBy"`)) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Causes
}

func recordedRewrites(e *wire.Event) []tree.Rewrite {
	var data tree.Resealed
	if e.Kind != string(eventstore.LogResealed) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Rewrites
}

func (k *keys) addTimes(earliest, latest int64) {
	k.Earliest, k.Latest = min(cmp.Or(k.Earliest, earliest), earliest), max(k.Latest, latest)
}

func (k *keys) sets() []*spans {
	return []*spans{&k.Named, &k.Causes, &k.Arrivals, &k.Settings, &k.Trims, &k.Origins, &k.Forks, &k.Streams}
}

// merge adds another index summary to k, except for its Bloom filter.
func (k *keys) merge(other *keys) {
	k.Version, k.Topics, k.Erasures, k.Blanks = other.Version, k.Topics|other.Topics, k.Erasures || other.Erasures, k.Blanks || other.Blanks
	k.addTimes(other.Earliest, other.Latest)
	more := other.sets()
	for i, set := range k.sets() {
		*set = append(*set, *more[i]...)
	}
}

func (k *keys) shrink(most int) {
	for _, set := range k.sets() {
		set.shrink(most)
	}
}

// spans is a set of numbers, stored as inclusive ranges. They are sorted after shrink.
type spans [][2]int64

func (s *spans) add(low, high int64) {
	if n := len(*s) - 1; n >= 0 && low >= (*s)[n][0] && low-(*s)[n][1] <= leastGap {
		(*s)[n][1] = max((*s)[n][1], high)
	} else {
		*s = append(*s, [2]int64{low, high})
	}
}

// shrink sorts the ranges, and closes the smallest gaps until there are few enough.
func (s *spans) shrink(most int) {
	slices.SortFunc(*s, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	s.join(leastGap)
	if len(*s) <= most {
		return
	}
	gaps := make([]int64, len(*s)-1)
	for i := range gaps {
		gaps[i] = (*s)[i+1][0] - (*s)[i][1]
	}
	slices.Sort(gaps)
	s.join(gaps[len(gaps)-most])
}

func (s *spans) join(gap int64) {
	var joined spans
	for _, r := range *s {
		if n := len(joined) - 1; n >= 0 && r[0]-joined[n][1] <= gap {
			joined[n][1] = max(joined[n][1], r[1])
		} else {
			joined = append(joined, r)
		}
	}
	*s = joined
}

// hasAny reports whether the set contains any of the sorted numbers.
func hasAny[T ~int64](s spans, numbers ...T) bool {
	return slices.ContainsFunc(s, func(r [2]int64) bool {
		i, _ := slices.BinarySearch(numbers, T(r[0]))
		return i < len(numbers) && int64(numbers[i]) <= r[1]
	})
}
