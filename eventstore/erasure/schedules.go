package erasure

import (
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// scheduleHeader names the schedule that has published a message.
const scheduleHeader = "leat-schedule"

// definition is a schedule's message in normalized form, so that it compares equal wherever it appears in the log.
type definition struct{ name, routingKey, payload, headers string }

// scheduleVersion is one occurrence of a schedule's definition in an event.
type scheduleVersion struct {
	definition
	channel           string
	headers           map[string]any
	since             domain.Position
	fromConfiguration bool // found in an applied configuration, from which the actual schedule may differ
	edits             []Edit
}

// scheduleTracker decides which schedule definitions to erase: those that match the erasure's selection, and those that
// published an erased message. A schedule's current definition is kept, because it still needs it to run.
type scheduleTracker struct {
	nameByMessage      map[domain.Position]string  // name of the schedule that published each message
	currentByName      map[string]*scheduleVersion // current definition of each schedule; nil if it was deleted
	definitionsToErase map[definition]bool
}

// trackEvent tracks the schedules in an event, and reports whether the event needs no further processing.
func (c *scheduleTracker) trackEvent(s *Subject, e *editCandidate) (done bool) {
	name := asText(valueAtPath(e.data, "schedule"))
	switch e.kind {
	case eventstore.ScheduleAdvanced:
		if id := asInteger(valueAtPath(e.data, "message_id")); s.erasingNowByOrigin[domain.MessageID(id)] {
			c.nameByMessage[domain.Position(id)] = name
		}
	case eventstore.ScheduleDeleted:
		c.currentByName[name] = nil
	case eventstore.ChannelDeleted:
		for name, d := range c.currentByName {
			if d != nil && d.channel == e.channel {
				c.currentByName[name] = nil
			}
		}
	default:
		if e.kind == eventstore.ScheduleDeclared {
			delete(c.currentByName, name)
		}
		for _, d := range s.scheduleVersionsIn(e) {
			if _, known := c.currentByName[d.name]; !known {
				c.currentByName[d.name] = d
			}
		}
		return false
	}
	return true
}

// SetSchedules sets the current schedule definitions from the rows of leat.schedules, given as a JSON array. They
// replace the definitions learned from events.
func (s *Subject) SetSchedules(rows json.RawMessage) {
	clear(s.schedules.currentByName)
	for _, d := range s.scheduleVersionsIn(&editCandidate{kind: eventstore.CatalogSnapshot, data: map[string]any{"table": "schedules", "rows": decodeJSON(rows)}}) {
		s.schedules.currentByName[d.name] = d
	}
}

// Follow extends an earlier erasure: schedule definitions that it removed from one event are erased wherever else they
// occur.
func (s *Subject) Follow(before, after *wire.Event) {
	definitions := func(e *wire.Event) []*scheduleVersion {
		return s.scheduleVersionsIn(&editCandidate{kind: domain.Kind(e.Kind), data: decodeJSON(e.Data)})
	}
	left := definitions(after)
	for _, d := range definitions(before) {
		if !slices.ContainsFunc(left, func(l *scheduleVersion) bool { return l.definition == d.definition }) {
			s.schedules.definitionsToErase[d.definition] = true
		}
	}
}

// scheduleVersionsIn returns the schedule definitions in an event that have not been erased yet.
func (s *Subject) scheduleVersionsIn(e *editCandidate) (all []*scheduleVersion) {
	add := func(d *scheduleVersion, name string, key, headers any, payload []byte) {
		d.headers, _ = headers.(map[string]any)
		if erased := len(d.headers) == 1 && d.headers["leat-erased"] == true; !erased {
			d.definition = definition{name, asText(key), canonicalPayload(payload), canonicalPayload(appendJSONB(nil, d.headers))}
			all = append(all, d)
		}
	}
	if encoded, has := valueAtPath(e.data, "payload").(string); has && e.kind == eventstore.ScheduleDeclared {
		payload, _ := base64.StdEncoding.DecodeString(encoded) // cannot fail: PostgreSQL has already decoded it
		add(&scheduleVersion{channel: e.channel, since: e.position, edits: blankingEdits("")},
			asText(valueAtPath(e.data, "schedule")), valueAtPath(e.data, "routing_key"), valueAtPath(e.data, "headers"), payload)
	}
	for i, row := range catalogSnapshotRows(e, "schedules") {
		payload, _ := hex.DecodeString(strings.TrimPrefix(asText(valueAtPath(row, "payload")), `\x`)) // cannot fail: PostgreSQL encoded it
		add(&scheduleVersion{channel: s.channelName(valueAtPath(row, "channel_id")), since: domain.Position(asInteger(valueAtPath(e.data, "as_of"))), edits: blankingEdits(`\x`, "rows", strconv.Itoa(i))},
			asText(valueAtPath(row, "name")), valueAtPath(row, "routing_key"), valueAtPath(row, "headers"), payload)
	}
	path, ok := appliedConfigPath(e)
	path = appendPath(path, "configuration", "schedules")
	for _, name := range sortedJSONBKeys(valueAtPath(e.data, path...)) {
		spec := valueAtPath(e.data, appendPath(path, name)...)
		payload := appendJSONB(nil, valueAtPath(spec, "payload"))
		if encoded, has := valueAtPath(spec, "payloadBase64").(string); has {
			payload, _ = base64.StdEncoding.DecodeString(encoded) // cannot fail: the broker encoded it
		}
		// Remove the whole entry. Otherwise reapplying the configuration would declare a schedule without a message.
		if ok {
			add(&scheduleVersion{channel: asText(valueAtPath(spec, "channel")), since: e.position, fromConfiguration: true, edits: []Edit{newRemoveEdit(appendPath(path, name)...)}},
				name, valueAtPath(spec, "routingKey"), valueAtPath(spec, "headers"), payload)
		}
	}
	return all
}

// appliedConfigPath returns the JSON path at which an event holds an applied configuration (the data of config.applied).
func appliedConfigPath(e *editCandidate) (path []string, ok bool) {
	if catalogSnapshotRows(e, "configuration") != nil {
		return []string{"rows", "0", "data"}, true
	}
	return nil, e.kind == eventstore.ConfigApplied
}

func blankingEdits(payload string, path ...string) []Edit {
	return []Edit{
		newSetEdit("", appendPath(path, "routing_key")...), newSetEdit(payload, appendPath(path, "payload")...),
		newSetEdit(wire.ContentJSON, appendPath(path, "content_type")...), newSetEdit(map[string]any{"leat-erased": true}, appendPath(path, "headers")...),
	}
}

// canonicalPayload normalizes JSON, because jsonb preserves neither white space nor key order.
func canonicalPayload(payload []byte) string {
	var value any
	if json.Unmarshal(payload, &value) != nil {
		return string(payload)
	}
	return string(appendJSONB(nil, value))
}

// HasSchedules reports whether a definition of a schedule belongs to the erasure.
func (s *Subject) HasSchedules() bool {
	s.schedules.markDefinitionsToErase(s)
	return len(s.schedules.definitionsToErase) > 0
}

func (c *scheduleTracker) markDefinitionsToErase(s *Subject) {
	byName := map[string][]*scheduleVersion{}
	for _, e := range s.editCandidates {
		for _, d := range s.scheduleVersionsIn(e) {
			byName[d.name] = append(byName[d.name], d)
			headers := map[string]any{scheduleHeader: d.name}
			maps.Copy(headers, d.headers)
			if s.selection.selects(d.channel, d.routingKey, headers) {
				c.definitionsToErase[d.definition] = true
			}
		}
	}
	for position, name := range c.nameByMessage {
		if d := scheduleVersionAt(byName[name], position); d != nil {
			c.definitionsToErase[d.definition] = true
		}
	}
}

// scheduleVersionAt returns a schedule's definition as of a position. If retention has dropped it, the next one from a catalog
// snapshot is used. Definitions in applied configurations are a fallback, because earlier releases logged a schedule's
// message only there.
func scheduleVersionAt(all []*scheduleVersion, position domain.Position) (found *scheduleVersion) {
	if own := slices.DeleteFunc(slices.Clone(all), func(d *scheduleVersion) bool { return d.fromConfiguration || d.since > position }); len(own) > 0 {
		all = own
	}
	for _, d := range all {
		switch {
		case found == nil,
			d.since <= position && (found.since > position || d.since > found.since),
			found.since > position && d.since < found.since:
			found = d
		}
	}
	return found
}

func (c *scheduleTracker) mustErase(d *scheduleVersion) bool {
	live := c.currentByName[d.name]
	return c.definitionsToErase[d.definition] && (live == nil || live.definition != d.definition)
}

func (c *scheduleTracker) unerasableNames() (names []string) {
	for name, d := range c.currentByName {
		if d != nil && c.definitionsToErase[d.definition] {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// configDigestsToErase returns the digests of the configuration files that contain an erased schedule definition. The digests must be
// erased too, because they could confirm a guess of the erased content.
func (c *scheduleTracker) configDigestsToErase(s *Subject) map[string]bool {
	c.markDefinitionsToErase(s)
	digests := map[string]bool{}
	for _, e := range s.editCandidates {
		path, ok := appliedConfigPath(e)
		if files := asList(valueAtPath(e.data, appendPath(path, "files")...)); ok && len(files) > 0 && slices.ContainsFunc(s.scheduleVersionsIn(e), c.mustErase) {
			if digest := asText(files[len(files)-1]); !isPseudonym(digest) {
				digests[digest] = true
			}
		}
	}
	return digests
}

func (p *planner) planScheduleErasure(e *editCandidate) {
	path, configured := appliedConfigPath(e)
	var edits []Edit
	for _, d := range p.scheduleVersionsIn(e) {
		if p.schedules.mustErase(d) {
			edits = append(edits, d.edits...)
		}
	}
	for i, digest := range asList(valueAtPath(e.data, appendPath(path, "files")...)) {
		if configured && p.configDigestsToErase[asText(digest)] {
			edits = append(edits, newSetEdit(p.pseudonym(asText(digest)), appendPath(path, "files", strconv.Itoa(i))...))
		}
	}
	if edits != nil && p.addEditsUnlessSealed(e, fieldSchedules, edits...) && configured {
		p.renames[Rename{Table: "configuration"}] = true
	}
}
