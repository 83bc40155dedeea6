package ws

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"

	"leat/eventstore/domain"
)

// IsUpgrade reports whether the client requests a WebSocket.
func IsUpgrade(r *http.Request) bool {
	return headerHasToken(r, "Upgrade", "websocket")
}

func headerHasToken(r *http.Request, header, want string) bool {
	for _, value := range r.Header.Values(header) {
		for token := range strings.SplitSeq(value, ",") {
			if strings.EqualFold(strings.TrimSpace(token), want) {
				return true
			}
		}
	}
	return false
}

// accept upgrades the connection of a session. If it fails before the client got a response,
// it returns a plain error; otherwise, the error is errConnectionGone.
func (s *session) accept(w http.ResponseWriter, r *http.Request) error {
	if err := checkHandshake(r); err != nil {
		return err
	}
	lean := &smallBufferWriter{ResponseWriter: w}
	conn, err := websocket.Accept(lean, r, &websocket.AcceptOptions{
		InsecureSkipVerify: true, // package httpapi checks the origin of every request
		CompressionMode:    websocket.CompressionDisabled,
		OnPingReceived:     s.canPong,
	})
	if err != nil {
		// The library has already sent an error to the client.
		return fmt.Errorf("%w: %w", errConnectionGone, err)
	}
	conn.SetReadLimit(-1) // readFrame has its own limit, with an error for the client
	s.conn = conn
	s.netConn = lean.conn
	return nil
}

// checkHandshake rejects the same requests as websocket.Accept, but with an error that becomes a regular API problem
// response.
func checkHandshake(r *http.Request) error {
	refuse := func(format string, args ...any) error {
		return domain.NewError(domain.InvalidRequest, format, args...)
	}
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(r.Header.Get("Sec-WebSocket-Key")))
	switch {
	case r.Method != http.MethodGet:
		return refuse("A WebSocket begins with GET, not %s.", r.Method)
	case r.ProtoMajor != 1 || r.ProtoMinor < 1:
		return refuse("A WebSocket begins with HTTP/1.1, not %s.", r.Proto)
	case !headerHasToken(r, "Connection", "upgrade"):
		return refuse("The header Connection must have the token Upgrade.")
	case r.Header.Get("Sec-WebSocket-Version") != "13":
		return refuse("Sec-WebSocket-Version must be 13.")
	case err != nil || len(key) != 16 || len(r.Header.Values("Sec-WebSocket-Key")) != 1:
		return refuse("Sec-WebSocket-Key must be 16 bytes in base64.")
	}
	return nil
}

// canPong reports whether the session can send a pong now. While another write is blocked, the pong would fail, and
// the library would close the connection without a close code.
func (s *session) canPong(ctx context.Context, _ []byte) bool {
	timeout := time.NewTimer(time.Second)
	defer timeout.Stop()
	select {
	case s.writeLock <- struct{}{}:
		<-s.writeLock
		return true
	case <-timeout.C:
	case <-ctx.Done():
	}
	return false
}

// smallBufferWriter replaces the buffers of a connection by smaller ones, because thousands of
// connections may be idle. net/http uses two buffers of 4 KiB. Large frames do not need the
// buffer.
type smallBufferWriter struct {
	http.ResponseWriter
	conn net.Conn
}

const connBufferSize = 512

// WriteHeaderNow is a method of gin's writer that websocket.Accept calls.
func (w *smallBufferWriter) WriteHeaderNow() {
	if gin, ok := w.ResponseWriter.(interface{ WriteHeaderNow() }); ok {
		gin.WriteHeaderNow()
	}
}

// Hijack returns the connection with smaller buffers.
func (w *smallBufferWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.conn = conn
	if buffers.Reader.Buffered() == 0 {
		buffers.Reader = bufio.NewReaderSize(conn, connBufferSize)
	}
	return conn, bufio.NewReadWriter(buffers.Reader, bufio.NewWriterSize(&frameWriter{conn: conn}, connBufferSize)), nil
}

// frameWriter sends each frame with one system call. The library writes a full buffer and
// then the rest of the frame. Two system calls would wake the client twice.
type frameWriter struct {
	conn         net.Conn
	partialFrame []byte
}

func (w *frameWriter) Write(p []byte) (int, error) {
	if len(w.partialFrame) == 0 && len(p) < frameLength(p) {
		w.partialFrame = append(w.partialFrame, p...)
		return len(p), nil
	}
	if len(w.partialFrame) == 0 {
		return w.conn.Write(p)
	}
	parts := net.Buffers{w.partialFrame, p}
	n, err := parts.WriteTo(w.conn)
	n -= int64(len(w.partialFrame))
	w.partialFrame = w.partialFrame[:0]
	return int(max(0, n)), err
}

// frameLength returns the length of the frame that begins with p.
func frameLength(p []byte) int {
	switch n := int(p[1]); n { // the frames of a server have no mask
	case 126:
		return 4 + int(binary.BigEndian.Uint16(p[2:]))
	case 127:
		return 10 + int(binary.BigEndian.Uint64(p[2:]))
	default:
		return 2 + n
	}
}
