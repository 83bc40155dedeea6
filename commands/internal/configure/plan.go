package configure

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"leat/eventstore/spec"
)

// appliedConfig is the data of a config.applied event.
type appliedConfig struct {
	// Configuration is the configuration in effect. Sections that the file omitted keep their previous content.
	Configuration spec.Configuration `json:"configuration"`
	// Unlisted holds the objects that earlier configurations declared but this one omits.
	Unlisted []itemKey `json:"unlisted,omitempty"`
	// Files lists the digests of the applied files. The last one is in effect.
	Files []string `json:"files"`
	// EarlierFiles is how many of the first Files were recorded by releases up to 1.14.0. See knownDigest.
	EarlierFiles int `json:"earlierFiles,omitempty"`
	// AppliedBy says whether the file in effect was applied by a starting broker, or on request.
	AppliedBy string `json:"appliedBy"`
	// PrunedPoints holds the points that were pruned, and not listed since. leat_core.refuse_pruned_point reads it.
	PrunedPoints []prunedPoint `json:"prunedFilters,omitempty"`
}

// maxAppliedFiles is how many applied files are remembered, so that a broker does not reapply one at startup.
const maxAppliedFiles = 100

// lastApplied returns the most recently applied configuration.
func (d currentCatalog) lastApplied() (a appliedConfig, err error) {
	if d.Applied != nil {
		err = json.Unmarshal(d.AppliedData, &a)
		if a.AppliedBy == "" { // recorded by a release up to 1.14.0
			a.AppliedBy, a.EarlierFiles = inferAppliedBy(d.Applied.Actor), len(a.Files)
		}
	}
	return a, err
}

// currentFileDigest returns the digest of the file in effect, or "" if none has been applied.
func (a appliedConfig) currentFileDigest() string {
	if len(a.Files) == 0 {
		return ""
	}
	return a.Files[len(a.Files)-1]
}

// afterApplying returns the record to store once a plan's changes have been applied.
func (a appliedConfig) afterApplying(c spec.Configuration, file string, changes []spec.Change, prunedNow []prunedPoint) appliedConfig {
	next := appliedConfig{Configuration: c}
	for _, it := range a.Unlisted {
		if !hasSection(c, it.Kind) {
			next.Unlisted = append(next.Unlisted, it)
		}
	}
	deleted := map[itemKey]bool{}
	for _, change := range changes {
		it := itemKey{change.Kind, change.Name}
		deleted[it] = change.Action == spec.ActionDelete
		if change.Action == spec.ActionKeep {
			next.Unlisted = append(next.Unlisted, it)
		}
	}
	next.PrunedPoints = slices.DeleteFunc(slices.Concat(a.PrunedPoints, prunedNow), func(pruned prunedPoint) bool {
		return deleted[itemKey{kindChannel, pruned.Stream}] || slices.ContainsFunc(c.Points, func(s spec.PointSettings) bool { return s.Name() == pruned.Name() })
	})
	// The sections that c omits are inherited, except for what was deleted together with a pruned channel.
	inherited := withoutDependents(a.Configuration, func(channel string) bool { return deleted[itemKey{kindChannel, channel}] })
	if c.Channels == nil {
		next.Configuration.Channels = inherited.Channels
	}
	if c.Links == nil {
		next.Configuration.Links = inherited.Links
	}
	if c.Points == nil {
		next.Configuration.Points = inherited.Points
	}
	if c.Relays == nil {
		next.Configuration.Relays = inherited.Relays
	}
	if c.Mirrors == nil {
		next.Configuration.Mirrors = inherited.Mirrors
	}
	if c.Schedules == nil {
		next.Configuration.Schedules = inherited.Schedules
	}
	if c.Users == nil {
		next.Configuration.Users = inherited.Users
	}
	if c.VHosts == nil {
		next.Configuration.VHosts = inherited.VHosts
	}
	next.Files = append(slices.DeleteFunc(slices.Clone(a.Files), func(f string) bool { return f == file }), file)
	next.Files = next.Files[max(0, len(next.Files)-maxAppliedFiles):]
	for _, earlier := range a.Files[:a.EarlierFiles] {
		if earlier != file && slices.Contains(next.Files, earlier) {
			next.EarlierFiles++
		}
	}
	return next
}

// plan diffs the current catalog against a configuration. before is the last applied configuration. With prune, objects
// that are no longer listed are deleted, and otherwise only the links that c replaces. governed is the configuration with its
// RabbitMQ policies applied.
func (d currentCatalog) plan(before appliedConfig, c spec.Configuration, prune bool) (changes []spec.Change, governed spec.Configuration) {
	changes = []spec.Change{}
	governed = d.withPolicies(before, c, prune)
	live, wanted := d.declaredItems(d.Configuration), d.declaredItems(governed)
	blanks := map[spec.ChannelClass]spec.Settings{}
	for it, to := range wanted {
		change := spec.Change{Action: spec.ActionChange, Kind: it.Kind, Name: it.Name}
		from, exists := live[it]
		if !exists {
			change.Action = spec.ActionCreate
			from = spec.Settings{}
			if it.Kind == kindPoint {
				from = spec.PointSettings{}.Settings()
			}
			if it.Kind == kindChannel {
				s := c.Channels[it.Name]
				if blanks[s.Class()] == nil {
					blanks[s.Class()] = d.newChannelBaseline(s)
				}
				from = blanks[s.Class()]
			}
		}
		change.Settings = slices.DeleteFunc(from.Until(to), func(s spec.SettingChange) bool { return d.isNoChange(s, c) })
		if exists && (from["kind"] != to["kind"] || from["mode"] != to["mode"]) { // this change will fail, and the settings are not comparable
			change.Settings = slices.DeleteFunc(change.Settings, func(s spec.SettingChange) bool { return strings.HasPrefix(s.Setting, "policy.") })
		}
		if !exists || len(change.Settings) > 0 {
			changes = append(changes, change)
		}
	}
	parallel := d.parallelLinks(c)
	for it := range before.managedItems(d) {
		_, listed := wanted[it]
		if it.Kind == kindChannel {
			_, listed = c.Channels[it.Name]
		}
		if listed || live[it] == nil || !hasSection(c, it.Kind) {
			continue
		}
		change := spec.Change{Action: spec.ActionKeep, Kind: it.Kind, Name: it.Name}
		if prune || parallel[it] {
			change.Action = spec.ActionDelete
		} else if it.Kind == kindLink && live[it]["enabled"] != "false" {
			change.Warning = "this link still routes messages"
		}
		changes = append(changes, change)
	}
	slices.SortFunc(changes, func(a, b spec.Change) int {
		return cmp.Or(cmp.Compare(kindIndex(a.Kind), kindIndex(b.Kind)), cmp.Compare(a.Name, b.Name))
	})
	return changes, governed
}

// isNoChange reports whether a difference from the configuration c is not worth a change.
func (d currentCatalog) isNoChange(s spec.SettingChange, c spec.Configuration) bool {
	switch s.Setting {
	case pausedSetting, schedulePausedSetting:
		return len(s.To) == 0 || len(s.From) == 0 && string(s.To) == `""`
	case disabledSetting:
		return len(s.To) == 0 || len(s.From) == 0 && string(s.To) == "false"
	case "parkIn": // a point whose parking queue was deleted stops like one that has none, and is exported as such
		var queue string
		return len(s.To) == 0 && json.Unmarshal(s.From, &queue) == nil && !hasQueue(d.Configuration, queue) && !hasQueue(c, queue)
	default:
		return false
	}
}

// unmanagedLinks returns the links between the channels of c that neither a configuration nor Leat itself declared, and
// that therefore route messages in ways that c does not show. governed is c with its RabbitMQ policies applied.
func (d currentCatalog) unmanagedLinks(before appliedConfig, c, governed spec.Configuration) (names []string) {
	managed := map[itemKey]bool{}
	for _, it := range before.Unlisted {
		managed[it] = true
	}
	for _, declaring := range []spec.Configuration{before.Configuration, governed} {
		for _, s := range declaring.Links {
			managed[itemKey{kindLink, d.linkName(declaring, s)}] = true
		}
	}
	for name := range c.Channels {
		if link, ok := d.alternateExchangeLink(name); ok {
			managed[itemKey{kindLink, link.Name()}] = true
		}
	}
	for _, s := range d.Configuration.Links {
		_, from := c.Channels[s.Source]
		_, to := c.Channels[s.Target]
		if name := d.linkName(d.Configuration, s); from && to && !managed[itemKey{kindLink, name}] {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// newChannelBaseline returns the baseline against which a new channel is diffed, so that the plan lists only non-default settings.
func (d currentCatalog) newChannelBaseline(s spec.ChannelSpec) spec.Settings {
	settings := spec.SettingsOf(d.withChannelDefaults(spec.ChannelSpec{Kind: s.Kind, Mode: s.Mode, AMQP: s.AMQP}))
	settings["kind"] = `"queue"`
	if settings["mode"] != "" {
		settings["mode"] = `"standard"`
	}
	return settings
}

// managedItems returns the objects that are managed by a configuration.
func (a appliedConfig) managedItems(d currentCatalog) map[itemKey]bool {
	owned := map[itemKey]bool{}
	for it := range d.outline(a.Configuration) {
		owned[it] = true
	}
	for _, it := range a.Unlisted {
		owned[it] = true
	}
	return owned
}

// hasSection reports whether a configuration has a section, even an empty one, for a kind of object such as channels or
// users.
func hasSection(c spec.Configuration, kind string) bool {
	return kind == kindChannel && c.Channels != nil || kind == kindLink && c.Links != nil || kind == kindVHost && c.VHosts != nil || kind == kindPoint && c.Points != nil ||
		kind == kindRelay && c.Relays != nil || kind == kindMirror && c.Mirrors != nil || kind == kindSchedule && c.Schedules != nil || kind == kindUser && c.Users != nil
}
