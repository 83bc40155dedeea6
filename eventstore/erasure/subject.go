package erasure

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// Key is a name within a channel: a routing key, or the id of a producer.
type Key struct {
	Channel string `json:"channel"`
	Name    string `json:"name"`
}

// Place is an offset of a stream.
type Place struct {
	Channel string `json:"channel"`
	Offset  int64  `json:"offset"`
}

// Message is a message that is being erased, or a copy of it.
type Message struct {
	Place                    // the offset is -1 outside of streams
	ID      domain.MessageID `json:"id"`
	Key     string           `json:"key"`
	Version int64            `json:"version"` // the key's version in a versioned stream; otherwise -1
	Sealed  bool             `json:"sealed"`  // its routing key cannot be erased without breaking an earlier release's hash chain
}

// editCandidate is what a Subject keeps of an event that it may have to edit.
type editCandidate struct {
	position   domain.Position
	kind       domain.Kind
	channel    string
	routingKey string
	data       any
	uneditable bool
	repeats    []domain.Position // further events that need the same edits; see mergeAdvance

	ids, origins     []domain.MessageID
	hasContentType   bool // the event has a content type
	hasHeaderOverlay bool // the event's message copies add headers to those of their originals
}

func candidateOf(e *wire.Event, sealed bool) *editCandidate {
	c := &editCandidate{position: e.Position, kind: domain.Kind(e.Kind), channel: e.Channel, data: decodeJSON(e.Data), uneditable: sealed}
	if e.RoutingKey != nil {
		c.routingKey = *e.RoutingKey
	}
	return c
}

// Subject collects all data that belongs to the messages of an erasure. Feed it the messages' own events before the
// events that refer to them, as log order does. Irrelevant or repeated events are harmless.
type Subject struct {
	selection          Selection
	erasingNowByOrigin map[domain.MessageID]bool // true: the message is being erased now; false: an earlier erasure removed it
	messages           map[domain.MessageID]*Message
	editCandidates     map[domain.Position]*editCandidate
	firstAdvances      map[advanceGroup]*editCandidate
	channelNameByID    map[string]string // maps channel IDs to names, if the events identify channels by name
	keysStillInUse     map[Key]bool
	producersToErase   map[Key]bool
	streamSeqsToErase  map[Key]bool // values of the Durable Streams header Stream-Seq to erase
	schedules          scheduleTracker
	dequeues           dequeueTracker
	relatives          []domain.MessageID

	residueKeys   map[Key]bool // see Residue
	residuePlaces []Place
}

// NewSubject returns a Subject without messages. Other data that matches the selection is erased as well: occurrences
// of its routing key, and former schedules.
func NewSubject(selection Selection) *Subject {
	return &Subject{
		selection:          selection,
		erasingNowByOrigin: map[domain.MessageID]bool{}, messages: map[domain.MessageID]*Message{},
		editCandidates: map[domain.Position]*editCandidate{}, firstAdvances: map[advanceGroup]*editCandidate{}, channelNameByID: map[string]string{},
		keysStillInUse: map[Key]bool{}, producersToErase: map[Key]bool{}, streamSeqsToErase: map[Key]bool{}, residueKeys: map[Key]bool{},
		schedules: scheduleTracker{nameByMessage: map[domain.Position]string{}, currentByName: map[string]*scheduleVersion{}, definitionsToErase: map[definition]bool{}},
		dequeues:  dequeueTracker{deliveredErased: map[dequeueID]bool{}, recent: map[dequeueID][]*editCandidate{}},
	}
}

// Add adds published messages, and returns those that are new.
func (s *Subject) Add(ids ...domain.MessageID) (added []domain.MessageID) {
	for _, id := range ids {
		if !s.erasingNowByOrigin[id] {
			s.erasingNowByOrigin[id] = true
			added = append(added, id)
		}
	}
	return added
}

// ErasedBefore records that an earlier erasure has already removed these published messages.
func (s *Subject) ErasedBefore(ids ...domain.MessageID) {
	for _, id := range ids {
		if _, known := s.erasingNowByOrigin[id]; !known {
			s.erasingNowByOrigin[id] = false
		}
	}
}

// Has reports whether a message or a copy is being erased.
func (s *Subject) Has(id domain.MessageID) bool {
	return s.erasingNowByOrigin[id] || s.messages[id] != nil
}

// Learn records what an event holds about the messages being erased. sealed means that the event cannot be edited,
// because an earlier release's hash chain covers it.
func (s *Subject) Learn(e *wire.Event, sealed bool) {
	kind := domain.Kind(e.Kind)
	if kind == eventstore.MessageDelivered {
		s.trackDelivery(e, sealed)
		return
	}
	s.trackRelatedMessages(kind, e)
	if !s.isRelevantEvent(kind, e) {
		return
	}
	kept := candidateOf(e, sealed)
	switch kind {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		s.trackMessages(e, kept)
	case eventstore.ProducerAdvanced:
		if s.mergeAdvance(kept) {
			return
		}
	case eventstore.ChannelDeclared:
		s.channelNameByID[asText(valueAtPath(kept.data, "id"))] = e.Channel
		return
	default:
		for _, row := range catalogSnapshotRows(kept, "channels") {
			if id := asText(valueAtPath(row, "id")); s.channelNameByID[id] == "" {
				s.channelNameByID[id] = asText(valueAtPath(row, "name"))
			}
		}
		if s.schedules.trackEvent(s, kept) || catalogSnapshotRows(kept, "channels") != nil {
			return
		}
	}
	s.editCandidates[e.Position] = kept
}

// Concerns reports whether an event may be relevant to the erasure, so that Learn would record it. It does not read
// e.Data.
func (s *Subject) Concerns(e *wire.Event) bool { return s.isRelevantEvent(domain.Kind(e.Kind), e) }

func (s *Subject) isRelevantEvent(kind domain.Kind, e *wire.Event) bool {
	switch kind {
	case eventstore.MessagePublished:
		return s.erasingNowByOrigin[domain.MessageID(e.Position)]
	case eventstore.MessageCopied:
		return slices.ContainsFunc(e.Origins, s.Has)
	case eventstore.MessageDelivered:
		return s.erasesDeliveryKey(e)
	default:
		if isFailure(kind) {
			return s.isReferencedBy(e)
		}
		return kinds.Of(kind).Personal() || kinds.Of(kind).Has(kinds.Context)
	}
}

// isFailure reports whether events of this kind carry a failure reason, or count towards the failure statistics.
func isFailure(kind domain.Kind) bool {
	row := kinds.Of(kind)
	return row.Has(kinds.Fails) || (row.State != "" && row.Texts != nil)
}

// isReferencedBy reports whether an event is about one of the messages.
func (s *Subject) isReferencedBy(e *wire.Event) bool {
	return slices.ContainsFunc(e.Messages, s.Has) || slices.ContainsFunc(e.Ranges, s.hasMessageInRange)
}

func (s *Subject) hasMessageInRange(ends [2]domain.MessageID) bool {
	for id := ends[0]; id <= ends[1]; id++ {
		if s.Has(id) {
			return true
		}
	}
	return false
}

func (s *Subject) trackMessages(e *wire.Event, kept *editCandidate) {
	kept.ids = slices.Clone(e.Messages)
	kept.origins = slices.Clone(e.Origins)
	versions := valueAtPath(kept.data, "keyVersions")
	if kept.kind == eventstore.MessagePublished {
		kept.origins = kept.ids
		versions = []any{valueAtPath(kept.data, "keyVersion")}
		kept.hasContentType = e.ContentType != "" && e.ContentType != wire.ContentJSON
		if name := asText(valueAtPath(decodeJSON(e.Headers), scheduleHeader)); name != "" {
			s.schedules.nameByMessage[e.Position] = name
		}
	} else {
		kept.hasHeaderOverlay = len(e.Headers) > 0
	}
	for i, key := range KeysOf(e) {
		if i >= len(kept.origins) || !s.erasingNowByOrigin[kept.origins[i]] {
			continue
		}
		m := &Message{Place: Place{e.Channel, -1}, ID: kept.ids[i], Key: key, Version: asInteger(valueAtPath(versions, strconv.Itoa(i))), Sealed: kept.uneditable}
		if e.Offset != nil {
			m.Offset = int64(*e.Offset) + int64(i)
		}
		s.messages[m.ID] = m
	}
}

// Blame marks a producer for erasure, given the producer.advanced event of a request that appended one of the messages.
func (s *Subject) Blame(e *wire.Event) {
	data := decodeJSON(e.Data)
	if producer := asText(valueAtPath(data, "producer")); producer == "" {
		s.streamSeqsToErase[Key{e.Channel, asText(valueAtPath(data, "seq"))}] = true
	} else if !isPseudonym(producer) {
		s.producersToErase[Key{e.Channel, producer}] = true
	}
}

// Hold exempts a routing key from erasure in circuit breaker state and per-key stream versions, because other messages
// still depend on that state.
func (s *Subject) Hold(k Key) { s.keysStillInUse[k] = true }

// Holds reports whether Hold was called for a key.
func (s *Subject) Holds(k Key) bool { return s.keysStillInUse[k] }

// Origins returns the published messages in ascending order.
func (s *Subject) Origins() []domain.MessageID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.erasingNowByOrigin)), func(id domain.MessageID) bool { return !s.erasingNowByOrigin[id] })
}

// Messages returns the messages and their copies, as far as their events are known.
func (s *Subject) Messages() []*Message {
	all := slices.SortedFunc(maps.Values(s.messages), func(a, b *Message) int { return cmp.Compare(a.ID, b.ID) })
	for _, e := range s.editCandidates {
		if e.kind != eventstore.StreamIndexed {
			continue
		}
		first := asInteger(valueAtPath(e.data, "offset"))
		versions := asList(valueAtPath(e.data, "keyVersions"))
		for _, m := range all {
			if i := m.Offset - first; m.Channel == e.channel && i >= 0 && i < int64(len(versions)) {
				m.Version = asInteger(versions[i])
			}
		}
	}
	return all
}

// Keys returns the routing keys of the messages.
func (s *Subject) Keys() map[Key]bool {
	keys := maps.Clone(s.residueKeys)
	for _, m := range s.messages {
		if m.Key != "" {
			keys[Key{m.Channel, m.Key}] = true
		}
	}
	return keys
}

// Producers returns the producers that Blame has marked for erasure. The name "" stands for a channel's Stream-Seq
// value, the writer sequence of Durable Streams.
func (s *Subject) Producers() []Key {
	all := slices.AppendSeq([]Key{}, maps.Keys(s.producersToErase))
	for k := range s.streamSeqsToErase {
		all = append(all, Key{Channel: k.Channel})
	}
	return all
}

// Failures returns the events in which the messages have failed.
func (s *Subject) Failures() (positions []domain.Position) {
	for _, e := range s.editCandidates {
		if isFailure(e.kind) {
			positions = append(positions, e.position)
		}
	}
	return positions
}

// SealedKeys returns the routing keys that cannot be erased from circuit or stream state without breaking an earlier
// release's hash chain. Later events must keep such a key too, or they could no longer clear that state.
func (s *Subject) SealedKeys() map[Key]bool {
	keys := map[Key]bool{}
	for _, e := range s.editCandidates {
		if e.uneditable {
			s.eachStateKey(e, func(k Key, _ ...Edit) { keys[k] = true })
		}
	}
	return keys
}

// channelName translates a channel ID into the identifier that the events use.
func (s *Subject) channelName(id any) string {
	return cmp.Or(s.channelNameByID[asText(id)], asText(id))
}

// pseudonymPrefix begins the results of leat_core.pseudonym.
const pseudonymPrefix = "leat-erased:"

func isPseudonym(name string) bool { return strings.HasPrefix(name, pseudonymPrefix) }

// Relatives returns the messages that Learn found to be tied to the erased ones by a correction (an edited redrive of a
// dead letter): their corrections, and the originals that they correct. These have separate payloads with mostly the
// same data, so the caller must add them to the erasure.
func (s *Subject) Relatives() []domain.MessageID { return s.relatives }

func (s *Subject) trackRelatedMessages(kind domain.Kind, e *wire.Event) {
	var field string
	switch {
	case kind == eventstore.MessagePublished && s.erasingNowByOrigin[domain.MessageID(e.Position)]:
		field = "correctedOrigin"
	case kind == eventstore.MessageRedriven && slices.ContainsFunc(e.Messages, s.Has):
		field = "correction"
	default:
		return
	}
	if id := asInteger(valueAtPath(decodeJSON(e.Data), field)); id > 0 {
		s.relatives = append(s.relatives, domain.MessageID(id))
	}
}
