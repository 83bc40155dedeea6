package management

import (
	"fmt"
	"net"
	"net/http"
	"slices"

	"leat/api/access"
	"leat/commands"
	"leat/commands/rabbitmq"
)

// Connection is an open AMQP connection.
type Connection struct {
	Name       string     `json:"name"`
	VHost      string     `json:"vhost"`
	User       string     `json:"user"`
	Channels   int        `json:"channels"`
	Properties any        `json:"client_properties"`
	Consumers  []Consumer `json:"-"`
	Close      func()     `json:"-"`
}

// Consumer is a consumer of a Connection.
type Consumer struct {
	Tag      string `json:"consumer_tag"`
	Ack      bool   `json:"ack_required"`
	Prefetch int    `json:"prefetch_count"`
	Channel  string `json:"-"` // of its queue
	Number   uint16 `json:"-"` // of its AMQP channel
}

// visibleConnections returns the user's own connections, or all with the right read on all channels.
func (c *call) visibleConnections() []Connection {
	all := c.Access.Check(c.identity, access.Read, "") == nil
	return slices.DeleteFunc(c.Connections(), func(k Connection) bool { return !c.selects(k.VHost) || !all && k.User != c.identity.User })
}

func (c *call) connections() (any, error) { return c.list(objects(c.visibleConnections()), "name") }

func (c *call) closeConnection() (any, error) {
	for _, k := range c.Connections() {
		if k.Name == c.name {
			k.Close()
			return nil, nil
		}
	}
	return nil, missing(c.name)
}

func (c *call) consumers() (any, error) {
	var items []object
	for _, k := range c.Connections() {
		for _, one := range k.Consumers {
			if !c.selects(k.VHost) || !c.sees(k.VHost, one.Channel) {
				continue
			}
			items = append(items, with(one, object{
				"queue": object{"name": rabbitmq.AddressOf(k.VHost, one.Channel, false).Name, "vhost": k.VHost},
				"channel_details": object{
					"name": fmt.Sprintf("%s (%d)", k.Name, one.Number), "number": one.Number, "connection_name": k.Name, "user": k.User, "node": c.Node,
				},
			}))
		}
	}
	return c.list(items, "consumer_tag")
}

func (c *call) overview() (any, error) {
	d, err := c.topology(false)
	if err != nil {
		return nil, err
	}
	queues, err := c.readQueues("")
	var sum counts
	for i := range queues {
		sum.add(queues[i].counts)
	}
	connections, channels := c.visibleConnections(), 0
	for _, k := range connections {
		channels += k.Channels
	}
	return object{
		"product_name": "Leat", "product_version": c.Version, "rabbitmq_version": c.Compatible, "management_version": c.Compatible,
		"cluster_name": "leat", "node": c.Node, "rates_mode": "basic", "message_stats": sum.rates(), "queue_totals": sum.into(object{}),
		"object_totals": object{
			"queues": len(queues), "exchanges": len(allExchanges(d)), "consumers": sum.consumers, "connections": len(connections), "channels": channels,
		},
	}, err
}

func (c *call) whoami() (any, error) {
	user, _ := c.Access.User(c.identity)
	if c.Access.Open() {
		user.Role = commands.RoleAdmin
	}
	return object{"name": c.identity.User, "tags": tagsOf(user.Role)}, nil
}

// health responds with the readiness of the broker, or with the state of its listener.
func (c *call) health() (any, error) {
	reason := ""
	switch _, port, _ := net.SplitHostPort(c.Listener()); c.path("check") {
	case "port-listener":
		if port == "" || port != c.name {
			reason = "no AMQP listener on this port"
		}
	case "protocol-listener":
		if port == "" || !slices.Contains([]string{"amqp", "amqp091", "amqp0-9-1"}, c.name) {
			reason = "no listener for this protocol"
		}
	case "", "alarms", "local-alarms", "virtual-hosts", "is-in-service", "ready-to-serve-clients":
		if c.Readiness == nil {
			return nil, missing("health check")
		}
		for _, check := range slices.Backward(c.Readiness.Ready(c.r.Context())) {
			if !check.OK {
				reason = check.Name + " is not ready"
			}
		}
	default:
		return nil, missing(c.path("check"))
	}
	if reason != "" {
		c.status = http.StatusServiceUnavailable
		return object{"status": "failed", "reason": reason}, nil
	}
	return object{"status": "ok"}, nil
}
