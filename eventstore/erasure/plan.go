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
	Table   string               `json:"table"` // the read model: dedup, producers, sequences, points or configuration
	Channel string               `json:"channel,omitempty"`
	Old     string               `json:"old"`
	New     string               `json:"new"`
	Message eventstore.MessageID `json:"message,omitempty"`
}

// erasedText is the placeholder for an erased text field that must not be empty.
const erasedText = "erased"

// The field names used in Plan.Sealed.
const (
	fieldKeys      = "routing keys"
	fieldDedup     = "dedup ids"
	fieldTypes     = "content types"
	fieldReasons   = "failure reasons"
	fieldDeaths    = "dead-letter headers"
	fieldProducers = "producer ids"
	fieldSchedules = "schedule payloads"
)

type planner struct {
	*Subject
	pseudonyms map[string]string
	keys       map[Key]bool // routing keys of the erased messages
	sealedKeys map[Key]bool
	places     map[Place]*Message
	files      map[string]bool
	edits      []Edit
	editIndex  map[string]int // index of each distinct edit, ignoring which events it applies to
	renames    map[Rename]bool
	sealed     map[string]bool
}

// Names returns the identifiers for which Plan needs pseudonyms, because the broker must still recognize them: producer
// IDs, and the digests of configuration files.
func (s *Subject) Names() []string {
	names := slices.Collect(maps.Keys(s.schedules.files(s)))
	for k := range s.producers {
		names = append(names, k.Name)
	}
	return names
}

// Plan computes the event edits that the erasure needs. An identifier that is missing from pseudonyms is replaced by a
// constant.
func (s *Subject) Plan(pseudonyms map[string]string) Plan {
	p := &planner{
		Subject: s, pseudonyms: pseudonyms, keys: s.Keys(), sealedKeys: s.SealedKeys(), places: map[Place]*Message{},
		files: s.schedules.files(s), editIndex: map[string]int{}, renames: map[Rename]bool{}, sealed: map[string]bool{},
	}
	for _, m := range s.Messages() {
		if m.Offset >= 0 {
			p.places[m.Place] = m
		}
	}
	for _, place := range s.droppedPlaces {
		p.places[place] = &Message{Place: place}
	}
	for _, e := range s.events {
		p.exemptSealedProducers(e)
	}
	for _, position := range slices.Sorted(maps.Keys(s.events)) {
		p.plan(s.events[position])
	}
	return Plan{Edits: p.edits, Renames: slices.Collect(maps.Keys(p.renames)), Sealed: slices.Sorted(maps.Keys(p.sealed)), Live: s.schedules.stillLive()}
}

// plan adds the edits that the erasure needs in one event. Failure and circuit breaker events are handled generically,
// so the switch has no case for them.
//
// kinds: texts + members - settles - circuit.opened + message.delivered
func (p *planner) plan(e *event) {
	switch e.kind {
	case eventstore.MessagePublished:
		p.planPublished(e)
	case eventstore.MessageCopied:
		p.planCopied(e)
	case eventstore.MessageDelivered:
		p.edit(e, fieldKeys, Edit{Op: OpRoutingKey})
	case eventstore.StreamIndexed:
		p.indexed(e)
	case eventstore.PointAltered:
		if p.places[Place{e.channel, asNumber(valueAtPath(e.data, "failures", "offset"))}] != nil {
			p.blank(e)
		}
		p.planPaused(e, e.channel, "paused")
	case eventstore.MirrorSkipped:
		offset := asNumber(valueAtPath(e.data, "offset"))
		if p.places[Place{e.channel, offset}] != nil || (e.channel == "" && p.events[eventstore.Position(offset)] != nil) {
			p.blank(e)
		}
	case eventstore.ProjectionFailed, eventstore.ProjectionRetried, eventstore.ProjectionSkipped:
		if p.events[eventstore.Position(asNumber(valueAtPath(e.data, "position")))] != nil {
			p.blank(e)
		}
	case eventstore.LogDropped:
		for i, point := range asList(valueAtPath(e.data, "points")) {
			p.planPaused(e, p.channel(valueAtPath(point, "channel_id")), "points", strconv.Itoa(i), "paused")
		}
	case eventstore.ProducerAdvanced, eventstore.ScheduleDeclared, eventstore.ConfigApplied, eventstore.CatalogSnapshot:
		p.eachProducer(e, func(channel string, path ...string) { p.producer(e, channel, path) })
		p.schedule(e)
	default:
		if isFailure(e.kind) { // the messages of a batch share their reason, which may quote any of them
			p.blank(e)
		}
	}
	p.forgetKeys(e)
}

// edit adds edits of an event to the plan. It returns false and adds none if they would break a hash chain seal from an
// earlier release.
func (p *planner) edit(e *event, field string, edits ...Edit) bool {
	if e.sealed {
		p.sealed[field] = true
		return false
	}
	for _, d := range edits {
		id := fmt.Sprintf("%s %q %s %v %d", d.Op, d.Path, d.Value, d.Indexes, d.Size)
		i, known := p.editIndex[id]
		if !known {
			i, p.editIndex[id], p.edits = len(p.edits), len(p.edits), append(p.edits, d)
		}
		p.edits[i].Events = append(p.edits[i].Events, e.position)
	}
	return true
}

func set(value any, path ...string) Edit {
	return Edit{Op: OpData, Path: slices.Clone(path), Value: appendJSONB(nil, value)}
}

func remove(path ...string) Edit { return Edit{Op: OpData, Path: slices.Clone(path)} }

func appendPath(path []string, more ...string) []string { return slices.Concat(path, more) }

// blank replaces the texts of an event that may quote a message.
func (p *planner) blank(e *event) {
	for _, name := range kinds.Of(e.kind).Texts {
		if was := asText(valueAtPath(e.data, name)); was != "" && was != erasedText {
			p.edit(e, fieldReasons, set(erasedText, name))
		}
	}
}

func (p *planner) planPublished(e *event) {
	if e.key != "" {
		p.edit(e, fieldKeys, Edit{Op: OpRoutingKey, Value: json.RawMessage(`""`)})
		if valueAtPath(e.data, "keyVersion") != nil {
			p.edit(e, fieldKeys, remove("keyVersion"))
		}
	}
	if e.hasContentType {
		p.edit(e, fieldTypes, Edit{Op: OpContentType})
	}
	if id := asText(valueAtPath(e.data, "dedupId")); id != "" && p.edit(e, fieldDedup, remove("dedupId")) {
		p.renames[Rename{Table: "dedup", Channel: e.channel, Old: id, Message: e.ids[0]}] = true
	}
}

func (p *planner) planCopied(e *event) {
	var keyed []int
	for i, id := range e.ids {
		if m := p.messages[id]; m != nil && m.Key != "" {
			keyed = append(keyed, i)
		}
	}
	if keyed != nil {
		p.edit(e, fieldKeys, Edit{Op: OpKeys, Indexes: keyed})
		if valueAtPath(e.data, "keyVersions") != nil {
			p.edit(e, fieldKeys, Edit{Op: OpItems, Path: []string{"keyVersions"}, Indexes: keyed})
		}
	}
	// All copies in one message.copied event share its headers, so the headers must stay until every copy is erased.
	left := slices.ContainsFunc(e.origins, func(id eventstore.MessageID) bool {
		_, erased := p.origins[id]
		return !erased
	})
	if e.overlaid && !left {
		p.edit(e, fieldDeaths, Edit{Op: OpHeaders})
	}
}

// indexed edits a stream.indexed event: it clears the per-key version of each message whose routing key is erased.
func (p *planner) indexed(e *event) {
	var unkeyed []int
	first := asNumber(valueAtPath(e.data, "offset"))
	for i := range asList(valueAtPath(e.data, "keyVersions")) {
		if m := p.places[Place{e.channel, first + int64(i)}]; m != nil && m.Key != "" && !m.Sealed {
			unkeyed = append(unkeyed, i)
		}
	}
	if unkeyed != nil {
		p.edit(e, fieldKeys, Edit{Op: OpItems, Path: []string{"keyVersions"}, Indexes: unkeyed})
	}
}

// stoppedReason matches the reason that leat_core.count_failure records when it pauses a point.
var stoppedReason = regexp.MustCompile(`^offset (\d+) failed[^:]*: `)

func (p *planner) planPaused(e *event, channel string, path ...string) {
	was := asText(valueAtPath(e.data, path...))
	m := stoppedReason.FindStringSubmatch(was)
	if m == nil || p.places[Place{channel, asNumber(m[1])}] == nil || was == m[0]+erasedText {
		return
	}
	if p.edit(e, fieldReasons, set(m[0]+erasedText, path...)) {
		p.renames[Rename{Table: "points", Channel: channel, Old: was, New: m[0] + erasedText}] = true
	}
}

// eachKey visits each routing key in the circuit breaker state or per-key stream versions that an event records, with
// the edits that would remove it. Keys in the keyVersions object are visited without edits.
func (s *Subject) eachKey(e *event, visit func(Key, ...Edit)) {
	if e.key != "" && e.ids == nil {
		edits := []Edit{{Op: OpRoutingKey}}
		if e.kind == eventstore.CircuitOpened && valueAtPath(e.data, "by") == "hand" {
			edits = append(edits, set(erasedText, "reason"))
		}
		visit(Key{e.channel, e.key}, edits...)
	}
	if e.kind != eventstore.LogDropped {
		return
	}
	for i, circuit := range asList(valueAtPath(e.data, "circuits")) {
		path := []string{"circuits", strconv.Itoa(i)}
		visit(Key{s.channel(valueAtPath(circuit, "channel_id")), asText(valueAtPath(circuit, "routing_key"))},
			remove(appendPath(path, "routing_key")...), remove(appendPath(path, "reason")...))
	}
	for _, id := range namesOf(valueAtPath(e.data, "keyVersions")) {
		for _, name := range namesOf(valueAtPath(e.data, "keyVersions", id)) {
			visit(Key{s.channel(id), name})
		}
	}
}

// mustForgetKey reports whether a routing key must be removed from circuits and stream versions.
func (p *planner) mustForgetKey(k Key) bool {
	if !p.keys[k] && !p.selection.SelectsKey(k) {
		return false
	}
	if p.sealedKeys[k] {
		p.sealed[fieldKeys] = true
	}
	return !p.heldKeys[k] && !p.sealedKeys[k]
}

func (p *planner) forgetKeys(e *event) {
	p.eachKey(e, func(k Key, edits ...Edit) {
		if p.mustForgetKey(k) {
			p.edit(e, fieldKeys, edits...)
		}
	})
	for _, id := range namesOf(valueAtPath(e.data, "keyVersions")) {
		names := namesOf(valueAtPath(e.data, "keyVersions", id))
		d := Edit{Op: OpMembers, Path: []string{"keyVersions", id}, Size: len(names)}
		for i, name := range names {
			if p.mustForgetKey(Key{p.channel(id), name}) {
				d.Indexes = append(d.Indexes, i)
			}
		}
		if d.Indexes != nil {
			p.edit(e, fieldKeys, d)
		}
	}
}

// eachProducer visits each JSON path in an event's data that holds the state of a stream producer.
func (s *Subject) eachProducer(e *event, visit func(channel string, path ...string)) {
	if e.kind == eventstore.ProducerAdvanced {
		visit(e.channel)
	}
	for i, row := range rowsOf(e, "stream_producers") {
		visit(s.channel(valueAtPath(row, "channel_id")), "rows", strconv.Itoa(i))
	}
}

// exemptSealedProducers exempts a producer from pseudonymization if it appears in an event that an earlier release has
// sealed against edits. Otherwise its state would be split between two names.
func (p *planner) exemptSealedProducers(e *event) {
	p.eachProducer(e, func(channel string, path ...string) {
		if k := (Key{channel, asText(valueAtPath(e.data, appendPath(path, "producer")...))}); e.sealed && p.producers[k] {
			p.sealed[fieldProducers], p.producers[k] = true, false
		}
	})
}

func (p *planner) producer(e *event, channel string, path []string) {
	name, seq := asText(valueAtPath(e.data, appendPath(path, "producer")...)), asText(valueAtPath(e.data, appendPath(path, "seq")...))
	if alias := p.pseudonym(name); p.producers[Key{channel, name}] && p.edit(e, fieldProducers, set(alias, appendPath(path, "producer")...)) {
		p.renames[Rename{Table: "producers", Channel: channel, Old: name, New: alias}] = true
	}
	if name == "" && seq != "" && p.sequences[Key{channel, seq}] && p.edit(e, fieldProducers, set("", appendPath(path, "seq")...)) {
		p.renames[Rename{Table: "sequences", Channel: channel, Old: seq}] = true
	}
}

func (p *planner) pseudonym(name string) string { return cmp.Or(p.pseudonyms[name], pseudonymPrefix) }

// rowsOf returns the rows of a catalog table, if the event holds a page of that table's snapshot.
func rowsOf(e *event, table string) []any {
	if e.kind != eventstore.CatalogSnapshot || valueAtPath(e.data, "table") != table {
		return nil
	}
	return asList(valueAtPath(e.data, "rows"))
}
