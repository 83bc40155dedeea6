package httpapi

import (
	"context"
	"errors"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/chunked"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// streamSubscription streams a subscription as NDJSON or Server-Sent Events, until the client disconnects or the
// subscription ends.
func (s *server) streamSubscription(c *call, f messageFraming, request domain.SubscribeRequest) error {
	control := http.NewResponseController(c.w)
	ctx, release := s.streamingContext(c, func() {
		// A client that does not read must not delay shutdown.
		_ = control.SetWriteDeadline(time.Now().Add(finalWriteTimeout))
	})
	defer func() {
		release()
		_ = control.SetWriteDeadline(time.Time{}) // clear the deadline for the connection's next request
	}()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if request.Point != "" {
		request = withWindowOfOneBatch(request)
	}
	subscription, err := s.Streams.Subscribe(readbudget.WithClient(ctx, c.client()), request)
	if err != nil {
		return contextCauseOr(ctx, err)
	}
	defer subscription.Close()
	at := subscription.Subscribed()
	if at.PartitionCount > 1 { // another member may get the buffered messages too
		chunked.LimitUnsent(ctx)
	}
	header := c.w.Header()
	header.Set("Content-Type", f.contentType())
	header.Set("Cache-Control", "no-store")
	header.Set("X-Accel-Buffering", "no") // a proxy with a buffer would delay messages
	header.Set(headerStreamEpoch, at.Next.Epoch.String())
	header.Set(headerNextOffset, at.Next.Offset.String())
	if at.Generation != 0 {
		header.Set(headerPointGeneration, at.Generation.String())
	}
	if at.Reader.Subscription != 0 {
		header.Set(headerPointReader, at.Reader.String())
	}
	c.w.WriteHeader(http.StatusOK)

	w := chunkWriter{call: c, writeTimeout: s.Stuck}
	err = w.writeAndFlush(ctx, f.begin(nil, at, s.LogID))
	if request.Point != "" {
		extend := func() {
			c.client().MarkSlow()
			_ = chunked.Extend(ctx, c.w, s.Stuck) // the write reports a broken connection
		}
		w.reader = &pointReader{Subscription: subscription, queries: s.Queries, timeout: s.Stuck, extend: extend, held: at.Leases}
		subscription = w.reader
	}
	for err == nil {
		err = w.writeNextBatch(ctx, f, subscription, s.Heartbeat)
	}
	info := requestInfoOf(c.r)
	info.messagesSent = w.messagesSent
	info.endReason = reasonClientClosed
	if err = contextCauseOr(ctx, err); w.writeFailed || errors.Is(err, context.Canceled) {
		return nil
	}
	// The status was sent already, so the problem comes after the messages.
	p, _ := s.logAndBuildProblem(c, err)
	info.endReason = string(p.Code)
	_ = w.writeAndFlush(ctx, f.end(nil, p))
	return nil
}

// finalWriteTimeout is the timeout for writing the final error of a streaming response.
const finalWriteTimeout = chunked.FinalTimeout

// contextCauseOr returns why the context ended, or err if the context has not ended.
func contextCauseOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// chunkWriter writes a streaming response in chunks, each with its own deadline.
type chunkWriter struct {
	call         *call
	writeTimeout time.Duration
	reader       *pointReader // nil unless the response is a subscription with a point
	buffer       []byte
	messagesSent int64
	writeFailed  bool
}

// chunkBytes is the size in bytes from which a response or a buffer counts as large.
const chunkBytes = 256 << 10

// minReadBytesPerSecond is the minimum throughput, in bytes per second, at which a client must read a large response.
const minReadBytesPerSecond = 64 << 10

// writeNextBatch writes the next messages of a subscription, or a heartbeat.
func (w *chunkWriter) writeNextBatch(ctx context.Context, f messageFraming, from api.Subscription, heartbeat time.Duration) error {
	batch, err := from.Next(ctx, heartbeat)
	if err != nil {
		return err
	}
	out := w.buffer[:0]
	if len(batch.Messages) == 0 || batch.Assigned {
		out = f.heartbeatOrAssignment(out, &batch)
	}
	for i, m := range batch.Messages {
		lease := leaseOf(&batch, i)
		if w.reader != nil && w.reader.hasLost(lease) {
			continue
		}
		w.messagesSent++
		if out = f.message(out, m, lease); len(out) >= chunked.Bytes {
			if err := w.write(ctx, out, false); err != nil {
				return err
			}
			out = out[:0]
		}
	}
	if err := w.writeAndFlush(ctx, out); err != nil {
		return err
	}
	w.buffer = out
	if cap(out) > chunkBytes || len(batch.Messages) == 0 {
		w.buffer = nil // an idle subscriber needs no memory for a buffer
	}
	return nil
}

// writeAndFlush writes and flushes a chunk.
func (w *chunkWriter) writeAndFlush(ctx context.Context, data []byte) error {
	return w.write(ctx, data, true)
}

func (w *chunkWriter) write(ctx context.Context, data []byte, flush bool) (err error) {
	send := func() error {
		if flush {
			return chunked.WriteAndFlush(ctx, w.call.w, data, w.writeTimeout)
		}
		return chunked.Write(ctx, w.call.w, data, w.writeTimeout)
	}
	if w.reader != nil {
		err = w.reader.during(ctx, send)
	} else {
		err = send()
	}
	w.writeFailed = err != nil
	return err
}

// streamingResponses tracks the streaming responses, so that shutdown can end them.
type streamingResponses struct {
	mu      sync.Mutex
	stopped bool
	lastID  int
	cancels map[int]func()
}

var errShuttingDown = domain.NewError(domain.ShuttingDown, "The broker stops; connect again.")

// register returns a context that is canceled with its parent or at broker shutdown. Shutdown also runs the hurry
// callback, which should unblock pending writes. The caller must call release when the response ends.
func (o *streamingResponses) register(parent context.Context, hurry func()) (ctx context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(parent)
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stopped {
		cancel(errShuttingDown)
	}
	o.lastID++
	id := o.lastID
	if o.cancels == nil {
		o.cancels = map[int]func(){}
	}
	o.cancels[id] = func() {
		cancel(errShuttingDown)
		hurry()
	}
	return ctx, func() {
		cancel(nil)
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.cancels, id)
	}
}

// stop ends all open responses, and later ones as soon as they begin.
func (o *streamingResponses) stop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.stopped = true
	for _, end := range o.cancels {
		end()
	}
}

// Headers of streaming responses.
const (
	headerStreamEpoch = "Leat-Stream-Epoch"
	headerNextOffset  = "Leat-Stream-Next"

	headerPointGeneration = "Leat-Point-Generation"
	headerPointReader     = "Leat-Point-Reader"
)

// messageFraming writes the messages of a stream as text.
type messageFraming interface {
	contentType() string
	begin(b []byte, at domain.Subscribed, log domain.LogID) []byte
	message(b []byte, m *domain.StreamMessage, lease domain.Lease) []byte
	// heartbeatOrAssignment writes a heartbeat, or the new partitions of a group's member.
	heartbeatOrAssignment(b []byte, batch *domain.StreamBatch) []byte
	heartbeatFrame(b []byte, next domain.Offset, frame []byte) []byte
	end(b []byte, p *api.Problem) []byte
}

// withHeartbeatFrames writes heartbeats that a script can read. Subscribers have to ask for them, because one that does
// not expect them could take them for messages.
type withHeartbeatFrames struct{ messageFraming }

func (f withHeartbeatFrames) heartbeatOrAssignment(b []byte, batch *domain.StreamBatch) []byte {
	if batch.Assigned {
		return f.messageFraming.heartbeatOrAssignment(b, batch)
	}
	frame := api.HeartbeatFrame{Type: api.FrameHeartbeat, Next: &batch.Next.Offset, End: &batch.End, Paused: batch.Paused}
	return f.heartbeatFrame(b, batch.Next.Offset, appendJSON(nil, frame))
}

// ndjson writes one message in each line.
type ndjson struct{}

func (ndjson) contentType() string { return ndjsonType }

func (ndjson) begin(b []byte, _ domain.Subscribed, _ domain.LogID) []byte { return b }

func (ndjson) message(b []byte, m *domain.StreamMessage, lease domain.Lease) []byte {
	return append(api.AppendStreamLine(b, m, lease), '\n')
}

func (ndjson) heartbeatOrAssignment(b []byte, _ *domain.StreamBatch) []byte {
	return append(b, '\n')
}

func (ndjson) heartbeatFrame(b []byte, _ domain.Offset, frame []byte) []byte {
	return append(append(b, frame...), '\n')
}

func (ndjson) end(b []byte, p *api.Problem) []byte {
	b = append(b, `{"error":`...)
	return append(appendJSON(b, p), "}\n"...)
}

// sse writes Server-Sent Events, as in the HTML standard.
type sse struct {
	// filtered is set if the subscriber gets only some messages. Heartbeats then carry an event id too, so that a
	// reconnecting browser resumes after the skipped messages.
	filtered bool
	epoch    domain.Position // generation of the stream to which the offsets belong; set by begin
}

const (
	// sseRetryMillis is how long a browser waits before it reconnects to an SSE stream. neverRetryMillis, a very long delay, is
	// sent instead after a permanent error, because an SSE stream cannot tell the browser to stop reconnecting.
	sseRetryMillis   = 2000
	neverRetryMillis = 24 * 60 * 60 * 1000
)

func (sse) contentType() string { return sseType }

func (f *sse) begin(b []byte, at domain.Subscribed, log domain.LogID) []byte {
	f.epoch = at.Next.Epoch
	b = appendSSERetry(b, sseRetryMillis)
	b = f.appendEventID(b, at.Next.Offset-1) // a browser has to resume here even if it has got no message
	b = append(b, "event: subscribed\ndata: "...)
	frame := api.SubscribedFrameOf(at)
	frame.Log = log
	return append(appendJSON(b, frame), "\n\n"...)
}

func (f *sse) message(b []byte, m *domain.StreamMessage, lease domain.Lease) []byte {
	b = f.appendEventID(b, m.Offset)
	b = append(b, "event: message\ndata: "...)
	return append(api.AppendStreamLine(b, m, lease), "\n\n"...)
}

// appendEventID writes the epoch and the offset after which a browser resumes.
func (f *sse) appendEventID(b []byte, last domain.Offset) []byte {
	b = append(b, "id: "...)
	b = append(strconv.AppendInt(b, int64(f.epoch), 10), ':')
	return append(strconv.AppendInt(b, int64(last), 10), '\n')
}

// startAfterEventID returns where a browser resumes. The ID has the offset -1 if it is at the beginning of the stream.
func startAfterEventID(id string) (domain.Start, error) {
	step := domain.Offset(1)
	if epoch, atBeginning := strings.CutSuffix(id, ":-1"); atBeginning {
		id = epoch + ":0"
		step = 0
	}
	last, err := domain.ParseStreamPosition(id)
	if err != nil || last.Epoch == 0 {
		return domain.Start{}, invalidFieldError("Last-Event-ID", "must be the id of an event: the epoch of the stream and an offset, such as 17:100")
	}
	return domain.Start{Kind: domain.StartOffset, Epoch: last.Epoch, Offset: last.Offset + step}, nil
}

func (f *sse) heartbeatOrAssignment(b []byte, batch *domain.StreamBatch) []byte {
	if batch.Assigned {
		b = append(b, "event: assigned\ndata: "...)
		frame := api.AssignedFrameOf(batch.Held)
		return append(appendJSON(b, frame), "\n\n"...)
	}
	b = append(b, ": heartbeat\n"...)
	if f.filtered && batch.Next.Offset > 0 {
		b = f.appendEventID(b, batch.Next.Offset-1)
	}
	return append(b, '\n')
}

func (f *sse) heartbeatFrame(b []byte, next domain.Offset, frame []byte) []byte {
	b = f.appendEventID(b, next-1)
	b = append(b, "event: heartbeat\ndata: "...)
	return append(append(b, frame...), "\n\n"...)
}

func (sse) end(b []byte, p *api.Problem) []byte {
	retry := sseRetryMillis
	if !api.CloseCodeOf(p.Code).Reconnect() {
		retry = neverRetryMillis
	}
	b = append(appendSSERetry(b, retry), "event: error\ndata: "...)
	return append(appendJSON(b, p), "\n\n"...)
}

func appendSSERetry(b []byte, millis int) []byte {
	b = append(b, "retry: "...)
	return append(strconv.AppendInt(b, int64(millis), 10), '\n')
}

func appendJSON(b []byte, v any) []byte {
	data, err := api.Marshal(v)
	if err != nil {
		panic(err) // marshaling this struct cannot fail
	}
	return append(b, data...)
}

// framingOf chooses the format of a subscription by the header Accept. The type with the highest
// quality wins, and the first one of several with the same quality.
func framingOf(r *http.Request, filtered bool) (messageFraming, error) {
	accept := strings.Join(r.Header.Values("Accept"), ",")
	if accept == "" {
		return ndjson{}, nil
	}
	var (
		best messageFraming
		most float64
	)
	for part := range strings.SplitSeq(accept, ",") {
		media, params, err := mime.ParseMediaType(part)
		if err != nil {
			continue
		}
		quality := 1.0
		if q, given := params["q"]; given {
			quality, _ = strconv.ParseFloat(q, 64) // a quality that is not a number counts as 0
		}
		if quality <= most {
			continue
		}
		switch media {
		case sseType, "text/*":
			best, most = &sse{filtered: filtered}, quality
		case ndjsonType, "application/*", "*/*":
			best, most = ndjson{}, quality
		}
	}
	if best == nil {
		return nil, domain.NewError(api.NotAcceptable, "A subscription is served as %s, as %s, or over a WebSocket.", sseType, ndjsonType)
	}
	return best, nil
}
