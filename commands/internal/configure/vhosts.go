package configure

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/policy"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// policyResolver computes the effects of RabbitMQ policies on channels.
type policyResolver struct {
	currentCatalog
	channelNameHolders        rabbitmq.Holders
	currentVHosts, nextVHosts map[string]rabbitmq.VHost
}

func (d currentCatalog) newPolicyResolver() policyResolver {
	g := policyResolver{currentCatalog: d, channelNameHolders: rabbitmq.Holders{}, currentVHosts: compileVHostPolicies(d.VHosts)}
	g.nextVHosts = maps.Clone(g.currentVHosts)
	g.channelNameHolders.Add(d.Channels)
	g.channelNameHolders.Reserve(maps.Keys(d.VHosts))
	return g
}

func compileVHostPolicies(vhosts map[string]spec.VHostSpec) map[string]rabbitmq.VHost {
	compiled := map[string]rabbitmq.VHost{}
	for name, s := range vhosts {
		compiled[name], _ = rabbitmq.NewVHost(name, s) // errors are reported later, when the virtual host change is applied
	}
	return compiled
}

func vhostOf(s spec.ChannelSpec) string { return cmp.Or(s.AMQP, &spec.AMQPSpec{}).VHost }

// withPolicies returns the configuration with its RabbitMQ policies applied. It includes unlisted channels that the
// policies change, and the links to alternate exchanges.
func (d currentCatalog) withPolicies(before appliedConfig, c spec.Configuration, prune bool) spec.Configuration {
	g := d.newPolicyResolver()
	maps.Copy(g.nextVHosts, compileVHostPolicies(c.VHosts))
	if prune {
		for it := range before.managedItems(d) {
			if _, listed := c.VHosts[it.Name]; it.Kind == kindVHost && c.VHosts != nil && !listed {
				delete(g.nextVHosts, it.Name)
			} else if _, listed := c.Channels[it.Name]; it.Kind == kindChannel && c.Channels != nil && !listed {
				delete(g.channelNameHolders, it.Name)
			}
		}
	}
	g.channelNameHolders.Add(c.Channels)
	g.channelNameHolders.Reserve(maps.Keys(c.VHosts))
	channels := make(map[string]spec.ChannelSpec, len(c.Channels))
	for name, s := range c.Channels {
		channels[name] = g.channelWithPolicy(name, s)
	}
	for name, s := range d.Channels {
		vhost := vhostOf(s)
		if _, listed := channels[name]; listed || vhost == "" || c.VHosts == nil || !g.channelNameHolders[name].Live {
			continue
		}
		if moved := g.switchPolicies(name, s, g.currentVHosts[vhost], g.nextVHosts[vhost]); moved != s {
			channels[name] = moved
		}
	}
	c.Channels = channels
	c.Links = slices.Concat(c.Links, g.alternateExchangeLinks(c))
	return c
}

// alternateExchangeLinks returns the links that lead from the existing exchanges of c to their alternate exchanges, unless c lists them.
// A new exchange, or one whose alternate exchange changes, gets its link from leat_core.connect_fallbacks.
func (g policyResolver) alternateExchangeLinks(c spec.Configuration) (links []spec.LinkSpec) {
	listed := map[string]bool{}
	for _, s := range c.Links {
		listed[g.linkName(c, s)] = true
	}
	for name, s := range c.Channels {
		link, ok := g.alternateExchangeLink(name)
		if !ok || listed[link.Name()] || vhostOf(s) != "" && s.AMQP.Fallback != link.Target {
			continue
		}
		from, to := vhostOf(g.Channels[name]), g.channelNameHolders[link.Target]
		if to.Live && (from == "" || to.VHost == "" || to.VHost == from) {
			links = append(links, link)
		}
	}
	return links
}

// alternateExchangeLink returns the link that Leat makes for an existing channel, if that is an exchange with an alternate exchange.
func (d currentCatalog) alternateExchangeLink(name string) (link spec.LinkSpec, ok bool) {
	s := d.Channels[name]
	if s.Kind != spec.Exchange || s.AMQP == nil || s.AMQP.Fallback == "" {
		return link, false
	}
	return spec.LinkSpec{Source: name, Target: s.AMQP.Fallback, Match: spec.Match{Type: spec.MatchUnmatched}}, true
}

// channelWithPolicy returns a channel from the file with its RabbitMQ policy applied, which overrides the file's settings.
func (g policyResolver) channelWithPolicy(name string, s spec.ChannelSpec) spec.ChannelSpec {
	live, exists := g.Channels[name]
	vhost := cmp.Or(vhostOf(s), vhostOf(live))
	if vhost == "" {
		return s
	}
	if exists && vhostOf(live) == vhost { // an existing channel keeps its AMQP attributes
		s.AMQP = g.switchPolicies(name, live, g.currentVHosts[vhost], rabbitmq.VHost{}).AMQP
	}
	s = g.switchPolicies(name, s, rabbitmq.VHost{}, g.nextVHosts[vhost])
	if cmp.Or(s.Kind, spec.Queue) == spec.Queue && s.Policy.DeadLetterTo == nil && g.channelNameHolders[s.AMQP.Fallback].Live {
		s.Policy.DeadLetterTo = &s.AMQP.Fallback
	}
	return s
}

// switchPolicies switches a channel from one set of RabbitMQ policies to another, changing only the settings in which they
// differ.
func (g policyResolver) switchPolicies(name string, s spec.ChannelSpec, from, to rabbitmq.VHost) spec.ChannelSpec {
	d := rabbitmq.DeclarationOf(s.AMQP.VHost, name, s)
	d.Exclusive = g.Exclusive[name]
	was, is := from.Translate(d), to.Translate(d)
	if was.Policy == "" && is.Policy == "" {
		return s
	}
	defaults := g.withChannelDefaults(spec.ChannelSpec{Kind: s.Kind, Mode: s.Mode, AMQP: s.AMQP}).Policy
	s.Policy = is.Settings.Or(defaults).Without(was.Settings.Or(defaults)).Or(s.Policy)
	if was.PolicyArguments != is.PolicyArguments {
		s.AMQP = new(*s.AMQP)
		s.AMQP.PolicyArguments = append([]byte(nil), is.PolicyArguments...)
	}
	if was.Fallback == is.Fallback {
		return s
	}
	s.AMQP = new(*s.AMQP)
	s.AMQP.Fallback = ""
	s.Policy.DeadLetterTo = nil
	if is.Fallback.Name != "" {
		var exists bool
		if s.AMQP.Fallback, exists = g.channelNameHolders.Resolve(is.Fallback); exists && !d.Exchange {
			s.Policy.DeadLetterTo = &s.AMQP.Fallback
		}
	}
	return s
}

func (c *planExecutor) applyVHost(ctx context.Context, action string, change *spec.Change) error {
	command := catalog.DeleteVHost(change.Name)
	if s := c.desired.VHosts[change.Name]; action != spec.ActionDelete {
		if _, err := rabbitmq.NewVHost(change.Name, s); err != nil {
			return err
		}
		if err := checkExpectations(s.Expectations); err != nil {
			return err
		}
		command = catalog.DeclareVHost(change.Name, s)
	}
	_, err := c.Change(ctx, c.actor, command)
	return err
}

func checkExpectations(all map[string]spec.VHostExpectation) error {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !eventstore.IsName(name) {
			return invalidFieldError("expectations", eventstore.NameRule)
		}
		e := all[name]
		var f check.Faults
		if _, err := rabbitmq.Compile(e.Pattern); err != nil {
			f.Invalid(-1, "pattern", "%v", err)
		} else if e.Pattern == "" { // a forgotten pattern would silence all queues
			f.Invalid(-1, "pattern", `must be given; ".*" matches all queues`)
		}
		policy.Check(&f, policy.PatchOf(spec.PolicyPatch{ExpectedAlerts: &e.ExpectedAlerts, ExpectedWait: &e.ExpectedWait}))
		if err := f.Err(); err != nil {
			return renameFields(err, func(field string) string { return "expectations." + name + "." + field })
		}
	}
	return nil
}

// updateAMQPAttributes updates an existing channel's virtual host, or its dead-letter or alternate exchange.
func (c *planExecutor) updateAMQPAttributes(ctx context.Context, name string) error {
	s := c.desired.Channels[name]
	live, exists := c.current.Channels[name]
	if !exists || vhostOf(s) == "" || vhostOf(s) == vhostOf(live) && s.AMQP.Fallback == live.AMQP.Fallback {
		return nil
	}
	a, err := checkAMQP(name, s)
	if err != nil {
		return err
	}
	attributes, err := json.Marshal(a)
	if err == nil {
		_, err = c.Change(ctx, c.actor, catalog.AlterAMQP(name, attributes))
	}
	return err
}

// policyChange returns the change that gives a channel its desired settings. It includes the arguments from AMQP policies,
// because only both together say whether the limit is new, and which messages it drops.
func (c *planExecutor) policyChange(name string) (catalog.Change, error) {
	s := c.desired.Channels[name]
	alter := catalog.AlterChannel{Name: name, Patch: policy.PatchOf(c.current.withChannelDefaults(s).Policy)}
	if vhostOf(s) == "" || vhostOf(s) != vhostOf(c.current.Channels[name]) {
		return alter, nil
	}
	a, err := checkAMQP(name, s)
	return catalog.AlterAMQPChannel{AlterChannel: alter, PolicyArguments: a.PolicyArguments}, err
}

// keepRetries names the retry settings of each existing queue that joins a virtual host, where other defaults apply.
func (d currentCatalog) keepRetries(channels map[string]spec.ChannelSpec) {
	for name, s := range channels {
		if live, exists := d.Channels[name]; exists && live.AMQP == nil && s.AMQP != nil {
			has := d.WithDefaults(live)
			s.Policy = s.Policy.Or(spec.PolicyPatch{MaxDeliveries: has.MaxDeliveries, Retry: has.Retry})
			channels[name] = s
		}
	}
}

// Amend calls edit with the current configuration, and applies the partial configuration that it returns, in one
// transaction. This counts as a manual change, not as an applied configuration file. Amend uses only the request's
// Reader, Actor and Force fields.
func Amend(ctx context.Context, d catalog.Declarations, how Request, edit func(spec.Configuration) (spec.Configuration, error)) error {
	return catalog.Together(ctx, d, func(tx pgx.Tx, d catalog.Declarations) error {
		stored, err := how.Reader.CatalogTx(ctx, tx)
		if err != nil {
			return err
		}
		to, err := edit(stored.Configuration)
		if err != nil {
			return err
		}
		now := currentCatalog{stored}
		now.keepRetries(to.Channels)
		changes, wanted := now.plan(appliedConfig{}, to, false)
		if err := now.newExecutor(tx, d, wanted, how).applyChanges(ctx, changes); err != nil {
			return err
		}
		return rejectedChangesError(changes)
	})
}
