package configure

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"leat/commands/internal/catalog"
	"leat/commands/internal/points"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// itemKey names something that a configuration declares.
type itemKey struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
}

// Kinds of objects that a configuration declares.
const (
	kindChannel  = "channel"
	kindLink     = "link"
	kindPoint    = "point"
	kindRelay    = "relay"
	kindMirror   = "mirror"
	kindSchedule = "schedule"
	kindUser     = "user"
	kindVHost    = "vhost"
)

// Pausing, and disabling a user, are operational settings, so a configuration that omits one leaves it unchanged.
const (
	pausedSetting         = "policy.paused"
	schedulePausedSetting = "paused"
	disabledSetting       = "disabled"
)

// currentCatalog is the current catalog.
type currentCatalog struct{ spec.Catalog }

// withChannelDefaults fills in the kind, the mode and the policy that a channel has by default. AMQP attributes count only
// at creation, so they are omitted.
func (d currentCatalog) withChannelDefaults(s spec.ChannelSpec) spec.ChannelSpec {
	class := s.Class()
	whole := spec.ChannelSpec{Kind: class.Kind, Mode: class.Mode, Type: s.Type, Policy: d.WithDefaults(s)}
	whole.Policy.Paused = s.Policy.Paused
	return whole
}

// linkName returns the name by which configuration plans identify a link. The name depends on the type of the source
// channel, which is looked up in c first, and then among the existing channels.
func (d currentCatalog) linkName(c spec.Configuration, s spec.LinkSpec) string {
	source, ok := c.Channels[s.Source]
	if !ok {
		source = d.Channels[s.Source]
	}
	if source.Type == "" { // no exchange type, so the source is a queue or stream
		s.Match = *spec.PointSettings{Match: &s.Match}.Complete().Match
	}
	s.Match.Type = cmp.Or(s.Match.Type, spec.DefaultMatch(source.Type))
	return s.Name()
}

// declaredItems returns what a configuration declares, with all defaults.
func (d currentCatalog) declaredItems(c spec.Configuration) map[itemKey]spec.Settings {
	items := map[itemKey]spec.Settings{}
	known := map[spec.ChannelSpec]spec.Settings{} // cache, since thousands of channels may share the same spec
	for name, s := range c.Channels {
		if known[s] == nil {
			whole := d.withChannelDefaults(s)
			if vhostOf(s) != "" {
				whole.AMQP = &spec.AMQPSpec{VHost: s.AMQP.VHost, Fallback: s.AMQP.Fallback, PolicyArguments: s.AMQP.PolicyArguments}
			}
			known[s] = spec.SettingsOf(whole)
		}
		items[itemKey{kindChannel, name}] = known[s]
	}
	for _, s := range c.Links {
		items[itemKey{kindLink, d.linkName(c, s)}] = s.Settings()
	}
	kept, _ := d.withKeptSharing(c.Points)
	for _, s := range d.withHolding(c, kept) {
		items[itemKey{kindPoint, s.Name()}] = s.Settings()
	}
	for name, s := range c.Relays {
		s.Table = relayTable(s)
		s.Topic = ""
		s.From = ""
		s.Every = cmp.Or(s.Every, spec.Duration(catalog.RelayEvery))
		s.Schema = cmp.Or(s.Schema, d.Relays[name].Schema)
		items[itemKey{kindRelay, name}] = spec.SettingsOf(s)
	}
	for name, s := range c.Mirrors {
		s.From = ""
		items[itemKey{kindMirror, name}] = spec.SettingsOf(s)
	}
	for name, s := range c.Schedules {
		items[itemKey{kindSchedule, name}] = s.Settings()
	}
	for name, user := range c.Users {
		user.Role = cmp.Or(user.Role, spec.RoleApplication)
		user.Permissions = slices.Clone(user.Permissions)
		slices.SortFunc(user.Permissions, func(a, b spec.Permission) int { return cmp.Compare(a.Channels, b.Channels) })
		user.Claims = slices.Sorted(slices.Values(user.Claims))
		items[itemKey{kindUser, name}] = spec.SettingsOf(user)
	}
	for name, s := range c.VHosts {
		items[itemKey{kindVHost, name}] = s.Settings()
	}
	return items
}

// withKeptSharing gives each point its current number of partitions if it names none, or a divisor. A split cannot be
// undone, and a rollback to an earlier file still has to apply. A point that omits singleActive keeps that too, because
// the subscription that created it may have set it.
func (d currentCatalog) withKeptSharing(declared []spec.PointSettings) (kept []spec.PointSettings, warnings []string) {
	current := map[string]spec.PointSettings{}
	for _, s := range d.Points {
		current[s.Name()] = s
	}
	for _, s := range declared {
		now := current[s.Name()].Partitions
		if 0 < s.Partitions && s.Partitions < now && now%s.Partitions == 0 {
			warnings = append(warnings, fmt.Sprintf("point %s keeps its %d partitions; to have %d, it has to be recreated", s.Name(), now, s.Partitions))
			s.Partitions = now
		}
		s.Partitions = cmp.Or(s.Partitions, now)
		if s.SingleActive != nil && *s.SingleActive && s.Partitions > 1 {
			warnings = append(warnings, fmt.Sprintf("point %s: singleActive has no effect, because each of its %d partitions can have its own active reader", s.Name(), s.Partitions))
		}
		s.SingleActive = cmp.Or(s.SingleActive, current[s.Name()].SingleActive)
		kept = append(kept, s)
	}
	return kept, warnings
}

// withHolding completes the points of c that omit holdKeys, as leat_core.with_parking does.
func (d currentCatalog) withHolding(c spec.Configuration, declared []spec.PointSettings) []spec.PointSettings {
	current := map[string]spec.PointSettings{}
	for _, s := range d.Points {
		current[s.Name()] = s
	}
	for i, s := range declared {
		queue, listed := c.Channels[s.ParkIn]
		if !listed {
			queue = d.Channels[s.ParkIn]
		}
		now := current[s.Name()]
		if s.ParkIn == now.ParkIn || s.ParkIn == "" && !hasQueue(d.Configuration, now.ParkIn) && !hasQueue(c, now.ParkIn) { // as in isNoChange
			declared[i].HoldKeys = cmp.Or(s.HoldKeys, now.HoldKeys)
		} else {
			declared[i].HoldKeys = cmp.Or(s.HoldKeys, new(queue.Mode == spec.FIFO))
		}
	}
	return declared
}

// checkLinks refuses a configuration that has a link twice.
func (d currentCatalog) checkLinks(c spec.Configuration) error {
	seen := map[string]bool{}
	for _, s := range c.Links {
		name := d.linkName(c, s)
		if seen[name] {
			return invalidFieldError("links", "has %s twice", name)
		}
		seen[name] = true
	}
	return nil
}

// checkPoints refuses a configuration that has a point twice.
func checkPoints(c spec.Configuration) error {
	seen := map[string]bool{}
	for _, s := range c.Points {
		if seen[s.Name()] {
			return invalidFieldError("points", "has %s twice", s.Name())
		}
		seen[s.Name()] = true
	}
	return nil
}

// leavesHoldingQueue reports whether a point stops holding keys in its present queue.
func (c *planExecutor) leavesHoldingQueue(change *spec.Change) bool {
	affectsQueue := func(s spec.SettingChange) bool { return s.Setting == "parkIn" || s.Setting == "holdKeys" }
	return c.holding[change.Name] && (change.Action == spec.ActionDelete || slices.ContainsFunc(change.Settings, affectsQueue))
}

// detachPoint ends a point's use of the queue in which it holds keys. That is refused while it holds any, unless the file
// turns holdKeys off or prunes the point.
func (c *planExecutor) detachPoint(ctx context.Context, change *spec.Change) error {
	s := c.points[change.Name]
	patch := points.Patch{ParkIn: new("")}
	if change.Action == spec.ActionDelete || s.HoldKeys != nil && !*s.HoldKeys {
		patch = points.Patch{HoldKeys: new(false)}
	}
	return points.Alter(ctx, c.db, c.actor, s.Stream, s.Point, patch)
}

func (c *planExecutor) applyPoint(ctx context.Context, action string, change *spec.Change) error {
	s := c.points[change.Name].Complete()
	switch action {
	case actionDetach:
		return c.detachPoint(ctx, change)
	case spec.ActionDelete:
		return c.prunePoint(ctx, c.points[change.Name])
	}
	change.Warning = cmp.Or(patternWarning(*s.Match), s.Retry.Warning())
	patch := points.Patch{Match: s.Match, SingleActive: s.SingleActive}
	for _, changed := range change.Settings {
		switch {
		case changed.Setting == "partitions":
			patch.Partitions = new(s.Partitions)
		case changed.Setting == "expectedWait":
			patch.ExpectedWait = new(time.Duration(s.ExpectedWait))
		case changed.Setting != "singleActive" && !strings.HasPrefix(changed.Setting, "match."):
			patch.MaxAttempts = &s.MaxAttempts
			patch.ParkIn = &s.ParkIn
			patch.Retry = s.Retry
			patch.HoldKeys = s.HoldKeys
		}
	}
	if action == spec.ActionChange {
		// Alter changes these; Declare would reject them.
		s.Match = nil
		s.Partitions = 0
	}
	if err := points.Declare(ctx, c.db, c.actor, s); err != nil {
		return err
	}
	if err := c.warnOfStart(ctx, change, s.Stream, literal.Keyword(s.From, "latest") != "latest"); err != nil {
		return err
	}
	return points.Alter(ctx, c.db, c.actor, s.Stream, s.Point, patch)
}
