package management

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

// visibleDefinitions returns what the user sees of the selected virtual hosts. An export omits exclusive queues.
func (c *call) visibleDefinitions(export bool) (d rabbitmq.Definitions, err error) {
	declared, err := c.Queries.Declared(c.r.Context())
	if err != nil {
		return d, err
	}
	all := declared.Catalog()
	d.Users = []rabbitmq.UserDefinition{}
	d.Permissions = []rabbitmq.PermissionDefinition{}
	d.Queues = []rabbitmq.Resource{}
	d.Exchanges = []rabbitmq.Resource{}
	d.Bindings = []rabbitmq.Binding{}
	vhosts := map[string]bool{}
	seen := map[string]rabbitmq.Address{}
	for _, name := range slices.Sorted(maps.Keys(all.Channels)) {
		s := all.Channels[name]
		vhost := cmp.Or(cmp.Or(s.AMQP, &spec.AMQPSpec{}).VHost, c.Access.Home(name))
		if !c.matchesVHost(vhost) || !c.Access.Sees(c.identity, vhost, name) || export && all.Exclusive[name] {
			continue
		}
		vhosts[vhost] = true
		seen[name] = rabbitmq.AddressOf(vhost, name, s.Kind == spec.Exchange)
		if r := rabbitmq.ResourceOf(vhost, name, s); s.Kind != spec.Exchange {
			d.Queues = append(d.Queues, r)
		} else if rabbitmq.BuiltIn(r.Name) == "" {
			d.Exchanges = append(d.Exchanges, r)
		}
	}
	for _, l := range all.Links {
		if b, ok := rabbitmq.BindingOf(l, seen[l.Source], seen[l.Target]); ok {
			d.Bindings = append(d.Bindings, b)
		}
	}
	for _, name := range append(slices.Collect(maps.Keys(all.VHosts)), "/") {
		if c.matchesVHost(name) && c.Access.SeesAll(c.identity, name) {
			vhosts[name] = true
		}
	}
	d.Policies = []rabbitmq.PolicyDefinition{}
	for _, name := range slices.Sorted(maps.Keys(vhosts)) {
		addVHost(&d, name, all.VHosts[name])
	}
	for _, u := range declared.Users {
		d.Users = append(d.Users, rabbitmq.UserDefinition{Name: u.Name, Tags: userTagsOfRole(u.Role), Disabled: u.Disabled})
	}
	if c.vhost != "" && len(vhosts) == 0 {
		return d, notFoundError(c.vhost)
	}
	return d, nil
}

func addVHost(d *rabbitmq.Definitions, vhost string, s spec.VHostSpec) {
	v := rabbitmq.VHostDefinition{Name: vhost, DefaultQueueType: cmp.Or(s.DefaultQueueType, "classic")}
	v.Metadata.DefaultQueueType = v.DefaultQueueType
	d.VHosts = append(d.VHosts, v)
	for _, name := range slices.Sorted(maps.Keys(s.Policies)) {
		p := s.Policies[name]
		d.Policies = append(d.Policies, rabbitmq.PolicyDefinition{
			Name: name, VHost: vhost, Pattern: p.Pattern, ApplyTo: cmp.Or(p.ApplyTo, "all"), Priority: p.Priority, Definition: p.Definition,
		})
	}
	for _, user := range slices.Sorted(maps.Keys(s.Permissions)) {
		p := s.Permissions[user]
		d.Permissions = append(d.Permissions, rabbitmq.PermissionDefinition{User: user, VHost: vhost, Configure: p.Configure, Write: p.Write, Read: p.Read})
	}
}

func userTagsOfRole(role string) []string {
	switch role {
	case spec.RoleAdmin:
		return []string{"administrator"}
	case spec.RoleOperator, spec.RoleAuditor, spec.RoleMonitor:
		return []string{"monitoring"}
	}
	return []string{}
}

func toJSONObjects[T any](list []T) (items []object) {
	for _, one := range list {
		items = append(items, mergeStructFields(one, object{}))
	}
	return items
}

// allExchanges adds the predeclared exchanges of each virtual host.
func allExchanges(d rabbitmq.Definitions) []rabbitmq.Resource {
	for _, v := range d.VHosts {
		for _, name := range []string{"", "amq.direct", "amq.fanout", "amq.headers", "amq.match", "amq.topic"} {
			d.Exchanges = append(d.Exchanges, rabbitmq.Resource{
				Name: name, VHost: v.Name, Type: cmp.Or(rabbitmq.BuiltIn(name), spec.Direct), Durable: new(true), Arguments: json.RawMessage("{}"),
			})
		}
	}
	return d.Exchanges
}

func (c *call) exchanges() (any, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	return c.listResponse(toJSONObjects(allExchanges(d)), "name")
}

func (c *call) vhosts() (any, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	queues, err := c.readQueues(c.r.Context(), "")
	if err != nil {
		return nil, err
	}
	var items []object
	for _, v := range d.VHosts {
		var sum queueStats
		for i := range queues {
			if queues[i].VHost == v.Name {
				sum.add(queues[i].stats)
			}
		}
		items = append(items, mergeStructFields(v, sum.addDepthFields(object{"description": "", "tags": []string{}, "tracing": false, "cluster_state": object{c.Node: "running"}})))
	}
	return c.listResponse(items, "name")
}

func (c *call) policies() (any, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	foreign := func(p rabbitmq.PolicyDefinition) bool { return !c.Access.SeesAll(c.identity, p.VHost) }
	return c.listResponse(toJSONObjects(slices.DeleteFunc(d.Policies, foreign)), "name")
}

func (c *call) permissions() (any, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	if user := c.pathValue("user"); user != "" {
		if !slices.ContainsFunc(d.Users, func(u rabbitmq.UserDefinition) bool { return u.Name == user }) {
			return nil, notFoundError(user)
		}
		d.Permissions = slices.DeleteFunc(d.Permissions, func(p rabbitmq.PermissionDefinition) bool { return p.User != user })
	}
	return c.listResponse(toJSONObjects(d.Permissions), "user")
}

// exportDefinitions includes empty lists, because rabbitmqadmin 2 cannot decode definitions that lack one.
func (c *call) exportDefinitions() (any, error) {
	d, err := c.visibleDefinitions(true)
	if c.vhost != "" {
		d.VHosts = nil
		d.Users = nil
		d.Permissions = nil
	}
	return struct {
		Version string `json:"rabbit_version"`
		rabbitmq.Definitions
		Parameters []object `json:"parameters"`
	}{c.Compatible, d, []object{}}, err
}
