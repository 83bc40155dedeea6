package rabbitmq

import (
	"cmp"
	"maps"
	"slices"

	"leat/commands/internal/check"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Operation is one of RabbitMQ's three kinds of permission.
type Operation int

// The operations.
const (
	Configure Operation = iota
	Write
	Read
)

func (o Operation) String() string { return [...]string{"configure", "write", "read"}[o] }

// VHost is a virtual host with its patterns compiled. The zero value is an undeclared one.
type VHost struct {
	Revision         domain.Position
	defaultQueueType string
	permissions      map[string][3]Pattern // by user and Operation
	policies         []policy              // sorted by descending priority
}

// NewVHost validates and compiles a virtual host. After an error the result has the valid parts.
func NewVHost(name string, s spec.VHostSpec) (VHost, error) {
	var f check.Faults
	f.Name("name", name)
	v := VHost{defaultQueueType: s.DefaultQueueType, permissions: map[string][3]Pattern{}}
	if _, known := queueTypes[v.QueueType()]; !known {
		f.Invalid(-1, "defaultQueueType", "must be classic, quorum or stream")
	}
	for user, p := range s.Permissions {
		f.Label("permissions", user)
		patterns := [3]Pattern{matchNothing, matchNothing, matchNothing}
		for op, text := range []string{p.Configure, p.Write, p.Read} {
			if pattern, err := Compile(text); err != nil {
				f.Invalid(-1, "permissions."+user+"."+Operation(op).String(), "%v", err)
			} else if text != "" {
				patterns[op] = pattern
			}
		}
		v.permissions[user] = patterns
	}
	for _, name := range slices.Sorted(maps.Keys(s.Policies)) {
		f.Name("policies", name)
		if p, invalid := newPolicy(name, s.Policies[name]); invalid != nil {
			f.Invalid(-1, "policies."+name+"."+invalid.Name, "%s", invalid.Rule)
		} else {
			v.policies = append(v.policies, p)
		}
	}
	slices.SortStableFunc(v.policies, func(a, b policy) int { return cmp.Compare(b.priority, a.priority) })
	return v, f.Err()
}

// QueueType returns the type of durable queues that are declared without one.
func (v VHost) QueueType() string { return cmp.Or(v.defaultQueueType, classic) }

// Admits reports whether a user has a permission here, even one that matches nothing.
func (v VHost) Admits(user string) bool {
	_, ok := v.permissions[user]
	return ok
}

// Permits reports whether a user may do something with a queue or an exchange. "" is the default exchange.
func (v VHost) Permits(user string, op Operation, name string) bool {
	patterns, ok := v.permissions[user]
	return ok && patterns[op](cmp.Or(name, "amq.default"))
}
