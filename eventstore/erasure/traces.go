package erasure

import (
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// Traces holds the attributes, other than message IDs, that can link an event to an erasure. An index of Traces can
// find all events that a Subject needs: those whose Traces overlap with the Subject's.
type Traces struct {
	Keys    []string // routing keys
	Streams []string // streams whose offsets or producers the event refers to
	Topics  uint     // bit set of the topic constants
}

// The bits of Traces.Topics. Archives store them.
const (
	topicChannels     = 1 << iota // the event maps a channel's name to its ID, or deletes a channel
	topicSchedules                // the event declares or deletes a schedule
	topicProducers                // the event holds a snapshot of stream producers
	topicPausedPoints             // the event holds the state of replication points paused by a failure
	topicReaderErrors             // the event holds a projection or log mirror error, which may quote any event
)

// TracesOf returns the Traces of an event.
func TracesOf(e *wire.Event) (t Traces) {
	kind := domain.Kind(e.Kind)
	if e.RoutingKey != nil {
		t.addKey(*e.RoutingKey)
	} else if kind == eventstore.MessageCopied {
		for _, key := range KeysOf(e) {
			t.addKey(key)
		}
	}
	// kinds: personal - arrives - settles - message.delivered - circuit.opened - circuit.half_opened - circuit.closed + channel.declared + channel.deleted + schedule.deleted
	switch kind {
	case eventstore.ChannelDeclared, eventstore.ChannelDeleted:
		t.Topics = topicChannels
	case eventstore.ScheduleDeleted:
		t.Topics = topicSchedules
	case eventstore.ProjectionFailed, eventstore.ProjectionRetried, eventstore.ProjectionSkipped, eventstore.MirrorSkipped:
		t.Topics = topicReaderErrors
	case eventstore.StreamIndexed, eventstore.PointAltered, eventstore.ProducerAdvanced:
		t.Streams = []string{e.Channel}
	case eventstore.ScheduleDeclared, eventstore.ConfigApplied, eventstore.CatalogSnapshot, eventstore.LogDropped:
		new(Subject).addStateTraces(&t, &editCandidate{kind: kind, data: decodeJSON(e.Data)})
	default:
	}
	return t
}

func (t *Traces) addKey(key string) {
	if key != "" {
		t.Keys = append(t.Keys, key)
	}
}

// addStateTraces adds to t the search attributes of an event that holds catalog data, or the state saved when retention
// dropped older events.
func (s *Subject) addStateTraces(t *Traces, e *editCandidate) {
	s.eachStateKey(e, func(k Key, _ ...Edit) { t.addKey(k.Name) })
	for _, d := range s.scheduleVersionsIn(e) {
		t.addKey(d.routingKey)
		t.Topics |= topicSchedules
	}
	_, configured := appliedConfigPath(e) // any configuration may need an edit, as it lists the digests of earlier files
	paused := func(point any) bool {
		return pointPausedReasonPattern.MatchString(asText(valueAtPath(point, "paused")))
	}
	for topic, has := range map[uint]bool{
		topicSchedules:    configured || e.kind == eventstore.ScheduleDeclared,
		topicChannels:     len(catalogSnapshotRows(e, "channels")) > 0,
		topicProducers:    len(catalogSnapshotRows(e, "stream_producers")) > 0,
		topicPausedPoints: slices.ContainsFunc(asList(valueAtPath(e.data, "points")), paused),
	} {
		if has {
			t.Topics |= topic
		}
	}
}

// Traces returns the attributes by which to search for further relevant events. The result can grow with each call of
// Learn.
func (s *Subject) Traces() Traces {
	t := Traces{Topics: topicReaderErrors}
	keys := map[string]bool{}
	streams := map[string]bool{}
	if key := s.selection.RoutingKey; key != nil && *key != "" {
		keys[*key] = true
	} else if key != nil || s.selection.Headers != nil { // with no routing key to search for, all schedule events must be read
		t.Topics |= topicSchedules
	}
	for _, m := range s.messages {
		if m.Key != "" && !s.keysStillInUse[Key{m.Channel, m.Key}] {
			keys[m.Key] = true
		}
		if m.Offset >= 0 && !streams[m.Channel] {
			streams[m.Channel] = true
			t.Streams = append(t.Streams, m.Channel)
			t.Topics |= topicPausedPoints
		}
	}
	for key := range keys {
		t.addKey(key)
	}
	if len(s.producersToErase)+len(s.streamSeqsToErase) > 0 {
		t.Topics |= topicProducers
	}
	if len(s.schedules.nameByMessage) > 0 || s.HasSchedules() {
		t.Topics |= topicSchedules
	}
	for _, e := range s.editCandidates {
		var own Traces
		if e.channel == "" { // snapshots and log.dropped name channels by their ids
			s.addStateTraces(&own, e)
		}
		if own.Topics&t.Topics != 0 || slices.ContainsFunc(own.Keys, func(key string) bool { return keys[key] }) {
			t.Topics |= topicChannels
		}
	}
	if t.Topics&topicSchedules != 0 && len(s.schedules.currentByName) > 0 { // deleting a channel also deletes its schedules
		t.Topics |= topicChannels
	}
	return t
}

// MayEditState reports whether some erasure could edit an event that holds the state of circuits, streams, readers or schedules.
// Only a whole Subject can tell whether a given one does.
func MayEditState(e *wire.Event) bool {
	t := TracesOf(e)
	if len(t.Keys) > 0 || t.Topics&^topicChannels != 0 {
		return true
	}
	if t.Streams == nil {
		return false
	}
	row := kinds.Of(domain.Kind(e.Kind))
	data := decodeJSON(e.Data)
	return slices.ContainsFunc(slices.Concat(row.Texts, row.Members), func(name string) bool { return valueAtPath(data, name) != nil })
}
