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
	listener net.Listener
	accepts  sync.WaitGroup
	copies   sync.WaitGroup

	mu               sync.Mutex
	network, address string // the upstream server's address
	silent           bool
	pairs            []*pair // connections that are still forwarded
	broken           []*pair // broken connections, closed during cleanup
}

// pair is one connection through the proxy.
type pair struct {
	near, far net.Conn
	silent    chan struct{} // closed when nothing is passed on any more
}

// NewProxy starts a proxy in front of the server at the address.
func NewProxy(t testing.TB, network, address string) *Proxy {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := &Proxy{listener: listener, network: network, address: address}
	p.accepts.Go(func() { p.accept(t.Context()) })
	t.Cleanup(func() {
		_ = listener.Close()
		p.accepts.Wait() // wait for the accept loop to end, so that no new connection can appear
		p.Cut()
		for _, c := range p.broken {
			c.close()
		}
		p.copies.Wait()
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
	for _, c := range p.take() {
		c.close()
	}
}

// CutServer closes the server's end of all connections. Their clients hear nothing.
func (p *Proxy) CutServer() {
	for _, c := range p.take() {
		close(c.silent)
		_ = c.far.Close()
	}
}

// Silence drops all traffic without closing any connection, like a NAT that has lost its state. This applies to new
// connections too, until Speak.
func (p *Proxy) Silence() {
	p.mu.Lock()
	p.silent = true
	p.mu.Unlock()
	for _, c := range p.take() {
		close(c.silent)
	}
}

// Speak undoes Silence for new connections. Connections that were already silenced keep dropping traffic.
func (p *Proxy) Speak() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.silent = false
}

// take returns the connections that were not broken yet.
func (p *Proxy) take() []*pair {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.pairs
	p.pairs, p.broken = nil, append(p.broken, taken...)
	return taken
}

func (p *Proxy) accept(ctx context.Context) {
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
		c := &pair{near: near, far: far, silent: make(chan struct{})}
		p.mu.Lock()
		if p.silent {
			close(c.silent)
			p.broken = append(p.broken, c)
		} else {
			p.pairs = append(p.pairs, c)
		}
		p.mu.Unlock()
		p.copies.Go(func() { c.copy(near, far) })
		p.copies.Go(func() { c.copy(far, near) })
	}
}

// copy forwards data in one direction, or drops it if the connection is silenced.
func (c *pair) copy(from, to net.Conn) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		select {
		case <-c.silent:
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

func (c *pair) close() {
	_ = c.near.Close() // closing twice is harmless
	_ = c.far.Close()
}
