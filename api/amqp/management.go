package amqp

import (
	"crypto/tls"
	"maps"
	"net/http"
	"slices"

	"leat/api/amqp/internal/management"
)

// Management serves the part of RabbitMQ's management API that tools need, below /api. Connections and consumers are those
// of this broker.
func (s *Server) Management() http.Handler {
	return management.New(management.Config{
		Commands: s.Commands, Queries: s.Queries, Access: s.Access, Logger: s.Logger, Budget: s.Budget, Readiness: s.Readiness,
		Node: "leat@" + s.ID, Version: s.Version, Compatible: rabbitMQVersion, Connections: s.describeConnections, Listener: s.address, Direct: s.newLocalChannel,
	})
}

// address returns where the server accepts connections, or "".
func (s *Server) address() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener == nil || s.stopping {
		return ""
	}
	return s.listener.Addr().String()
}

// describeConnections describes the connections that are open.
func (s *Server) describeConnections() (list []management.Connection) {
	for _, c := range s.listConnections() {
		if c.leasesExtendedAt.Load() == 0 {
			continue // skip a connection whose client has not logged in yet
		}
		c.mu.Lock()
		channels := slices.Collect(maps.Values(c.channels))
		state := "running"
		if c.blockedOperations > 0 {
			state = "blocked"
		}
		c.mu.Unlock()
		one := management.Connection{
			Name: c.name, VHost: c.vhost, User: c.currentIdentity().User, Channels: len(channels), State: state,
			Heartbeat: int(c.heartbeatInterval.Seconds()), FrameMax: c.frameMax, Since: c.connectedAt.UnixMilli(),
			Close: c.evict,
		}
		one.Host, one.Port = management.SplitAddress(c.conn.LocalAddr().String())
		one.PeerHost, one.PeerPort = management.SplitAddress(c.conn.RemoteAddr().String())
		_, one.TLS = c.conn.(*tls.Conn)
		one.Properties, _ = toJSON(c.clientProperties)
		for _, ch := range channels {
			ch.mu.Lock()
			consumers := slices.Collect(maps.Values(ch.consumers))
			ch.mu.Unlock()
			for _, k := range consumers {
				one.Consumers = append(one.Consumers, k.describe(ch.id))
			}
		}
		list = append(list, one)
	}
	return list
}

// describe describes a consumer of the AMQP channel with this number.
func (c *consumer) describe(number uint16) management.Consumer {
	arguments, _ := toJSON(c.arguments)
	one := management.Consumer{
		Tag: c.tag, Channel: c.queueChannelName, VHost: c.vhost, Number: number, Ack: !c.noAck, Prefetch: c.prefetch % maxUnacked,
		Exclusive: c.exclusive, Arguments: arguments, Active: true,
	}
	if queue, ok := c.handle.(queueHandle); ok {
		one.Active = queue.Active()
		one.Timeout = queue.ProcessingTimeout().Milliseconds()
	}
	return one
}
