package dbtest

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Proxy forwards TCP connections to a server, and injects network faults.
type Proxy struct {
	listener     net.Listener
	acceptLoopWG sync.WaitGroup
	forwardersWG sync.WaitGroup

	mu               sync.Mutex
	network, address string // the upstream server's address
	dropsTraffic     bool
	activeConns      []*proxiedConn // connections that are still forwarded
	brokenConns      []*proxiedConn // broken connections, closed during cleanup
}

// proxiedConn is one connection through the proxy.
type proxiedConn struct {
	client, server net.Conn
	dropTraffic    chan struct{} // closed when nothing is passed on any more
}

// NewProxy starts a proxy in front of the server at the address.
func NewProxy(t testing.TB, network, address string) *Proxy {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := &Proxy{listener: listener, network: network, address: address}
	p.acceptLoopWG.Go(func() { p.acceptLoop(t.Context()) })
	t.Cleanup(func() {
		_ = listener.Close()
		p.acceptLoopWG.Wait() // wait for the accept loop to end, so that no new connection can appear
		p.Cut()
		for _, c := range p.brokenConns {
			c.close()
		}
		p.forwardersWG.Wait()
	})
	return p
}

// Addr is the host and port that clients connect to.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// PointAt sends new connections to another server.
func (p *Proxy) PointAt(network, address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.network, p.address = network, address
}

// Cut closes all connections, at both ends.
func (p *Proxy) Cut() {
	for _, c := range p.takeActiveConns() {
		c.close()
	}
}

// CutServer closes the server's end of all connections. Their clients hear nothing.
func (p *Proxy) CutServer() {
	for _, c := range p.takeActiveConns() {
		close(c.dropTraffic)
		_ = c.server.Close()
	}
}

// Silence drops all traffic without closing any connection, like a NAT that has lost its state. This applies to new
// connections too, until Speak.
func (p *Proxy) Silence() {
	p.mu.Lock()
	p.dropsTraffic = true
	p.mu.Unlock()
	for _, c := range p.takeActiveConns() {
		close(c.dropTraffic)
	}
}

// Speak undoes Silence for new connections. Connections that were already silenced keep dropping traffic.
func (p *Proxy) Speak() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dropsTraffic = false
}

// takeActiveConns returns the connections that were not broken yet.
func (p *Proxy) takeActiveConns() []*proxiedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.activeConns
	p.activeConns = nil
	p.brokenConns = append(p.brokenConns, taken...)
	return taken
}

func (p *Proxy) acceptLoop(ctx context.Context) {
	for {
		near, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		network, address := p.network, p.address
		p.mu.Unlock()
		far, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			_ = near.Close() // the client sees a closed connection
			continue
		}
		c := &proxiedConn{client: near, server: far, dropTraffic: make(chan struct{})}
		p.mu.Lock()
		switch {
		case p.address != address: // PointAt has overtaken this connection, which must not outlast a Cut that follows
			c.close()
		case p.dropsTraffic:
			close(c.dropTraffic)
			p.brokenConns = append(p.brokenConns, c)
		default:
			p.activeConns = append(p.activeConns, c)
		}
		p.mu.Unlock()
		p.forwardersWG.Go(func() { c.forward(near, far) })
		p.forwardersWG.Go(func() { c.forward(far, near) })
	}
}

// forward forwards data in one direction, or drops it if the connection is silenced.
func (c *proxiedConn) forward(from, to net.Conn) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		select {
		case <-c.dropTraffic:
			if err != nil {
				return
			}
			continue
		default:
		}
		if err == nil {
			_, err = to.Write(buffer[:n])
		}
		if err != nil {
			c.close()
			return
		}
	}
}

func (c *proxiedConn) close() {
	_ = c.client.Close() // closing twice is harmless
	_ = c.server.Close()
}
