package pgsession

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// endpoint is one of the hosts of a URL.
type endpoint struct {
	host string
	port uint16
}

// endpoints returns the hosts of a configuration. pgx lists a host twice if it tries it with and without TLS.
func endpoints(config *pgconn.Config) []endpoint {
	all := []endpoint{{config.Host, config.Port}}
	for _, f := range config.Fallbacks {
		all = append(all, endpoint{f.Host, f.Port})
	}
	return slices.Compact(all)
}

// serverAddress is the host and address at which a connection reached its server.
type serverAddress struct {
	endpoint
	ip string // that the host resolved to; "" for a Unix socket
}

// primaryTracker follows the server that accepts writes. A hung server closes no connection, and its machine may still
// acknowledge packets. So the only sign that it was replaced is a new connection that reaches another primary.
type primaryTracker struct {
	mu              sync.Mutex
	serverStartTime string         // the start time of the server, which identifies it
	firstReachedAt  time.Time      // when a connection first reached the current primary
	address         serverAddress  // host and address of the latest connection to the primary
	conns           []*trackedConn // connections to the current primary and to earlier ones
}

// primaryTrackerFor returns the record that tracks the current primary among a connection's hosts. There is one per host list,
// because copies of a pool's configuration share their Config but may have different hosts.
func (c *Config) primaryTrackerFor(config *pgconn.Config) *primaryTracker {
	known, _ := c.primaryTrackers.LoadOrStore(fmt.Sprint(endpoints(config), config.Database), &primaryTracker{})
	return known.(*primaryTracker)
}

// trackedConn is one connection with its sockets, which include those of its cancel requests.
type trackedConn struct {
	began          time.Time
	closeSockets   context.CancelFunc // closes the sockets, and refuses new ones
	primaryChanged atomic.Bool        // the connection was closed because another server has become the primary
	established    atomic.Bool        // the connection is established, and the fields below no longer change

	address serverAddress
	session serverSession
	closed  <-chan struct{}
}

// followPrimary makes a new connection try the last known primary first, and records which server it reaches.
func (c *Config) followPrimary(config *pgconn.Config) (l *trackedConn, established func(*pgconn.PgConn, serverSession)) {
	alive, sever := context.WithCancel(context.Background())
	l = &trackedConn{began: time.Now(), closeSockets: sever}
	known := c.primaryTrackerFor(config)
	hosts := endpoints(config)
	if c.balancesHosts {
		preferEndpoint(config, hosts[rand.IntN(len(hosts))])
	}
	var last serverAddress
	if c.needsPrimary { // only writers try the last primary first; replica connections keep the URL's order
		last = known.lastAddress()
		preferEndpoint(config, last.endpoint)
	}
	resolved := map[string][]string{}
	lookup := config.LookupFunc
	dial := config.DialFunc
	timeout := config.ConnectTimeout
	config.LookupFunc = func(ctx context.Context, host string) ([]string, error) {
		ctx, cancel := context.WithTimeout(ctx, max(timeout, defaultConnectTimeout)) // limit each DNS lookup, because pgx resolves all hosts before it tries any
		defer cancel()
		ips, err := lookup(ctx, host)
		resolved[host] = ips
		return moveToFront(ips, func(ip string) bool { return ip == last.ip }), err
	}
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		switch {
		case alive.Err() != nil:
			return nil, errPrimaryChanged
		case !l.established.Load():
			l.address = serverAddressOf(address, hosts, resolved)
		case l.session.abandon: // an established connection dials only for a cancel request
			c.abandoned.Add(1)
			l.closeSockets()
			if len(hosts) > 1 {
				go c.lookForNewPrimary(l)
			}
			return nil, errAbandoned
		case len(hosts) > 1:
			time.AfterFunc(defaultConnectTimeout, func() { c.lookForNewPrimary(l) })
		}
		conn, err := dial(ctx, network, address)
		if err == nil {
			context.AfterFunc(alive, func() { _ = conn.Close() }) // ignore the error: the socket may be closed already
		}
		return conn, err
	}
	return l, func(conn *pgconn.PgConn, s serverSession) {
		l.session = s
		l.closed = conn.CleanupDone()
		l.established.Store(true)
		if !s.onStandby {
			known.noteConnected(l)
		}
	}
}

// lookForNewPrimary probes if a connection was abandoned, or its cancel request got no response. Requests with short deadlines,
// such as the pool's pings, need this: they end before the regular check for a hung server would start.
func (c *Config) lookForNewPrimary(l *trackedConn) {
	if l.isClosed() && !l.session.abandon || !c.probeMu.TryLock() {
		return
	}
	defer c.probeMu.Unlock()
	c.probe(l.session)
}

func (l *trackedConn) isClosed() bool {
	select {
	case <-l.closed:
		return true
	default:
		return false
	}
}

func (p *primaryTracker) lastAddress() serverAddress {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.address
}

// noteConnected notes a new connection to a primary, and severs those to the primaries before it.
func (p *primaryTracker) noteConnected(l *trackedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(slices.DeleteFunc(p.conns, (*trackedConn).isClosed), l)
	if l.session.serverStartTime != p.serverStartTime {
		if l.began.Before(p.firstReachedAt) {
			return // this connection began before the last failover, so its server may be the old primary
		}
		p.serverStartTime = l.session.serverStartTime
		p.firstReachedAt = time.Now()
	}
	p.address = l.address
	for _, old := range p.conns {
		// Close connections to an earlier primary, except those through the pooler that just reached the new one: it
		// reroutes its existing clients too.
		if old.session.serverStartTime != p.serverStartTime && (old.session.pid != nil || old.address != p.address) {
			old.primaryChanged.Store(true)
			old.closeSockets()
		}
	}
}

// serverAddressOf finds the host that an address belongs to.
func serverAddressOf(address string, hosts []endpoint, resolved map[string][]string) serverAddress {
	for _, e := range hosts {
		if _, socket := pgconn.NetworkAddress(e.host, e.port); socket == address && resolved[e.host] == nil {
			return serverAddress{endpoint: e}
		}
		for _, ip := range resolved[e.host] {
			if _, a := pgconn.NetworkAddress(ip, e.port); a == address {
				return serverAddress{e, ip}
			}
		}
	}
	return serverAddress{}
}

// preferEndpoint moves a host to the front of a configuration.
func preferEndpoint(config *pgconn.Config, first endpoint) {
	all := append([]*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig}}, config.Fallbacks...)
	all = moveToFront(all, func(f *pgconn.FallbackConfig) bool { return first == endpoint{f.Host, f.Port} })
	config.Host = all[0].Host
	config.Port = all[0].Port
	config.TLSConfig = all[0].TLSConfig
	config.Fallbacks = all[1:]
}

// moveToFront returns a copy of a list that begins with the chosen items, and otherwise keeps their order.
func moveToFront[T any](list []T, chosen func(T) bool) []T {
	var front, rest []T
	for _, item := range list {
		if chosen(item) {
			front = append(front, item)
		} else {
			rest = append(rest, item)
		}
	}
	return append(front, rest...)
}
