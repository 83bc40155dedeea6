package access

// This file decides which channels a user with restricted rights can see. A channel is visible if the user has a right
// that matches its name, or a permission in its virtual host. AMQP, the management API and the metrics use these
// functions. The HTTP API tests rights by name with Check.

import (
	"cmp"
	"slices"
	"strings"

	"leat/api"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Sees reports whether the identity may know that a channel exists, and see its settings and counts. vhost is the
// virtual host stored with the channel, or "" if it has none.
func (g *Guard) Sees(id Identity, vhost, channel string) bool {
	if g.Check(id, OnChannel, channel) == nil {
		return true
	}
	if vhost == "" {
		vhost = g.Home(channel)
	}
	return g.Member(id, vhost)
}

// SeesAll reports whether the identity sees everything in a virtual host, including its policies.
func (g *Guard) SeesAll(id Identity, vhost string) bool {
	return g.Member(id, vhost) || g.Check(id, OnChannel, "") == nil
}

// SeesFrom reports whether a client may know that a channel exists. The from parameter is the virtual host that the
// client is connected to, and vhost is the one stored with the channel, if any.
//
// A channel with no stored virtual host is assigned to one by its name prefix, but virtual hosts with a shorter prefix
// can address it too. Permissions in those virtual hosts would match the name and allow everything, so their members
// see the channel only if they have configure, publish and consume rights on it.
func (g *Guard) SeesFrom(id Identity, from, vhost, channel string) bool {
	if !g.Member(id, from) {
		return g.Check(id, OnChannel, channel) == nil
	}
	return vhost == from || vhost == "" && g.Home(channel) == from ||
		cmp.Or(g.Check(id, Configure, channel), g.Check(id, Publish, channel), g.Check(id, Consume, channel)) == nil
}

// Excluded reports whether the identity may not even enter a virtual host: it has no permission there, and no right on a
// name with its prefix. While no virtual host is declared, every user can connect.
func (g *Guard) Excluded(id Identity, vhost string) bool {
	s := g.snapshot.Load()
	if len(s.vhosts) == 0 || g.Open() || g.Member(id, vhost) {
		return false
	}
	u := s.user(id)
	return u == nil || u.globalRights&OnChannel == 0 && !slices.ContainsFunc(u.permissions, func(p permission) bool {
		return matchesUnderPrefix(p.pattern.String(), rabbitmq.Prefix(vhost))
	})
}

// matchesUnderPrefix reports whether a topic pattern matches some name with this prefix, which is empty or ends with a dot.
func matchesUnderPrefix(pattern, prefix string) bool {
	for prefix != "" {
		word, rest, more := strings.Cut(pattern, ".")
		first, others, _ := strings.Cut(prefix, ".")
		if word == "#" {
			return true
		} else if !more || word != "*" && word != first {
			return false
		}
		pattern = rest
		prefix = others
	}
	return true
}

// SeesAllMetrics reports whether the identity gets the metrics of all channels, or only of those that it sees. A user who could
// see none is refused, so that a monitoring system with the wrong role fails instead of watching nothing.
func (g *Guard) SeesAllMetrics(id Identity) (bool, error) {
	if g.Check(id, Monitor, "") == nil || g.Check(id, OnChannel, "") == nil {
		return true, nil
	}
	s := g.snapshot.Load()
	if u, err := s.authenticatedUser(id, g.databaseNow()); err != nil || len(u.permissions) > 0 {
		return false, err
	}
	for vhost := range s.vhosts {
		if g.Member(id, vhost) {
			return false, nil
		}
	}
	return false, domain.NewError(api.Forbidden, "The user %s has no permission on any channel. To get all metrics, it needs the role %s.", id.User, spec.RoleMonitor)
}
