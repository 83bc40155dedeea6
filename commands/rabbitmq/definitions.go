package rabbitmq

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// definitions are the parts of the file that Convert reads.
type definitions struct {
	Queues    []named   `json:"queues"`
	Exchanges []named   `json:"exchanges"`
	Bindings  []binding `json:"bindings"`
	Policies  []policy  `json:"policies"`
	Users     []struct {
		Name string `json:"name"`
		Tags any    `json:"tags"` // a list, or text with commas
	} `json:"users"`
	Permissions []struct {
		User      string `json:"user"`
		VHost     string `json:"vhost"`
		Configure string `json:"configure"`
		Write     string `json:"write"`
		Read      string `json:"read"`
	} `json:"permissions"`
	TopicPermissions []any `json:"topic_permissions"`
	Parameters       []struct {
		Component string `json:"component"`
		Name      string `json:"name"`
	} `json:"parameters"`
}

// named is a queue or an exchange.
type named struct {
	Name       string         `json:"name"`
	VHost      string         `json:"vhost"`
	Type       string         `json:"type"`
	Durable    *bool          `json:"durable"`
	Internal   bool           `json:"internal"`
	AutoDelete bool           `json:"auto_delete"`
	Arguments  map[string]any `json:"arguments"`
}

type binding struct {
	Source      string                     `json:"source"`
	VHost       string                     `json:"vhost"`
	Destination string                     `json:"destination"`
	To          string                     `json:"destination_type"`
	RoutingKey  string                     `json:"routing_key"`
	Arguments   map[string]json.RawMessage `json:"arguments"`
	alternate   bool                       // leads to the alternate exchange
}

type policy struct {
	Name       string         `json:"name"`
	VHost      string         `json:"vhost"`
	Pattern    string         `json:"pattern"`
	ApplyTo    string         `json:"apply-to"`
	Priority   int            `json:"priority"`
	Definition map[string]any `json:"definition"`
}

// address tells a queue or an exchange from all others.
type address struct{ kind, vhost, name string }

const (
	queue    = "queue"
	exchange = "exchange"
)

type converter struct {
	definitions
	made  spec.Configuration
	names map[address]string // of channels
	taken map[string]bool    // names of channels, and links
	notes map[string][]string
}

// Convert returns a configuration, and what the definitions have that Leat does not.
func Convert(data []byte) (spec.Configuration, []string, error) {
	c := converter{names: map[address]string{}, taken: map[string]bool{}, notes: map[string][]string{}}
	if err := json.Unmarshal(bytes.TrimPrefix(data, []byte("\uFEFF")), &c.definitions); err != nil {
		return c.made, nil, fmt.Errorf("read the definitions: %w", err)
	}
	if c.Queues == nil && c.Exchanges == nil {
		return c.made, nil, fmt.Errorf("read the definitions: there are no queues and no exchanges")
	}
	c.made.Channels = map[string]spec.ChannelSpec{}
	for _, q := range c.Queues { // dead letters may lead to any of them
		c.name(address{queue, q.VHost, q.Name})
	}
	for _, e := range c.Exchanges {
		c.exchange(e)
	}
	for _, b := range c.Bindings { // they create the built-in exchanges, which may take dead letters
		c.link(b)
	}
	for _, q := range c.Queues {
		c.queue(q)
	}
	c.users()
	for _, p := range c.Parameters {
		c.note(p.Component+" has no equivalent", "parameter "+p.Name)
	}
	if len(c.TopicPermissions) > 0 {
		c.note("have no equivalent", "topic permissions")
	}
	return c.made, c.told(), nil
}

// note says what gets lost, or has another form in Leat.
func (c *converter) note(text, about string) {
	if !slices.Contains(c.notes[text], about) {
		c.notes[text] = append(c.notes[text], about)
	}
}

// told returns one line for each note, however many things it is about.
func (c *converter) told() (lines []string) {
	const most = 5
	for _, text := range slices.Sorted(maps.Keys(c.notes)) {
		about := c.notes[text]
		list := strings.Join(about[:min(most, len(about))], ", ")
		if more := len(about) - most; more > 0 {
			list += fmt.Sprintf(" and %d more", more)
		}
		lines = append(lines, list+": "+text)
	}
	return lines
}

// name returns the channel of a queue or an exchange, or "" if it has none. In RabbitMQ, each vhost has names of its own,
// and so have queues and exchanges.
func (c *converter) name(of address) string {
	if name, ok := c.names[of]; ok {
		return name
	}
	name := Prefix(of.vhost) + of.name
	if of.kind == exchange {
		name += ExchangeSuffix
	}
	if !eventstore.IsName(name) || c.taken[name] {
		c.note("was left out, because a channel cannot have this name, or another one has it", fmt.Sprintf("%s %q", of.kind, name))
		name = ""
	}
	if name != "" && of.kind == exchange {
		c.note("has .exchange after its name, because queues and exchanges share their names in Leat", "exchange "+of.name)
	}
	c.names[of], c.taken[name] = name, true
	return name
}

func (c *converter) channel(of address, made spec.ChannelSpec) {
	if name := c.name(of); name != "" {
		c.made.Channels[name] = made
	}
}

// exchangeTypes are the types that both have.
var exchangeTypes = []string{commands.Direct, commands.Fanout, commands.Topic, commands.Headers}

func (c *converter) exchange(e named) {
	of := e.Type
	if delayed, ok := e.Arguments["x-delayed-type"].(string); ok {
		of = delayed
		c.note("delayed messages need no plugin: publish with a delay", "exchange "+e.Name)
	}
	if !slices.Contains(exchangeTypes, of) {
		c.note("type "+of+" has no equivalent, and neither have its bindings", "exchange "+e.Name)
		return
	}
	fallback := ""
	to, ok := e.Arguments["alternate-exchange"].(string)
	if !ok {
		to, ok = c.policyOf(e, "exchanges")["alternate-exchange"].(string)
	}
	if ok {
		fallback = Prefix(e.VHost) + to + ExchangeSuffix
		c.Bindings = append(c.Bindings, binding{Source: e.Name, VHost: e.VHost, Destination: to, To: exchange, alternate: true})
	}
	if of != e.Type {
		delete(e.Arguments, "x-delayed-type")
	}
	c.channel(address{exchange, e.VHost, e.Name}, spec.ChannelSpec{Kind: commands.Exchange, Type: of, AMQP: e.attributes(fallback)})
}

// link makes a link of a binding.
func (c *converter) link(b binding) {
	from := address{exchange, b.VHost, b.Source}
	if of := BuiltIn(b.Source); of != "" && c.names[from] == "" {
		c.channel(from, spec.ChannelSpec{Kind: commands.Exchange, Type: of})
	}
	source, target := c.names[from], c.names[address{b.To, b.VHost, b.Destination}]
	if b.Source == "" { // each queue has such a binding to the default exchange
		return
	}
	if source == "" || target == "" {
		c.note("was left out, because one end is missing", fmt.Sprintf("binding %s -> %s", b.Source, b.Destination))
		return
	}
	match, err := Match(c.made.Channels[source].Type, b.RoutingKey, b.Arguments)
	if err != nil {
		c.note("was left out: "+err.Error(), fmt.Sprintf("binding %s -> %s", b.Source, b.Destination))
		return
	}
	match.Type, match.Mode = "", strings.TrimPrefix(match.Mode, commands.AllHeaders) // the defaults
	if b.alternate {
		match = spec.Match{Type: commands.MatchUnmatched}
	}
	made := spec.LinkSpec{Source: source, Target: target, Match: match}
	// Bindings of a fanout exchange that differ by their keys are the same link.
	if key, _ := json.Marshal(made); !c.taken[string(key)] {
		c.made.Links, c.taken[string(key)] = append(c.made.Links, made), true
	}
}
