package client

import (
	"io"
	"net"
	"net/http/httptrace"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A request that is only in the kernel's buffer makes progress while its peer reads, and not otherwise.
func TestSendQueueShowsProgress(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	near, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer near.Close()
	far, err := listener.Accept()
	require.NoError(t, err)
	defer far.Close()

	w := &stallWatch{}
	w.trace().GotConn(httptrace.GotConnInfo{Conn: near})
	go func() { _, _ = near.Write(make([]byte, 16<<20)) }()
	require.Eventually(t, func() bool { return !w.sendQueueShrank() && w.queuedBytes > 0 }, time.Minute, time.Millisecond)

	w.trace().WroteRequest(httptrace.WroteRequestInfo{})
	_, err = io.CopyN(io.Discard, far, 16<<20)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return w.sendQueueShrank() && w.conn == nil }, time.Minute, time.Millisecond)
}
