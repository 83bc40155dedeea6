package access

import (
	"context"
	"maps"
	"slices"

	"leat/commands/rabbitmq"
	"leat/queries"
)

func compileVHosts(list []queries.VHost) map[string]rabbitmq.VHost {
	vhosts := make(map[string]rabbitmq.VHost, len(list))
	for _, v := range list {
		compiled, _ := rabbitmq.NewVHost(v.Name, v.VHostSpec) // validated when stored; an invalid pattern would permit nothing
		compiled.Revision = v.Revision
		vhosts[v.Name] = compiled
	}
	return vhosts
}

// VHost returns a virtual host as of the last refresh.
func (g *Guard) VHost(name string) rabbitmq.VHost { return g.snapshot.Load().vhosts[name] }

// OmitsVHost reports whether, as of the last refresh, a virtual host other than / is declared, and this one is not.
func (g *Guard) OmitsVHost(name string) bool {
	vhosts := g.snapshot.Load().vhosts
	if _, declared := vhosts[name]; declared {
		return false
	}
	_, root := vhosts["/"]
	return len(vhosts) > 1 || len(vhosts) == 1 && !root
}

// StaysExcluded is like Excluded, but refreshes before it says so, because another broker may just have granted a permission.
func (g *Guard) StaysExcluded(ctx context.Context, id Identity, vhost string) bool {
	return g.Excluded(id, vhost) && (g.refreshThrottled(ctx) != nil || g.Excluded(id, vhost))
}

// Home returns the virtual host whose permissions apply to a channel that has no recorded virtual host.
func (g *Guard) Home(channel string) string {
	return rabbitmq.Home(channel, maps.Keys(g.snapshot.Load().vhosts))
}

// Member reports whether the identity is valid and has a permission in a virtual host.
func (g *Guard) Member(id Identity, vhost string) bool {
	return g.hasVHostPermission(id, vhost, rabbitmq.VHost.Admits)
}

// Permits reports whether the identity is valid and its permission in a virtual host allows an operation.
func (g *Guard) Permits(id Identity, op rabbitmq.Operation, at rabbitmq.Address) bool {
	return g.hasVHostPermission(id, at.VHost, func(v rabbitmq.VHost, user string) bool { return v.Permits(user, op, at.Name) })
}

func (g *Guard) hasVHostPermission(id Identity, vhost string, holds func(v rabbitmq.VHost, user string) bool) bool {
	s := g.snapshot.Load()
	v, declared := s.vhosts[vhost]
	if !declared {
		return false
	}
	if _, err := s.authenticatedUser(id, g.databaseNow()); err != nil {
		return false
	}
	if id.mappedClaims == nil {
		return holds(v, id.User)
	}
	return slices.ContainsFunc(id.mappedClaims, func(claim string) bool {
		return slices.ContainsFunc(s.usersByClaim[claim], func(u *user) bool { return holds(v, u.Name) })
	})
}
