package amqp

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// busy is a connection for which more frames are queued during every write.
type busy struct {
	net.Conn
	out  *frameWriter
	ends atomic.Bool
}

func (b *busy) Write(p []byte) (int, error) {
	if !b.ends.Load() {
		b.out.send(maxUnsentBytes, func(next []byte) []byte { return append(next, 'x') })
	}
	return len(p), nil
}

// A sender returns, although other senders add frames all the time.
func TestSendReturns(t *testing.T) {
	t.Parallel()
	conn := &busy{}
	conn.out = newFrameWriter(conn)
	defer conn.ends.Store(true)
	sent := make(chan struct{})
	go func() {
		conn.out.send(maxUnsentBytes, func(b []byte) []byte { return append(b, 'x') })
		close(sent)
	}()
	select {
	case <-sent:
	case <-time.After(10 * time.Second):
		require.Fail(t, "send does not return")
	}
}
