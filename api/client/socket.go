package client

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/coder/websocket"

	"leat/api"
	"leat/eventstore/wire"
)

const (
	// handshakeTimeout is the timeout for the server's first response.
	handshakeTimeout = 10 * time.Second
	// writeTimeout is the timeout for writing a frame.
	writeTimeout = 10 * time.Second
	// defaultIdleTimeout is how long the server may be silent before the client reconnects. It exceeds two of the server's
	// ping intervals.
	defaultIdleTimeout = 45 * time.Second
	// maxFrameBytes is the size limit of a received frame. It exceeds the largest message in base64.
	maxFrameBytes = 256 << 20
)

// socket is a WebSocket connection. One goroutine reads, and one goroutine writes.
type socket struct {
	conn        *websocket.Conn
	idleTimer   *time.Timer // ends the connection if no frame arrives in time
	idleTimeout time.Duration
	serverError *api.Problem // the error that the server sent before closing
	readBuffer  bytes.Buffer // buffer for the next frame
}

// maxReusedBufferBytes is the largest read buffer that a socket reuses for its next frame.
const maxReusedBufferBytes = 1 << 20

// dial opens a WebSocket. The silence parameter is its idle timeout: the connection is closed if the server sends
// nothing for that long.
func (c *Client) dial(ctx context.Context, r request, silence time.Duration) (*socket, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	s := &socket{idleTimeout: positiveOr(silence, defaultIdleTimeout)}
	alive := make(chan struct{}) // closed once s is initialized
	header := http.Header{}
	if err := c.setIdentityHeaders(header); err != nil {
		return nil, err
	}
	//nolint:bodyclose // the package closes it, and leaves the beginning of what it read
	conn, response, err := websocket.Dial(ctx, c.url(r), &websocket.DialOptions{
		HTTPClient: c.httpClient(), HTTPHeader: header,
		OnPingReceived: func(context.Context, []byte) bool {
			<-alive
			s.idleTimer.Reset(s.idleTimeout)
			return true
		},
	})
	if err != nil {
		return nil, dialError(r, response, err)
	}
	conn.SetReadLimit(maxFrameBytes)
	s.conn = conn
	s.idleTimer = time.AfterFunc(s.idleTimeout, func() { _ = conn.CloseNow() })
	close(alive)
	return s, nil
}

// dialError returns why the connection failed.
func dialError(r request, response *http.Response, err error) error {
	if response == nil || response.StatusCode == http.StatusSwitchingProtocols {
		return fmt.Errorf("connect to %s: %w", r.methodAndPath(), err)
	}
	refusal := decodeErrorResponse(response)
	switch status := response.StatusCode; {
	case status == http.StatusTooManyRequests, status == http.StatusRequestTimeout, status >= http.StatusInternalServerError:
		return refusal
	default:
		return &permanentError{refusal}
	}
}

// read waits for the next frame and returns a copy of it, which the caller may retain.
func (s *socket) read() ([]byte, error) {
	// Read without a cancellable context: on cancellation, the WebSocket library would close the connection without a
	// close code.
	_, reader, err := s.conn.Reader(context.Background())
	if err != nil {
		return nil, s.closeError(err)
	}
	if _, err := s.readBuffer.ReadFrom(reader); err != nil {
		return nil, s.closeError(err)
	}
	s.idleTimer.Reset(s.idleTimeout)
	data := bytes.Clone(s.readBuffer.Bytes())
	s.readBuffer.Reset()
	if s.readBuffer.Cap() > maxReusedBufferBytes {
		s.readBuffer = bytes.Buffer{}
	}
	return data, nil
}

// closeError returns the error that matches the end of the connection.
func (s *socket) closeError(err error) error {
	var closed websocket.CloseError
	if !errors.As(err, &closed) {
		if errors.Is(err, websocket.ErrMessageTooBig) {
			return &permanentError{err}
		}
		return fmt.Errorf("connection lost: %w", err)
	}
	code := api.CloseCode(closed.Code)
	var end error = s.serverError
	if s.serverError == nil {
		end = fmt.Errorf("connection closed: %w", closed)
	}
	if code.Reconnect() || closed.Code == websocket.StatusNormalClosure {
		return end
	}
	return &permanentError{end}
}

// write sends a frame.
func (s *socket) write(frame any) error {
	data, err := api.Marshal(frame)
	if err != nil {
		return fmt.Errorf("write frame: %w", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	if err := s.conn.Write(ctx, websocket.MessageText, data); err != nil {
		return fmt.Errorf("write frame: %w", err)
	}
	return nil
}

// close closes the connection in an orderly way.
func (s *socket) close() {
	_ = s.conn.Close(websocket.StatusNormalClosure, "") // the connection is over in any case
	s.closeNow()
}

// closeNow closes the connection without a close frame.
func (s *socket) closeNow() {
	s.idleTimer.Stop()
	_ = s.conn.CloseNow()
}

// decodeFrame decodes a frame of a known type.
func decodeFrame[T any](data []byte) (T, error) {
	var frame T
	if err := json.Unmarshal(data, &frame, wire.Any); err != nil {
		return frame, fmt.Errorf("read frame: %w", err)
	}
	return frame, nil
}

// frameType returns the type of a frame.
func frameType(data []byte) (string, error) {
	frame, err := decodeFrame[struct {
		Type string `json:"type"`
	}](data)
	return frame.Type, err
}

// decodeErrorFrame decodes an error frame. It keeps the problem if the server closes the
// connection because of it.
func (s *socket) decodeErrorFrame(data []byte) (api.ErrorFrame, error) {
	frame, err := decodeFrame[api.ErrorFrame](data)
	if err != nil {
		return frame, err
	}
	if frame.Problem == nil {
		return frame, errors.New("read frame: an error without a problem")
	}
	if frame.Close != 0 {
		s.serverError = frame.Problem
	}
	return frame, nil
}

// readFirstFrame reads the first frame. It returns an error if the frame has another type.
func (s *socket) readFirstFrame(want string) ([]byte, error) {
	for {
		data, err := s.read()
		if err != nil {
			return nil, err
		}
		kind, err := frameType(data)
		if err != nil {
			return nil, err
		}
		switch kind {
		case want:
			return data, nil
		case api.FrameError:
			frame, err := s.decodeErrorFrame(data)
			if err != nil {
				return nil, err
			}
			s.serverError = frame.Problem
		default: // skip unknown frames from newer servers
		}
	}
}
