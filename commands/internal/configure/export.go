package configure

import (
	"cmp"
	"maps"
	"slices"

	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

// Export returns the catalog as a configuration that applies to an empty database. It omits exclusive queues, and what
// refers to them or to deleted channels. If access is true, it includes users and virtual hosts, and omits channel
// settings that come from their policies.
//
// Empty sections are present, so that pruning with the export removes what was added later. The exception is users: no
// file can create the first user, and an export from a broker without access control must not prune those of another.
func Export(c spec.Catalog, access bool) spec.Configuration {
	all := c.Configuration
	all.Channels = cloneSection(c.Channels)
	all.Links = append([]spec.LinkSpec{}, c.Links...)
	all.VHosts = cloneSection(c.VHosts)
	all.Relays = cloneSection(c.Relays)
	all.Mirrors = cloneSection(c.Mirrors)
	all.Schedules = cloneSection(c.Schedules)
	if !access {
		all.Users = nil
		all.VHosts = nil
	}
	g := currentCatalog{c}.newPolicyResolver()
	implied := map[string]string{} // implied holds the alternate exchanges set by policies
	for name, s := range c.Channels {
		if vhost := vhostOf(s); c.Exclusive[name] {
			delete(all.Channels, name)
		} else if len(all.VHosts[vhost].Policies) > 0 {
			bare := g.switchPolicies(name, s, g.currentVHosts[vhost], rabbitmq.VHost{})
			bare.Policy = c.WithoutDefaults(bare)
			all.Channels[name] = bare
			if bare.AMQP.Fallback != s.AMQP.Fallback {
				implied[name] = s.AMQP.Fallback
			}
		}
		if s := all.Channels[name]; s.Policy.DeadLetterTo != nil && c.Exclusive[*s.Policy.DeadLetterTo] {
			s.Policy.DeadLetterTo = nil
			all.Channels[name] = s
		}
	}
	all.Links = slices.DeleteFunc(all.Links, func(l spec.LinkSpec) bool {
		return l.Match.Type == spec.MatchUnmatched && implied[l.Source] == l.Target
	})
	omitted := func(channel string) bool {
		_, exported := all.Channels[channel]
		return !exported
	}
	all = withoutDependents(all, omitted)
	maps.DeleteFunc(all.Relays, func(_ string, s spec.RelaySpec) bool { return omitted(s.Channel) })
	for i, s := range all.Points {
		if !hasQueue(all, s.ParkIn) {
			all.Points[i].ParkIn = ""
			all.Points[i].HoldKeys = nil
		} else if all.Channels[s.ParkIn].Mode == spec.FIFO {
			all.Points[i].HoldKeys = cmp.Or(s.HoldKeys, new(false)) // a new point would hold keys by default
		}
	}
	return all
}

// cloneSection returns a copy that is not nil.
func cloneSection[S any](section map[string]S) map[string]S {
	return maps.Collect(maps.All(section))
}

// withoutDependents returns c without the objects that are deleted together with the channels that are gone. A relay is
// not among them: it outlives its channel, and stops.
func withoutDependents(c spec.Configuration, gone func(channel string) bool) spec.Configuration {
	c.Links = slices.DeleteFunc(slices.Clone(c.Links), func(s spec.LinkSpec) bool { return gone(s.Source) || gone(s.Target) })
	c.Points = slices.DeleteFunc(slices.Clone(c.Points), func(s spec.PointSettings) bool { return gone(s.Stream) })
	c.Mirrors = maps.Clone(c.Mirrors)
	c.Schedules = maps.Clone(c.Schedules)
	maps.DeleteFunc(c.Mirrors, func(_ string, s spec.MirrorSpec) bool { return !s.Log && gone(s.Stream) })
	maps.DeleteFunc(c.Schedules, func(_ string, s spec.ScheduleSpec) bool { return gone(s.Channel) })
	return c
}

func hasQueue(c spec.Configuration, name string) bool {
	s, ok := c.Channels[name]
	return ok && cmp.Or(s.Kind, spec.Queue) == spec.Queue
}
