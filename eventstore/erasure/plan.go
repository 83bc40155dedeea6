package erasure

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
)

// Plan is what an erasure has to do besides removing payloads and headers.
type Plan struct {
	Edits   []Edit
	Renames []Rename // values to replace in the read models, to match the edited events
	Sealed  []string // the fields that old seals keep, such as "routing keys"
	Live    []string // schedules whose current definition still contains an erased message
}

// Rename is a value that a read model has to replace.
type Rename struct {
	Table   string           `json:"table"` // the read model: dedup, producers, sequences, points or configuration
	Channel string           `json:"channel,omitempty"`
	Old     string           `json:"old"`
	New     string           `json:"new"`
	Message domain.MessageID `json:"message,omitempty"`
}

// erasedText is the placeholder for an erased text field that must not be empty.
const erasedText = "erased"

// The field names used in Plan.Sealed.
const (
	fieldRoutingKeys       = "routing keys"
	fieldDedup             = "dedup ids"
	fieldContentTypes      = "content types"
	fieldReasons           = "failure reasons"
	fieldDeadLetterHeaders = "dead-letter headers"
	fieldProducers         = "producer ids"
	fieldSchedules         = "schedule payloads"
)

type planner struct {
	*Subject
	pseudonyms           map[string]string
	erasedMessageKeys    map[Key]bool // routing keys of the erased messages
	unerasableKeys       map[Key]bool
	messageByOffset      map[Place]*Message
	configDigestsToErase map[string]bool
	edits                []Edit
	editIndex            map[string]int // index of each distinct edit, ignoring which events it applies to
	renames              map[Rename]bool
	unerasableFields     map[string]bool
}

// Names returns the identifiers for which Plan needs pseudonyms, because the broker must still recognize them: producer
// IDs, and the digests of configuration files.
func (s *Subject) Names() []string {
	names := slices.Collect(maps.Keys(s.schedules.configDigestsToErase(s)))
	for k := range s.producersToErase {
		names = append(names, k.Name)
	}
	return names
}

// Plan computes the event edits that the erasure needs. An identifier that is missing from pseudonyms is replaced by a
// constant.
func (s *Subject) Plan(pseudonyms map[string]string) Plan {
	p := s.newPlanner(pseudonyms)
	for _, e := range s.editCandidates {
		p.exemptProducersOfUneditableEvent(e)
	}
	for _, position := range slices.Sorted(maps.Keys(s.editCandidates)) {
		p.planEvent(s.editCandidates[position])
	}
	for _, d := range p.edits {
		slices.Sort(d.Events)
	}
	return Plan{Edits: p.edits, Renames: slices.Collect(maps.Keys(p.renames)), Sealed: slices.Sorted(maps.Keys(p.unerasableFields)), Live: s.schedules.unerasableNames()}
}

func (s *Subject) newPlanner(pseudonyms map[string]string) *planner {
	s.sortRepeats()
	p := &planner{
		Subject: s, pseudonyms: pseudonyms, erasedMessageKeys: s.Keys(), unerasableKeys: s.SealedKeys(), messageByOffset: map[Place]*Message{},
		configDigestsToErase: s.schedules.configDigestsToErase(s), editIndex: map[string]int{}, renames: map[Rename]bool{}, unerasableFields: map[string]bool{},
	}
	for _, m := range s.Messages() {
		if m.Offset >= 0 {
			p.messageByOffset[m.Place] = m
		}
	}
	for _, place := range s.residuePlaces {
		p.messageByOffset[place] = &Message{Place: place}
	}
	return p
}

// planEvent adds the edits that the erasure needs in one event. Failure and circuit breaker events are handled generically,
// so the switch has no case for them.
//
// kinds: texts + members - settles - circuit.opened + message.delivered
func (p *planner) planEvent(e *editCandidate) {
	switch e.kind {
	case eventstore.MessagePublished:
		p.planPublished(e)
	case eventstore.MessageCopied:
		p.planCopied(e)
	case eventstore.MessageDelivered:
		p.addEditsUnlessSealed(e, fieldRoutingKeys, Edit{Op: OpRoutingKey})
	case eventstore.StreamIndexed:
		p.planStreamIndexed(e)
	case eventstore.PointAltered:
		if p.messageByOffset[Place{e.channel, asInteger(valueAtPath(e.data, "failures", "offset"))}] != nil {
			p.planFreeTextErasure(e)
		}
		p.planPauseReasonErasure(e, e.channel, "paused")
	case eventstore.MirrorSkipped:
		offset := asInteger(valueAtPath(e.data, "offset"))
		if p.messageByOffset[Place{e.channel, offset}] != nil || (e.channel == "" && p.isCandidate(domain.Position(offset))) {
			p.planFreeTextErasure(e)
		}
	case eventstore.ProjectionFailed, eventstore.ProjectionRetried, eventstore.ProjectionSkipped:
		if p.isCandidate(domain.Position(asInteger(valueAtPath(e.data, "position")))) {
			p.planFreeTextErasure(e)
		}
	case eventstore.LogDropped:
		for i, point := range asList(valueAtPath(e.data, "points")) {
			p.planPauseReasonErasure(e, p.channelName(valueAtPath(point, "channel_id")), "points", strconv.Itoa(i), "paused")
		}
	case eventstore.ProducerAdvanced, eventstore.ScheduleDeclared, eventstore.ConfigApplied, eventstore.CatalogSnapshot:
		p.eachProducerPath(e, func(channel string, path ...string) { p.planProducerErasure(e, channel, path) })
		p.planScheduleErasure(e)
	default:
		if isFailure(e.kind) { // the messages of a batch share their reason, which may quote any of them
			p.planFreeTextErasure(e)
		}
	}
	p.planKeyErasure(e)
}

// addEditsUnlessSealed adds edits of an event to the plan. It returns false and adds none if they would break a hash chain seal from an
// earlier release.
func (p *planner) addEditsUnlessSealed(e *editCandidate, field string, edits ...Edit) bool {
	if e.uneditable {
		p.unerasableFields[field] = true
		return false
	}
	for _, d := range edits {
		id := fmt.Sprintf("%s %q %s %v %d", d.Op, d.Path, d.Value, d.Indexes, d.Size)
		i, known := p.editIndex[id]
		if !known {
			i = len(p.edits)
			p.editIndex[id] = len(p.edits)
			p.edits = append(p.edits, d)
		}
		p.edits[i].Events = append(p.edits[i].Events, e.position)
		p.edits[i].Events = append(p.edits[i].Events, e.repeats...)
	}
	return true
}

func newSetEdit(value any, path ...string) Edit {
	return Edit{Op: OpData, Path: slices.Clone(path), Value: appendJSONB(nil, value)}
}

func newRemoveEdit(path ...string) Edit { return Edit{Op: OpData, Path: slices.Clone(path)} }

func appendPath(path []string, more ...string) []string { return slices.Concat(path, more) }

// planFreeTextErasure replaces the texts of an event that may quote a message.
func (p *planner) planFreeTextErasure(e *editCandidate) {
	for _, name := range kinds.Of(e.kind).Texts {
		if was := asText(valueAtPath(e.data, name)); was != "" && was != erasedText {
			p.addEditsUnlessSealed(e, fieldReasons, newSetEdit(erasedText, name))
		}
	}
}

func (p *planner) planPublished(e *editCandidate) {
	if e.routingKey != "" {
		p.addEditsUnlessSealed(e, fieldRoutingKeys, Edit{Op: OpRoutingKey, Value: json.RawMessage(`""`)})
		if valueAtPath(e.data, "keyVersion") != nil {
			p.addEditsUnlessSealed(e, fieldRoutingKeys, newRemoveEdit("keyVersion"))
		}
	}
	if e.hasContentType {
		p.addEditsUnlessSealed(e, fieldContentTypes, Edit{Op: OpContentType})
	}
	if id := asText(valueAtPath(e.data, "dedupId")); id != "" && p.addEditsUnlessSealed(e, fieldDedup, newRemoveEdit("dedupId")) {
		p.renames[Rename{Table: "dedup", Channel: e.channel, Old: id, Message: e.ids[0]}] = true
	}
}

func (p *planner) planCopied(e *editCandidate) {
	var keyed []int
	for i, id := range e.ids {
		if m := p.messages[id]; m != nil && m.Key != "" {
			keyed = append(keyed, i)
		}
	}
	if keyed != nil {
		p.addEditsUnlessSealed(e, fieldRoutingKeys, Edit{Op: OpKeys, Indexes: keyed})
		if valueAtPath(e.data, "keyVersions") != nil {
			p.addEditsUnlessSealed(e, fieldRoutingKeys, Edit{Op: OpItems, Path: []string{"keyVersions"}, Indexes: keyed})
		}
	}
	// All copies in one message.copied event share its headers, so the headers must stay until every copy is erased.
	left := slices.ContainsFunc(e.origins, func(id domain.MessageID) bool {
		_, erased := p.erasingNowByOrigin[id]
		return !erased
	})
	if e.hasHeaderOverlay && !left {
		p.addEditsUnlessSealed(e, fieldDeadLetterHeaders, Edit{Op: OpHeaders})
	}
}

// planStreamIndexed edits a stream.indexed event: it clears the per-key version of each message whose routing key is erased.
func (p *planner) planStreamIndexed(e *editCandidate) {
	var unkeyed []int
	first := asInteger(valueAtPath(e.data, "offset"))
	for i := range asList(valueAtPath(e.data, "keyVersions")) {
		if m := p.messageByOffset[Place{e.channel, first + int64(i)}]; m != nil && m.Key != "" && !m.Sealed {
			unkeyed = append(unkeyed, i)
		}
	}
	if unkeyed != nil {
		p.addEditsUnlessSealed(e, fieldRoutingKeys, Edit{Op: OpItems, Path: []string{"keyVersions"}, Indexes: unkeyed})
	}
}

// pointPausedReasonPattern matches the reason that leat_core.count_failure records when it pauses a point.
var pointPausedReasonPattern = regexp.MustCompile(`^offset (\d+) failed[^:]*: `)

func (p *planner) planPauseReasonErasure(e *editCandidate, channel string, path ...string) {
	was := asText(valueAtPath(e.data, path...))
	m := pointPausedReasonPattern.FindStringSubmatch(was)
	if m == nil || p.messageByOffset[Place{channel, asInteger(m[1])}] == nil || was == m[0]+erasedText {
		return
	}
	if p.addEditsUnlessSealed(e, fieldReasons, newSetEdit(m[0]+erasedText, path...)) {
		p.renames[Rename{Table: "points", Channel: channel, Old: was, New: m[0] + erasedText}] = true
	}
}

// eachStateKey visits each routing key in the circuit breaker state or per-key stream versions that an event records, with
// the edits that would remove it. Keys in the keyVersions object are visited without edits.
func (s *Subject) eachStateKey(e *editCandidate, visit func(Key, ...Edit)) {
	if e.routingKey != "" && e.ids == nil {
		edits := []Edit{{Op: OpRoutingKey}}
		if e.kind == eventstore.CircuitOpened && valueAtPath(e.data, "by") == "hand" {
			edits = append(edits, newSetEdit(erasedText, "reason"))
		}
		visit(Key{e.channel, e.routingKey}, edits...)
	}
	if e.kind != eventstore.LogDropped {
		return
	}
	for i, circuit := range asList(valueAtPath(e.data, "circuits")) {
		path := []string{"circuits", strconv.Itoa(i)}
		visit(Key{s.channelName(valueAtPath(circuit, "channel_id")), asText(valueAtPath(circuit, "routing_key"))},
			newRemoveEdit(appendPath(path, "routing_key")...), newRemoveEdit(appendPath(path, "reason")...))
	}
	for _, id := range sortedJSONBKeys(valueAtPath(e.data, "keyVersions")) {
		for _, name := range sortedJSONBKeys(valueAtPath(e.data, "keyVersions", id)) {
			visit(Key{s.channelName(id), name})
		}
	}
}

// mustEraseKey reports whether a routing key must be removed from circuits and stream versions.
func (p *planner) mustEraseKey(k Key) bool {
	if !p.erasedMessageKeys[k] && !p.selection.SelectsKey(k) {
		return false
	}
	if p.unerasableKeys[k] {
		p.unerasableFields[fieldRoutingKeys] = true
	}
	return !p.keysStillInUse[k] && !p.unerasableKeys[k]
}

func (p *planner) planKeyErasure(e *editCandidate) {
	p.eachStateKey(e, func(k Key, edits ...Edit) {
		if p.mustEraseKey(k) {
			p.addEditsUnlessSealed(e, fieldRoutingKeys, edits...)
		}
	})
	for _, id := range sortedJSONBKeys(valueAtPath(e.data, "keyVersions")) {
		names := sortedJSONBKeys(valueAtPath(e.data, "keyVersions", id))
		d := Edit{Op: OpMembers, Path: []string{"keyVersions", id}, Size: len(names)}
		for i, name := range names {
			if p.mustEraseKey(Key{p.channelName(id), name}) {
				d.Indexes = append(d.Indexes, i)
			}
		}
		if d.Indexes != nil {
			p.addEditsUnlessSealed(e, fieldRoutingKeys, d)
		}
	}
}

// eachProducerPath visits each JSON path in an event's data that holds the state of a stream producer.
func (s *Subject) eachProducerPath(e *editCandidate, visit func(channel string, path ...string)) {
	if e.kind == eventstore.ProducerAdvanced {
		visit(e.channel)
	}
	for i, row := range catalogSnapshotRows(e, "stream_producers") {
		visit(s.channelName(valueAtPath(row, "channel_id")), "rows", strconv.Itoa(i))
	}
}

// exemptProducersOfUneditableEvent exempts a producer from pseudonymization if it appears in an event that an earlier release has
// sealed against edits. Otherwise its state would be split between two names.
func (p *planner) exemptProducersOfUneditableEvent(e *editCandidate) {
	p.eachProducerPath(e, func(channel string, path ...string) {
		if k := (Key{channel, asText(valueAtPath(e.data, appendPath(path, "producer")...))}); e.uneditable && p.producersToErase[k] {
			p.unerasableFields[fieldProducers] = true
			p.producersToErase[k] = false
		}
	})
}

func (p *planner) planProducerErasure(e *editCandidate, channel string, path []string) {
	name := asText(valueAtPath(e.data, appendPath(path, "producer")...))
	seq := asText(valueAtPath(e.data, appendPath(path, "seq")...))
	if alias := p.pseudonym(name); p.producersToErase[Key{channel, name}] && p.addEditsUnlessSealed(e, fieldProducers, newSetEdit(alias, appendPath(path, "producer")...)) {
		p.renames[Rename{Table: "producers", Channel: channel, Old: name, New: alias}] = true
	}
	if name == "" && seq != "" && p.streamSeqsToErase[Key{channel, seq}] && p.addEditsUnlessSealed(e, fieldProducers, newSetEdit("", appendPath(path, "seq")...)) {
		p.renames[Rename{Table: "sequences", Channel: channel, Old: seq}] = true
	}
}

func (p *planner) pseudonym(name string) string { return cmp.Or(p.pseudonyms[name], pseudonymPrefix) }

// catalogSnapshotRows returns the rows of a catalog table, if the event holds a page of that table's snapshot.
func catalogSnapshotRows(e *editCandidate, table string) []any {
	if e.kind != eventstore.CatalogSnapshot || valueAtPath(e.data, "table") != table {
		return nil
	}
	return asList(valueAtPath(e.data, "rows"))
}
