package rabbitmq

import (
	"iter"
	"net/url"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// exchangeSuffix distinguishes the channel of an exchange from that of a queue with the same name.
const exchangeSuffix = ".exchange"

// Prefix returns what the channel names of a virtual host begin with.
func Prefix(vhost string) string {
	if vhost == "" || vhost == "/" {
		return ""
	}
	return vhost + "."
}

// BuiltIn returns the type of an exchange that every virtual host has, or "" for other names.
func BuiltIn(exchange string) string {
	return map[string]string{
		"amq.direct": spec.Direct, "amq.fanout": spec.Fanout, "amq.topic": spec.Topic,
		"amq.headers": spec.Headers, "amq.match": spec.Headers,
	}[exchange]
}

// Address identifies a queue or an exchange as AMQP clients do.
type Address struct {
	VHost, Name string
	Exchange    bool
}

func (a Address) resourceKind() string {
	if a.Exchange {
		return "exchange"
	}
	return "queue"
}

// String names the address as RabbitMQ's errors do.
func (a Address) String() string {
	return a.resourceKind() + " '" + a.Name + "' in vhost '" + a.VHost + "'"
}

// preferredName is the preferred name of the channel. Other addresses may have the same one.
func (a Address) preferredName() string {
	if a.Exchange {
		return Prefix(a.VHost) + a.Name + exchangeSuffix
	}
	return Prefix(a.VHost) + a.Name
}

// escapedMarker is added to the suffix of a qualified channel name to show that the name is percent-encoded.
// leat_core.hold_amqp_queue relies on the same format.
const escapedMarker = "-escaped"

func (a Address) qualifiedNameSuffix(form string) string {
	if Prefix(a.VHost) == "" {
		return ".@" + a.resourceKind() + form
	}
	return ".@" + a.resourceKind() + form + ":" + url.QueryEscape(a.VHost)
}

// Qualified returns an unambiguous channel name for the address, with a suffix that identifies its kind and virtual
// host. The name is percent-encoded if it has characters that are invalid in channel names.
func (a Address) Qualified() string {
	if name := Prefix(a.VHost) + a.Name + a.qualifiedNameSuffix(""); eventstore.IsName(name) {
		return name
	}
	return Prefix(a.VHost) + strings.ReplaceAll(url.QueryEscape(a.Name), "+", "%20") + a.qualifiedNameSuffix(escapedMarker)
}

// StripName removes line feeds and carriage returns, as RabbitMQ does where it declares, binds or deletes something.
func StripName(name string) string { return lineBreakRemover.Replace(name) }

var lineBreakRemover = strings.NewReplacer("\n", "", "\r", "")

// Candidates returns the names that the channel may have, in the order of lookup.
func (a Address) Candidates() []string {
	names := []string{a.Qualified(), a.preferredName()}
	if a.Exchange { // an exchange declared outside AMQP has no suffix
		names = append(names, Prefix(a.VHost)+a.Name)
	}
	return names
}

// Rivals returns the other virtual hosts that, if declared, take precedence for the channel's preferred name.
func (a Address) Rivals() (vhosts []string) {
	plain := a.preferredName()
	for i := len(Prefix(a.VHost)); i < len(plain); i++ {
		if plain[i] == '.' && Prefix(plain[:i]) != "" {
			vhosts = append(vhosts, plain[:i])
		}
	}
	return vhosts
}

// AddressOf returns the address of a channel within a virtual host.
func AddressOf(vhost, channel string, exchange bool) Address {
	a := Address{VHost: vhost, Name: channel, Exchange: exchange}
	if strings.Contains(channel, ".@") {
		if text, found := strings.CutSuffix(channel, a.qualifiedNameSuffix(escapedMarker)); found {
			name, err := url.PathUnescape(strings.TrimPrefix(text, Prefix(vhost)))
			if at := (Address{vhost, name, exchange}); err == nil && at.Qualified() == channel {
				return at
			}
		}
		a.Name = strings.TrimSuffix(channel, a.qualifiedNameSuffix(""))
	}
	if exchange && a.Name == channel {
		a.Name = strings.TrimSuffix(channel, exchangeSuffix)
	}
	a.Name = strings.TrimPrefix(a.Name, Prefix(vhost))
	return a
}

// Home returns the implicit virtual host of a channel: the one with the longest matching name prefix.
func Home(channel string, vhosts iter.Seq[string]) string {
	home := "/"
	for vhost := range vhosts {
		if prefix := Prefix(vhost); strings.HasPrefix(channel, prefix) && len(prefix) > len(Prefix(home)) {
			home = vhost
		}
	}
	return home
}

// Holder is the owner of a channel name, which it either uses or has reserved.
type Holder struct {
	VHost    string // "": the channel is visible in each virtual host whose prefix it has
	Exchange bool
	Live     bool // false for a deleted channel, or a dead-letter or alternate exchange that does not exist yet
}

// Holders maps channel names to their owners.
type Holders map[string]Holder

// Add records channels, and reserves the names of their dead-letter and alternate exchanges.
func (h Holders) Add(channels map[string]spec.ChannelSpec) {
	for name, c := range channels {
		one := Holder{VHost: h[name].VHost, Exchange: c.Kind == spec.Exchange, Live: true}
		if !h[name].Live {
			one.VHost = ""
		}
		if a := c.AMQP; a != nil && a.VHost != "" {
			one.VHost = a.VHost
			if _, held := h[a.Fallback]; !held && a.Fallback != "" {
				h[a.Fallback] = Holder{VHost: a.VHost, Exchange: strings.HasSuffix(a.Fallback, exchangeSuffix)}
			}
		}
		h[name] = one
	}
}

// Reserve reserves each declared virtual host's name prefix for that host.
func (h Holders) Reserve(vhosts iter.Seq[string]) {
	for vhost := range vhosts {
		h[reservedPrefixKey(vhost)] = Holder{VHost: vhost}
	}
}

// reservedPrefixKey returns the map key for a virtual host's reserved prefix. It cannot collide with a channel name.
func reservedPrefixKey(vhost string) string { return "\x00" + vhost }

// Resolve returns the channel of an address, or the name for a new one: the plain name, unless it is not valid, another address
// holds it, or another virtual host has reserved it. An address keeps a name that it had before the reservation.
func (h Holders) Resolve(a Address) (channel string, exists bool) {
	own := func(name string) bool {
		holder, held := h[name]
		return held && holder.Exchange == a.Exchange && (holder.VHost == "" || AddressOf(holder.VHost, name, a.Exchange) == a)
	}
	for _, name := range a.Candidates() {
		if h[name].Live && own(name) {
			return name, true
		}
	}
	plain := a.preferredName()
	_, taken := h[plain]
	_, moved := h[a.Qualified()]
	taken = taken || slices.ContainsFunc(a.Rivals(), func(vhost string) bool { return h[reservedPrefixKey(vhost)].VHost != "" })
	usable := (plain == "" || eventstore.IsName(plain)) && !strings.Contains(plain, ".@queue") && !strings.Contains(plain, ".@exchange")
	if own(plain) || !taken && !moved && usable {
		return plain, false
	}
	return a.Qualified(), false
}
