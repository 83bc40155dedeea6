package management

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

// propertiesKey identifies a binding among those with the same source and destination: the escaped routing key, a
// tilde, and a hash of the arguments.
func propertiesKey(b rabbitmq.Binding) string {
	if len(b.Arguments) == 0 {
		return cmp.Or(escapeKey(b.RoutingKey), "~")
	}
	text, _ := json.Marshal(mergeStructFields(b.Arguments, object{})) // canonical JSON, so that the hash is the same before and after the binding is stored
	hash := sha256.Sum256(text)
	return escapeKey(b.RoutingKey) + "~" + base64.RawURLEncoding.EncodeToString(hash[:9])
}

func escapeKey(key string) string { return strings.ReplaceAll(url.QueryEscape(key), "~", "%7E") }

// matchesPropertiesKey reports whether text is the binding's properties_key, its id in URLs. It accepts the key escaped or not,
// because many tools do not escape it again for the path.
func matchesPropertiesKey(b rabbitmq.Binding, text string) bool {
	key, hash, hashed := strings.Cut(text, "~")
	if plain, err := url.QueryUnescape(key); err == nil {
		key = plain
	}
	key = escapeKey(key)
	if hashed {
		key += "~" + hash
	}
	return key == propertiesKey(b)
}

// selectBindings returns the bindings that the path selects, including those of the default exchange.
func (c *call) selectBindings() ([]rabbitmq.Binding, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	for _, q := range d.Queues {
		d.Bindings = append(d.Bindings, rabbitmq.Binding{
			VHost: q.VHost, Destination: q.Name, DestinationType: spec.Queue, RoutingKey: q.Name, Arguments: map[string]json.RawMessage{},
		})
	}
	source := c.pathValue("source")
	anywhere := c.pathValue("queue")+c.pathValue("exchange") == ""
	key := c.pathValue("key")
	list := slices.DeleteFunc(d.Bindings, func(b rabbitmq.Binding) bool {
		return source != "" && source != cmp.Or(b.Source, "amq.default") || !anywhere && c.pathValue(b.DestinationType) != b.Destination ||
			key != "" && !matchesPropertiesKey(b, key)
	})
	if key != "" && len(list) == 0 {
		return nil, notFoundError(key)
	}
	return list, nil
}

func (c *call) bindings() (any, error) {
	list, err := c.selectBindings()
	if err != nil {
		return nil, err
	}
	var items []object
	for _, b := range list {
		items = append(items, mergeStructFields(b, object{"properties_key": propertiesKey(b)}))
	}
	if c.pathValue("key") != "" {
		return c.selectColumns(items)[0], nil
	}
	return c.listResponse(items, "source")
}

func (c *call) bind() (any, error) {
	var r struct {
		RoutingKey string `json:"routing_key"`
		Arguments  arguments
	}
	if err := c.decodeBody(&r); err != nil {
		return nil, err
	}
	to := c.addressFromPath()
	b := rabbitmq.Binding{Source: c.exchangeFromPath("source"), Destination: to.Name, DestinationType: spec.Queue, RoutingKey: r.RoutingKey, Arguments: r.Arguments}
	if to.Exchange {
		b.DestinationType = spec.Exchange
	}
	b, err := c.topologyEditor().Bind(b)
	if err == nil {
		c.responseStatus = http.StatusCreated
		c.w.Header().Set("Location", strings.ReplaceAll(url.QueryEscape(to.Name), "+", "%20")+"/"+url.QueryEscape(propertiesKey(b)))
	}
	return nil, err
}

func (c *call) unbind() (any, error) {
	list, err := c.selectBindings()
	if err != nil {
		return nil, err
	}
	return nil, c.topologyEditor().Unbind(list[0])
}
