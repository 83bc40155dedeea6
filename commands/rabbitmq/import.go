package rabbitmq

import (
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// file is a parsed RabbitMQ definitions file, including the sections that are not imported and only produce warnings.
type file struct {
	Definitions
	singleVHostExport
	TopicPermissions []struct{ User, VHost, Exchange, Write, Read string } `json:"topic_permissions"`
	Parameters       []struct{ Component, Name string }                    `json:"parameters"`
	GlobalParameters []struct{ Name string }                               `json:"global_parameters"`
}

// singleVHostExport holds the top-level fields of an export of a single virtual host. The objects in such an export name no
// virtual host, and before RabbitMQ 4 these fields are absent.
type singleVHostExport struct {
	VHostName     string `json:"original_vhost_name"`
	VHostMetadata struct {
		DefaultQueueType string `json:"default_queue_type"`
	} `json:"metadata"`
	VHostLimits any `json:"limits"`
}

type converter struct {
	file
	vhostOverride      string // virtual host that replaces those of the file, or ""
	current            spec.Configuration
	result             spec.Configuration
	channelNameHolders Holders
	seenLinks          map[string]bool
	objectsByWarning   map[string][]string
	leftOut            []string
}

// Report says how the result of an import differs from the definitions.
type Report struct {
	Notes   []string // all that is omitted or changed, with the reasons
	LeftOut []string // the exchanges, queues and bindings that are missing, so that messages would not take their former routes
}

// Convert translates a RabbitMQ definitions file into a Leat configuration. vhost is as for Import.
func Convert(data []byte, vhost string) (spec.Configuration, Report, error) {
	made, report, err := Import(data, vhost, spec.Configuration{})
	if made.Channels != nil && !needsVHosts(made) { // without channels, it may be the file's only section
		made.VHosts = nil // only an administrator could apply the section
	}
	return made, report, err
}

// needsVHosts reports whether a virtual host has settings, or has no channel, so that it exists only if it is declared.
func needsVHosts(c spec.Configuration) bool {
	implied := map[string]bool{"/": true}
	for _, channel := range c.Channels {
		implied[channel.AMQP.VHost] = true
	}
	for name, v := range c.VHosts {
		if !implied[name] || v.DefaultQueueType != "" || len(v.Permissions)+len(v.Policies) > 0 {
			return true
		}
	}
	return false
}

// definitionsOptions accept what encoding/json accepts, but give errors that have the path of their field.
var definitionsOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))

// Import converts a RabbitMQ definitions file into additions to the current configuration. Existing channels keep their
// settings, and existing users keep their roles. If vhost is set, everything except users and permissions is imported
// into that virtual host. Otherwise an export of a single virtual host is imported into the host that it names.
func Import(data []byte, vhost string, current spec.Configuration) (spec.Configuration, Report, error) {
	c := converter{vhostOverride: vhost, current: current, channelNameHolders: Holders{}, seenLinks: map[string]bool{}, objectsByWarning: map[string][]string{}}
	if err := jsonv2.Unmarshal(data, &c.file, definitionsOptions); err != nil {
		return c.result, Report{}, err
	}
	if c.Queues == nil && c.Exchanges == nil && c.Bindings == nil && c.Policies == nil && c.VHosts == nil && c.Users == nil && c.Permissions == nil {
		return c.result, Report{}, errors.New("the file has no queues, exchanges, bindings, policies, virtual hosts, users or permissions")
	}
	c.result.Channels = map[string]spec.ChannelSpec{}
	c.result.VHosts = map[string]spec.VHostSpec{}
	c.channelNameHolders.Add(current.Channels)
	for _, l := range current.Links {
		c.seenLinks[l.Name()] = true
	}
	c.importSingleVHost()
	if vhost == "" {
		c.importVHosts()
		c.importUsers()
	}
	c.importPolicies()
	c.channelNameHolders.Reserve(maps.Keys(current.VHosts))
	c.channelNameHolders.Reserve(maps.Keys(c.result.VHosts))
	for _, e := range c.Exchanges {
		c.importExchange(e)
	}
	for _, q := range c.Queues {
		c.importQueue(q)
	}
	for _, b := range c.Bindings {
		c.importBinding(b)
	}
	c.resolveFallbacks()
	for _, p := range c.Parameters {
		c.warn(p.Component+" has no equivalent", "parameter "+p.Name)
	}
	for _, p := range c.GlobalParameters {
		c.warn("has no equivalent", "global parameter "+p.Name)
	}
	if len(c.result.Channels) == 0 && c.Queues == nil && c.Exchanges == nil {
		c.result.Channels = nil // omit the empty section, which would delete all channels if applied with the prune option
	}
	return c.result, Report{Notes: c.warnings(), LeftOut: slices.Compact(c.leftOut)}, nil
}

// warn records a warning about something that is lost or converted in the import.
func (c *converter) warn(text, about string) {
	c.objectsByWarning[text] = append(c.objectsByWarning[text], about)
}

// leaveOut records why the import lacks an exchange, a queue or a binding.
func (c *converter) leaveOut(reason, about string) {
	c.warn(reason, about)
	c.leftOut = append(c.leftOut, about)
}

// warnings returns one line per warning, with all the objects that it applies to.
func (c *converter) warnings() (lines []string) {
	for _, text := range slices.Sorted(maps.Keys(c.objectsByWarning)) {
		lines = append(lines, strings.Join(slices.Compact(c.objectsByWarning[text]), ", ")+": "+text)
	}
	return lines
}

func (c *converter) address(vhost, name string, exchange bool) Address {
	return Address{c.targetVHost(vhost), name, exchange}
}

// targetVHost returns the virtual host to import an object into, given the one that it names, which may be empty.
func (c *converter) targetVHost(vhost string) string {
	return cmp.Or(c.vhostOverride, vhost, c.VHostName, "/")
}

// warningLabel describes an object for use in warnings.
func warningLabel(noun, name, vhost string) string {
	if Prefix(vhost) == "" {
		return noun + " " + name
	}
	return noun + " " + name + " in " + vhost
}

func (a Address) warningLabel() string { return warningLabel(a.resourceKind(), a.Name, a.VHost) }

// ExchangeType returns the type by which an exchange routes, or "" if Leat has no such type.
func ExchangeType(declared string, arguments map[string]any) string {
	if declared == delayedExchangeType {
		declared, _ = arguments[delayedTypeKey].(string)
	}
	if !slices.Contains([]string{spec.Direct, spec.Fanout, spec.Topic, spec.Headers}, declared) {
		return ""
	}
	return declared
}

const delayedExchangeType = "x-delayed-message"

func (c *converter) importExchange(e Resource) {
	at := c.address(e.VHost, e.Name, true)
	arguments := ParseArguments(e.Arguments)
	of := ExchangeType(e.Type, arguments)
	if of == "" {
		c.leaveOut("type "+e.Type+" has no equivalent, and neither have its bindings", at.warningLabel())
		return
	}
	if of == e.Type {
		delete(arguments, delayedTypeKey)
	}
	e.Type = of
	if e.Name != "" {
		c.addChannel(at, e, arguments)
	}
}

func (c *converter) importQueue(q Resource) {
	at := c.address(q.VHost, q.Name, false)
	arguments := map[string]any{}
	maps.Copy(arguments, ParseArguments(q.Arguments))
	if _, known := queueTypes[q.Type]; !known {
		q.Type = ""
	}
	if !q.AutoDelete && (q.Durable == nil || *q.Durable) {
		q.Type = cmp.Or(q.Type, c.ensureVHost(at.VHost).DefaultQueueType)
	}
	if arguments[queueTypeKey] == nil && cmp.Or(q.Type, classic) != classic {
		arguments[queueTypeKey] = q.Type
	}
	s := argumentParser{arguments: maps.Clone(arguments)}
	s.translateQueue(at.VHost)
	for _, invalid := range s.invalid {
		c.warn(invalid.Name+" was left out: "+invalid.Rule, at.warningLabel())
	}
	for name := range s.arguments { // addChannel warns about those with the prefix
		if !strings.HasPrefix(name, "x-") && !slices.Contains(ignoredKeys, name) {
			c.warn(name+" has no equivalent", at.warningLabel())
		}
	}
	q.Type = ""
	c.addChannel(at, q, arguments)
}

// addChannel adds a channel without the effects of policies, which are added when the configuration is applied.
func (c *converter) addChannel(at Address, r Resource, arguments map[string]any) {
	name, exists := c.channelNameHolders.Resolve(at)
	switch {
	case exists && c.channelNameHolders[name].VHost != "":
		first, merged := c.result.Channels[name]
		if merged && c.vhostOverride != "" && (first.Type != r.Type || !bytes.Equal(first.AMQP.Arguments, encodeArguments(arguments))) {
			c.leaveOut("was left out, because another of this name has other settings", warningLabel(at.resourceKind(), r.Name, cmp.Or(r.VHost, "/")))
		}
		return
	case len(at.Name) > eventstore.MaxLabel || !eventstore.IsName(name) || !eventstore.IsName(at.VHost):
		c.leaveOut("was left out, because a channel cannot have this name", fmt.Sprintf("%s %q", at.resourceKind(), name))
		return
	case !eventstore.IsName(at.preferredName()):
		c.warn("is the channel "+name+", because a channel cannot have its usual name", at.warningLabel())
	case name == at.Qualified():
		c.warn("is the channel "+name+", because its usual name is taken", at.warningLabel())
	}
	for _, warning := range Warnings(at.Exchange, arguments) {
		c.warn(strings.TrimPrefix(warning, "x-"), at.warningLabel())
	}
	t := VHost{}.Translate(Declaration{Address: at, Arguments: arguments, AutoDelete: r.AutoDelete})
	made := spec.ChannelSpec{Kind: t.Kind, Type: r.Type, Policy: t.Settings}
	if exists {
		made = c.current.Channels[name]
	}
	made.AMQP = &spec.AMQPSpec{VHost: at.VHost, AutoDelete: r.AutoDelete, Internal: r.Internal}
	if r.Durable != nil && !*r.Durable {
		made.AMQP.Durable = r.Durable
	}
	made.AMQP.Arguments = encodeArguments(arguments)
	c.result.Channels[name] = made
	c.channelNameHolders[name] = Holder{at.VHost, at.Exchange, true}
}

// encodeArguments returns nil if there are none.
func encodeArguments(arguments map[string]any) (text json.RawMessage) {
	if len(arguments) > 0 {
		text, _ = json.Marshal(arguments) // cannot fail: the values were decoded from JSON
	}
	return text
}

// resolveFallbacks resolves the dead-letter or alternate exchange of each imported channel to a Leat channel name. Call it
// after all channels have been named.
func (c *converter) resolveFallbacks() {
	for _, name := range slices.Sorted(maps.Keys(c.result.Channels)) {
		made := c.result.Channels[name]
		d := DeclarationOf(made.AMQP.VHost, name, made)
		to := VHost{}.Translate(d).Fallback
		fallback, exists := c.channelNameHolders.Resolve(to)
		if to.Name == "" || !eventstore.IsName(fallback) {
			continue
		}
		made.AMQP.Fallback = fallback
		if !exists {
			c.channelNameHolders[fallback] = Holder{VHost: to.VHost, Exchange: to.Exchange}
			c.warn("is connected to "+to.warningLabel()+" once a client declares that", d.warningLabel())
		}
	}
}

// bindingEndpoint returns the channel for a binding's source or destination. It adds a built-in exchange on first use, because
// RabbitMQ's exports do not list those.
func (c *converter) bindingEndpoint(at Address) (string, bool) {
	if _, exists := c.channelNameHolders.Resolve(at); !exists && at.Exchange && BuiltIn(at.Name) != "" {
		c.addChannel(at, Resource{Type: BuiltIn(at.Name)}, nil)
	}
	return c.channelNameHolders.Resolve(at)
}

func (c *converter) importBinding(b Binding) {
	if b.Source == "" { // skip bindings from the default exchange, which every queue has implicitly
		return
	}
	about := warningLabel("binding", b.Source+" -> "+b.Destination, b.VHost)
	source, hasSource := c.bindingEndpoint(c.address(b.VHost, b.Source, true))
	target, hasTarget := c.bindingEndpoint(c.address(b.VHost, b.Destination, b.DestinationType == "exchange"))
	if !hasSource || !hasTarget {
		c.leaveOut("was left out, because one end is missing", about)
		return
	}
	match, err := Match(cmp.Or(c.result.Channels[source].Type, c.current.Channels[source].Type), b.RoutingKey, b.Arguments)
	if err != nil {
		c.leaveOut("was left out: "+err.Error(), about)
		return
	}
	match = Keyed(match, c.channelNameHolders[source].VHost, b.RoutingKey)
	// Omit default values.
	match.Type = ""
	match.Mode = strings.TrimPrefix(match.Mode, spec.AllHeaders)
	if made := (spec.LinkSpec{Source: source, Target: target, Match: match}); !c.seenLinks[made.Name()] {
		c.result.Links = append(c.result.Links, made)
		c.seenLinks[made.Name()] = true
	}
}

// Keyed adds the routing key of a fanout or headers binding to its match, so that bindings with different keys become
// separate links. It skips this if vhost is "", because such an exchange may have older bindings whose keys were never
// stored, so all its keys share one link. Keys also share a link in headers exchanges from release 1.1.0, which lack
// the attribute "keyed".
func Keyed(m spec.Match, vhost, key string) spec.Match {
	if m.Pattern == nil && vhost != "" && key != "" {
		m.Pattern = &key
	}
	return m
}
