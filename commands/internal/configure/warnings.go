package configure

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"leat/commands/internal/stmt"
	"leat/eventstore/spec"
)

// warnings describes what the changes of a plan do not show: what else happens, and what stays although c does not have it.
// before is the last applied configuration.
func (d currentCatalog) warnings(before appliedConfig, c spec.Configuration, changes []spec.Change, how Request) (warnings []string) {
	deleted := map[itemKey]bool{}
	for _, change := range changes {
		deleted[itemKey{change.Kind, change.Name}] = change.Action == spec.ActionDelete
	}
	gone := func(channel string) bool { return deleted[itemKey{kindChannel, channel}] }
	live := d.outline(d.Configuration)
	listed := d.outline(c)
	managed := before.managedItems(d)
	remaining := live
	if how.Prune {
		remaining = d.outline(withoutDependents(d.Configuration, gone))
	}
	objects := map[string][]string{} // by what happens to them
	for it, settings := range live {
		note := func(applies bool, text string) {
			if applies && !deleted[it] {
				objects[text] = append(objects[text], it.Kind+" "+it.Name)
			}
		}
		wanted, isListed := listed[it]
		if _, remains := remaining[it]; !remains {
			note(true, "deleted together with a pruned channel")
			continue
		}
		// A caller who may prune is an operator, and sees everything but users and virtual hosts.
		visible := how.Users || how.Prune && it.Kind != kindUser && it.Kind != kindVHost
		note(visible && managed[it] && !hasSection(c, it.Kind), "kept from an earlier file, because this one has no section "+it.Kind+"s")
		note(isListed && !managed[it], "taken over by this file, and pruned if a later one does not list them")
		note(isListed && settings[pausedSetting] != "" && wanted[pausedSetting] == "", "still paused, until leat resume or paused: false")
		note(isListed && settings[schedulePausedSetting] != "" && wanted[schedulePausedSetting] == "",
			"still paused, until leat schedule resume or paused: false")
		note(isListed && settings[disabledSetting] != "" && wanted[disabledSetting] == "", "still disabled, until leat user alter --disabled=false or disabled: false")
		if isListed {
			settings = wanted
		}
		for _, setting := range []string{"channel", "parkIn", "policy.deadLetterTo"} { // of a relay, a point and a queue
			var target string
			if value := settings[setting]; value != "" && json.Unmarshal([]byte(value), &target) == nil {
				note(gone(target), "can no longer send messages to the pruned channel "+target)
			}
		}
	}
	for text, names := range objects {
		slices.Sort(names)
		warnings = append(warnings, text+": "+strings.Join(names, ", "))
	}
	slices.Sort(warnings)
	return warnings
}

// pruneWarning returns "" unless the changes prune something, or would do so on request.
func (d currentCatalog) pruneWarning(changes []spec.Change) string {
	for _, change := range changes {
		if change.Action == spec.ActionDelete || change.Action == spec.ActionKeep {
			return d.Applied.PruneWarning() // only an applied configuration leaves something to prune
		}
	}
	return ""
}

// outline is declaredItems with only the pause and the dead-letter target of each channel, because flattening whole
// policies takes most of a plan's time.
func (d currentCatalog) outline(c spec.Configuration) map[itemKey]spec.Settings {
	channels := c.Channels
	c.Channels = make(map[string]spec.ChannelSpec, len(channels))
	for name, s := range channels {
		c.Channels[name] = spec.ChannelSpec{Type: s.Type} // the names of links depend on the type
	}
	items := d.declaredItems(c)
	for name, s := range channels {
		if p := s.Policy; p.Paused != nil || p.DeadLetterTo != nil {
			items[itemKey{kindChannel, name}] = spec.SettingsOf(spec.ChannelSpec{Policy: spec.PolicyPatch{Paused: p.Paused, DeadLetterTo: p.DeadLetterTo}})
		}
	}
	return items
}

const streamOffsetsSQL = `-- commands.streamOffsets
select f.first_offset, f.end_offset from leat_core.find_start($1) f`

// warnOfStart says where a new point or mirror starts, unless its stream has never had a message. One that was pruned
// before does not get its offset back.
func (c *planExecutor) warnOfStart(ctx context.Context, change *spec.Change, stream string, earliest bool) error {
	if change.Action != spec.ActionCreate {
		return nil
	}
	var first, end int64
	if err := stmt.QueryRow(ctx, c.db, streamOffsetsSQL, []any{stream}, &first, &end); err != nil || end == 0 {
		return err
	}
	start := fmt.Sprintf("starts at offset %d (latest), and skips the messages before it", end)
	if earliest && first > 0 {
		start = fmt.Sprintf("retention has removed the messages before offset %d", first)
	} else if earliest {
		start = "starts at offset 0 (earliest), and gets the messages that the stream already has"
	}
	change.Warning = strings.TrimSuffix(start+". "+change.Warning, ". ")
	return nil
}
