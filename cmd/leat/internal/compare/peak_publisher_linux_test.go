package compare

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"leat/cmd/leat/internal/bench"
)

// leanPublisher sends single publishes over HTTP/1.1. With thousands of open requests, http.Transport would take much of
// the CPU that it shares with the broker, because it adds two goroutines to each connection.
type leanPublisher struct {
	address string

	mu   sync.Mutex
	idle []*leanConn
}

type leanConn struct {
	net.Conn
	responses *bufio.Reader
}

// padding is shared by all large payloads, which are never copied.
var padding = bytes.Repeat([]byte{'x'}, largePayload)

// request returns a publish whose payload is that of bench.Payload, with a size from smallPayload to largePayload.
func (p *leanPublisher) request(queue string, key int, due time.Time, size int) net.Buffers {
	const header = "POST /v1/channels/%s/messages HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
	start := fmt.Appendf(nil, `{"messages":[{"routingKey":"%d","payload":%s`, key, bytes.TrimSuffix(bench.Payload(due, smallPayload), []byte(`"`)))
	middle := padding[:size-smallPayload]
	end := []byte(`"}]}`)
	return net.Buffers{fmt.Appendf(nil, header, queue, p.address, len(start)+len(middle)+len(end)), start, middle, end}
}

// send returns the status of the response. All calls must pass the same ctx, whose end closes the connections.
func (p *leanPublisher) send(ctx context.Context, request net.Buffers) (status int, err error) {
	conn := p.takeIdle()
	if conn == nil {
		socket, err := new(net.Dialer).DialContext(ctx, "tcp", p.address)
		if err != nil {
			return 0, err
		}
		context.AfterFunc(ctx, func() { _ = socket.Close() })
		conn = &leanConn{socket, bufio.NewReaderSize(socket, 1024)}
	}
	status, reusable, err := conn.roundTrip(request)
	if !reusable {
		_ = conn.Close()
		return status, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, conn)
	return status, nil
}

func (p *leanPublisher) takeIdle() *leanConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.idle) - 1
	if last < 0 {
		return nil
	}
	conn := p.idle[last]
	p.idle = p.idle[:last]
	return conn
}

func (c *leanConn) roundTrip(request net.Buffers) (status int, reusable bool, err error) {
	if _, err := request.WriteTo(c.Conn); err != nil {
		return 0, false, err
	}
	response, err := http.ReadResponse(c.responses, nil)
	if err != nil {
		return 0, false, err
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, err == nil && !response.Close, err
}
