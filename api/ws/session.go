package ws

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"

	"leat/api"
	"leat/api/internal/budget"
	"leat/api/internal/chunked"
	"leat/api/internal/strict"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/readbudget"
)

// handler implements one kind of connection.
type handler interface {
	// run serves the connection until ctx ends or the work is done. Its error is the reason
	// of the end.
	run(ctx context.Context, s *session) error
	// receive handles a client frame, which is a valid JSON object with a type. It must not block for long, because the
	// session does not read pongs meanwhile. An error ends the session.
	receive(ctx context.Context, s *session, kind string, frame []byte) error
}

// Summary describes an ended session for the log.
type Summary struct {
	Messages int64         // number of sent messages
	Bytes    int64         // size of the sent frames
	Received int64         // number of received frames
	Close    api.CloseCode // close code of the server; 0 if the client closed the connection
	Reason   string
}

// session is one connection. One goroutine reads frames, and only one goroutine at a time writes. If several causes end
// it, the first one wins.
type session struct {
	server    *Server
	handler   handler
	conn      *websocket.Conn
	netConn   net.Conn
	path      string // URL path of the request
	requestID string // request id, for error frames

	cancel        context.CancelCauseFunc
	endOnce       sync.Once
	goroutines    sync.WaitGroup
	writeLock     chan struct{} // write lock: a semaphore of size one
	writeTimer    *time.Timer   // write timeout of the current frame; guarded by the write lock
	client        readbudget.Client
	pinger        pinger
	memoryAccount budget.Account // memory reserved for the frame being read

	messagesSent, bytesSent, framesReceived atomic.Int64
	closeCode                               api.CloseCode // the close code that close has sent
	closeReason                             string
}

// errConnectionGone is the reason if the client closed the connection, or the connection broke.
var errConnectionGone = errors.New("connection is gone")

// serve upgrades the connection, and starts a goroutine that serves it. serve then returns,
// because net/http needs more memory for a running request than an idle session needs. At
// the end of the session, the goroutine calls done. If serve returns an error, the client
// has no connection and no response yet. The caller has to send the error, and done is not
// called.
func (s *Server) serve(life context.Context, w http.ResponseWriter, r *http.Request, h handler, done func(Summary)) error {
	ctx, cancel := context.WithCancelCause(context.Background())
	session := &session{
		server:        s,
		handler:       h,
		path:          r.URL.EscapedPath(),
		requestID:     w.Header().Get("X-Request-Id"),
		cancel:        cancel,
		memoryAccount: s.config.Budget.AccountFor(priority.Settlement), // no frame publishes
		writeLock:     make(chan struct{}, 1),
	}
	err := session.accept(w, r)
	switch {
	case errors.Is(err, errConnectionGone):
		cancel(nil)
		done(Summary{})
	case err != nil:
		cancel(nil)
		return err
	default:
		socket := chunked.WithConn(ctx, session.netConn)
		session.client.Unsent = func() int { return chunked.Unsent(socket) }
		session.client.Interrupt = func() {
			session.end(errTooSlow)
			session.interrupt()
		}
		s.add(session)
		stop := context.AfterFunc(life, func() { session.end(context.Cause(life)) })
		go func() {
			defer stop()
			session.run(ctx, done)
		}()
	}
	return nil
}

// run serves the connection until it ends.
func (s *session) run(ctx context.Context, done func(Summary)) {
	defer s.server.remove(s)
	s.goroutines.Go(func() { s.readLoop(ctx) })
	s.pinger.start(s)
	s.end(recoverPanic(func() error { return s.handler.run(ctx, s) }))
	s.pinger.stop(s)
	s.goroutines.Wait()
	done(Summary{
		Messages: s.messagesSent.Load(),
		Bytes:    s.bytesSent.Load(),
		Received: s.framesReceived.Load(),
		Close:    s.closeCode,
		Reason:   s.closeReason,
	})
}

// recoverPanic converts a panic to an error, so that a bug in one session does not crash the broker.
func recoverPanic(work func() error) (err error) {
	defer func() {
		if fault := recover(); fault != nil {
			err = fmt.Errorf("panic: %v\n%s", fault, debug.Stack())
		}
	}()
	return work()
}

// end ends the session, unless it has already ended for another reason. It reports whether this call has ended it.
func (s *session) end(cause error) (ended bool) {
	s.endOnce.Do(func() {
		ended = true
		s.cancel(cause)
		s.goroutines.Go(func() { s.close(cause) })
	})
	return ended
}

// interrupt interrupts all reads and writes.
func (s *session) interrupt() { _ = s.netConn.SetDeadline(time.Now()) }

// closeTimeout is the timeout for writing the last frame.
const closeTimeout = 2 * time.Second

// close sends the reason to the client, and closes the connection. It takes a few seconds
// at most.
func (s *session) close(cause error) {
	if errors.Is(cause, errConnectionGone) {
		_ = s.conn.CloseNow()
		return
	}
	p := s.logAndBuildProblem(cause)
	s.closeCode = api.CloseCodeOf(p.Code)
	s.closeReason = string(p.Code)
	if s.closeCode != api.CloseNoPong && s.closeCode != api.CloseTooSlow {
		s.writeFinalFrame(api.ErrorFrame{Type: api.FrameError, Problem: p, Close: s.closeCode})
	}
	_ = s.conn.Close(websocket.StatusCode(s.closeCode), s.closeReason)
}

// logAndBuildProblem returns an error as the client sees it, and logs it.
func (s *session) logAndBuildProblem(err error) *api.Problem {
	p, _ := s.server.refusals.Problem(err, s.path, s.requestID, s.remoteAddrAttr())
	return p
}

func (s *session) remoteAddrAttr() slog.Attr {
	return slog.String("remote", s.netConn.RemoteAddr().String())
}

// writeFinalFrame writes a frame, but gives up soon if the client does not take it.
func (s *session) writeFinalFrame(frame any) {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	data, err := api.Marshal(frame)
	if err != nil {
		return
	}
	select {
	case s.writeLock <- struct{}{}:
		// Passing ctx is safe here: the WebSocket library closes the connection on cancellation, but this is the last
		// frame.
		_ = s.conn.Write(ctx, websocket.MessageText, data)
		<-s.writeLock
	case <-ctx.Done():
	}
}

// send encodes a frame and writes it.
func (s *session) send(ctx context.Context, frame any) error {
	data, err := api.Marshal(frame)
	if err != nil {
		return err
	}
	return s.write(ctx, data)
}

// sendMessages writes a frame with n messages. It marks the client as busy, so that a pong delayed by processing them
// is tolerated.
func (s *session) sendMessages(ctx context.Context, frame []byte, n int) error {
	if err := s.write(ctx, frame); err != nil {
		return err
	}
	s.pinger.sentSinceLastPing.Store(true)
	s.messagesSent.Add(int64(n))
	return nil
}

var errTooSlow = domain.NewError(api.TooSlow, "The client did not take a frame in time.")

// write writes a frame. It ends the session if the client does not take the frame in time.
// Only one caller writes at a time.
func (s *session) write(ctx context.Context, frame []byte) error {
	select {
	case s.writeLock <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-s.writeLock }()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	timeout := s.server.config.Stuck + time.Duration(len(frame)/minBytesPerSecond)*time.Second
	if s.writeTimer == nil {
		s.writeTimer = time.AfterFunc(timeout, func() { s.end(errTooSlow) })
	} else {
		s.writeTimer.Reset(timeout)
	}
	defer s.writeTimer.Stop()
	s.client.BeginWrite()
	defer s.client.EndWrite()
	began := time.Now()
	// Write without a cancellable context: on cancellation, the WebSocket library would close the connection without a
	// close code. Use s.end to end the session instead.
	if err := s.conn.Write(context.Background(), websocket.MessageText, frame); err != nil {
		return fmt.Errorf("%w: %w", errConnectionGone, err)
	}
	s.bytesSent.Add(int64(len(frame)))
	if time.Since(began) > blockedWriteThreshold {
		s.pinger.sawActivity.Store(true)
	}
	return nil
}

// blockedWriteThreshold is the duration above which a write counts as having blocked on the client. Completing such a write shows that
// the client is alive.
const blockedWriteThreshold = 50 * time.Millisecond

// minBytesPerSecond is the lowest accepted rate for large frames, in bytes per second.
const minBytesPerSecond = 64 << 10

// readLoop handles frames until the connection ends.
func (s *session) readLoop(ctx context.Context) {
	for {
		// Do not pass ctx: on cancellation, the WebSocket library would close the connection without a close code.
		kind, frame, err := s.readFrame(context.Background())
		if err == nil {
			s.pinger.sawActivity.Store(true)
			s.framesReceived.Add(1)
			err = recoverPanic(func() error { return s.handler.receive(ctx, s, kind, frame) })
		}
		s.memoryAccount.Close()
		if err != nil {
			s.end(err)
			return
		}
	}
}

func (s *session) readFrame(ctx context.Context) (kind string, frame []byte, err error) {
	messageType, reader, err := s.conn.Reader(ctx)
	if err != nil {
		return "", nil, fmt.Errorf("%w: %w", errConnectionGone, err)
	}
	if messageType != websocket.MessageText {
		return "", nil, domain.NewError(domain.InvalidRequest, "Frames are text, not binary.")
	}
	data, err := s.memoryAccount.ReadAll(io.LimitReader(reader, api.MaxClientFrame+1), -1)
	if err == nil && len(data) > budget.Small/16 {
		err = s.memoryAccount.Take(strict.Cost(data))
	}
	if errors.Is(err, budget.ErrExhausted) {
		return "", nil, err
	}
	if err != nil {
		return "", nil, fmt.Errorf("%w: %w", errConnectionGone, err)
	}
	if len(data) > api.MaxClientFrame {
		return "", nil, domain.NewError(domain.PayloadTooLarge, "A frame may have %d bytes.", api.MaxClientFrame)
	}
	if data, err = strict.Text(data); err != nil {
		return "", nil, err
	}
	kind, err = frameTypeOf(data)
	return kind, data, err
}

// frameTypeOf returns the type of a frame. It checks that the frame is a JSON object.
func frameTypeOf(frame []byte) (string, error) {
	if jsontext.Value(frame).Kind() != jsontext.KindBeginObject {
		return "", domain.NewError(domain.InvalidRequest, "A frame is a JSON object.")
	}
	var head struct {
		Type *string `json:"type"`
	}
	err := json.Unmarshal(frame, &head, jsontext.AllowDuplicateNames(true))
	_, noString := errors.AsType[*json.SemanticError](err)
	switch {
	case noString:
		return "", invalidFieldError("type", "must be a string")
	case err != nil:
		return "", strict.NotJSON(frame)
	case head.Type == nil:
		return "", invalidFieldError("type", "is missing")
	default:
		return *head.Type, nil
	}
}

// decode reads a frame into a wire type, strictly.
func decode(frame []byte, into any) error { return strict.Decode(frame, into) }

// unknownFrameTypeError returns the error for a frame of another type.
func unknownFrameTypeError(kind string, known ...string) error {
	last := len(known) - 1
	return invalidFieldError("type", "must be %s or %s, not %.40q", strings.Join(known[:last], ", "), known[last], kind)
}

func invalidFieldError(field, format string, args ...any) *domain.Error {
	return &domain.Error{Code: domain.InvalidField, Field: field, Index: -1, Message: fmt.Sprintf(format, args...)}
}
