package management

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"

	"leat/api/access"
	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

// Connection is an open AMQP connection.
type Connection struct {
	Name       string `json:"name"`
	VHost      string `json:"vhost"`
	User       string `json:"user"`
	Channels   int    `json:"channels"`
	Properties any    `json:"client_properties"`
	Endpoints
	TLS       bool       `json:"ssl"`
	State     string     `json:"state"`   // running or blocked
	Heartbeat int        `json:"timeout"` // heartbeat interval in seconds
	FrameMax  int        `json:"frame_max"`
	Since     int64      `json:"connected_at"` // connection time in Unix milliseconds
	Consumers []Consumer `json:"-"`
	Close     func()     `json:"-"`
}

// Endpoints are the addresses of a Connection.
type Endpoints struct {
	Host     string `json:"host"`
	Port     int    `json:"port"`
	PeerHost string `json:"peer_host"`
	PeerPort int    `json:"peer_port"`
}

// SplitAddress returns the host and the port of a TCP address, or zero values.
func SplitAddress(address string) (host string, port int) {
	host, digits, _ := net.SplitHostPort(address)
	port, _ = strconv.Atoi(digits)
	return host, port
}

// Consumer is a consumer of a Connection.
type Consumer struct {
	Tag       string `json:"consumer_tag"`
	Ack       bool   `json:"ack_required"`
	Prefetch  int    `json:"prefetch_count"`
	Exclusive bool   `json:"exclusive"`
	Arguments any    `json:"arguments"`
	Active    bool   `json:"active"`           // false while it waits behind a single active consumer
	Timeout   int64  `json:"consumer_timeout"` // processing timeout in milliseconds; 0 if there is none
	Channel   string `json:"-"`                // Leat's name for the queue
	VHost     string `json:"-"`                // virtual host recorded with the queue
	Number    uint16 `json:"-"`                // AMQP channel number
}

// visibleConnections returns the user's own connections, or all connections if the user may read every channel.
func (c *call) visibleConnections() []Connection {
	all := c.Access.Check(c.identity, access.Read, "") == nil
	return slices.DeleteFunc(c.Connections(), func(k Connection) bool { return !c.matchesVHost(k.VHost) || !all && k.User != c.identity.User })
}

func (c *call) connections() (any, error) {
	var items []object
	for _, k := range c.visibleConnections() {
		items = append(items, mergeStructFields(k, object{"node": c.Node, "type": "network", "protocol": "AMQP 0-9-1"}))
	}
	return c.listResponse(items, "name")
}

func (c *call) closeConnection() (any, error) {
	for _, k := range c.Connections() {
		if k.Name == c.nameInPath {
			k.Close()
			return nil, nil
		}
	}
	return nil, notFoundError(c.nameInPath)
}

func (c *call) consumers() (any, error) { return c.listResponse(c.consumersOf(""), "consumer_tag") }

// consumersOf describes the consumers of a channel, or all for "".
func (c *call) consumersOf(channel string) []object {
	items := []object{}
	for _, k := range c.Connections() {
		for _, one := range k.Consumers {
			if !c.matchesVHost(k.VHost) || !c.Access.Sees(c.identity, one.VHost, one.Channel) || channel != "" && channel != one.Channel {
				continue
			}
			items = append(items, mergeStructFields(one, object{
				"queue": object{"name": rabbitmq.AddressOf(k.VHost, one.Channel, false).Name, "vhost": k.VHost},
				"channel_details": object{
					"name": fmt.Sprintf("%s (%d)", k.Name, one.Number), "number": one.Number, "connection_name": k.Name, "user": k.User, "node": c.Node,
					"peer_host": k.PeerHost, "peer_port": k.PeerPort,
				},
			}))
		}
	}
	return items
}

func (c *call) overview() (any, error) {
	d, err := c.visibleDefinitions(false)
	if err != nil {
		return nil, err
	}
	queues, err := c.readQueues(c.r.Context(), "")
	var sum queueStats
	for i := range queues {
		sum.add(queues[i].stats)
	}
	connections := c.visibleConnections()
	channels := 0
	for _, k := range connections {
		channels += k.Channels
	}
	overview := object{
		"product_name": "Leat", "product_version": c.Version, "rabbitmq_version": c.Compatible, "management_version": c.Compatible,
		"exchange_types": exchangeTypes(), "listeners": c.listeners(), "disable_stats": false,
		"cluster_name": clusterName, "node": c.Node, "rates_mode": "basic", "message_stats": sum.messageStats(),
		"queue_totals": sum.addDepthFields(unmeasuredDepthRates()),
		"object_totals": object{
			"queues": len(queues), "exchanges": len(allExchanges(d)), "consumers": sum.consumers, "connections": len(connections), "channels": channels,
		},
	}
	maps.Copy(overview, unmeasuredOverview())
	return overview, err
}

// unmeasuredOverview returns the fields for which Leat has no value, but without which rabbitmqadmin 2 rejects an overview.
func unmeasuredOverview() object {
	return object{
		"erlang_version": "", "erlang_full_version": "", "statistics_db_event_queue": 0,
		"churn_rates": object{
			"connection_created": 0, "connection_closed": 0, "channel_created": 0, "channel_closed": 0,
			"queue_declared": 0, "queue_created": 0, "queue_deleted": 0,
		},
	}
}

// unmeasuredDepthRates returns such fields of the overview's queue_totals.
func unmeasuredDepthRates() object {
	none := object{"rate": 0}
	return object{"messages_details": none, "messages_ready_details": none, "messages_unacknowledged_details": none}
}

const clusterName = "leat"

func (*call) getClusterName() (any, error) { return object{"name": clusterName}, nil }

// featureFlags lists RabbitMQ's flags for the features that Leat has. None can be turned off.
func (c *call) featureFlags() (any, error) {
	var items []object
	for name, about := range map[string]string{
		"quorum_queue": "Queues of the type quorum", "stream_queue": "Queues of the type stream",
		"implicit_default_bindings": "Every queue is bound to the default exchange",
	} {
		items = append(items, object{"name": name, "desc": about, "doc_url": "", "state": "enabled", "stability": "required", "provided_by": "rabbit"})
	}
	return c.listResponse(items, "name")
}

func exchangeTypes() (types []object) {
	for _, name := range []string{spec.Direct, spec.Fanout, spec.Headers, spec.Topic, "x-delayed-message"} {
		types = append(types, object{"name": name, "description": name + " exchange", "enabled": true})
	}
	return types
}

func (c *call) listeners() []object {
	host, port := SplitAddress(c.Listener())
	if port == 0 {
		return []object{}
	}
	return []object{{"node": c.Node, "protocol": "amqp", "ip_address": host, "port": port}}
}

func (c *call) whoami() (any, error) {
	user, _ := c.Access.User(c.identity)
	if c.Access.Open() {
		user.Role = spec.RoleAdmin
	}
	return object{"name": c.identity.User, "tags": userTagsOfRole(user.Role)}, nil
}

// health responds with the readiness of the broker, or with the state of its listener.
func (c *call) health() (any, error) {
	reason := ""
	passed := object{"status": "ok"}
	switch _, port := SplitAddress(c.Listener()); c.pathValue("check") {
	case "node-is-quorum-critical", "node-is-mirror-sync-critical": // these checks always pass, because no queue depends on a single broker
	case "port-listener":
		passed["port"] = port
		if port == 0 || strconv.Itoa(port) != c.nameInPath {
			reason = "no AMQP listener on this port"
		}
	case "protocol-listener":
		passed["protocol"] = c.nameInPath
		if port == 0 || !slices.Contains([]string{"amqp", "amqp091", "amqp0-9-1"}, c.nameInPath) {
			reason = "no listener for this protocol"
		}
	case "", "alarms", "local-alarms", "virtual-hosts", "is-in-service", "ready-to-serve-clients":
		if c.Readiness == nil {
			return nil, notFoundError("health check")
		}
		for _, check := range slices.Backward(c.Readiness.Ready(c.r.Context())) {
			if !check.OK {
				reason = check.Name + " is not ready"
			}
		}
	default:
		return nil, notFoundError(c.pathValue("check"))
	}
	if reason != "" {
		c.responseStatus = http.StatusServiceUnavailable
		return object{"status": "failed", "reason": reason}, nil
	}
	return passed, nil
}
