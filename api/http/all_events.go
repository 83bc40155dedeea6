package httpapi

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/readbudget"
	"leat/queries"
)

// eventFraming writes events as text.
type eventFraming interface {
	contentType() string
	event(b []byte, e api.Event) []byte
	heartbeat(b []byte) []byte
	end(b []byte, p *api.Problem) []byte
}

func (ndjson) event(b []byte, e api.Event) []byte { return e.AppendLine(b) }

func (ndjson) heartbeat(b []byte) []byte { return append(b, '\n') }

func (sse) event(b []byte, e api.Event) []byte {
	b = append(b, "id: "...)
	b = strconv.AppendInt(b, int64(e.Position), 10)
	b = append(b, "\nevent: message\ndata: "...)
	return append(e.AppendLine(b), '\n')
}

func (sse) heartbeat(b []byte) []byte { return append(b, ": heartbeat\n\n"...) }

// streamAllEvents streams all events that match the filter. It opens the log before it writes any headers, so that a failure
// to open it still gets an HTTP error status.
func (s *server) streamAllEvents(c *call, f eventFraming, filter queries.EventsFilter) error {
	control := http.NewResponseController(c.w)
	ctx, release := s.streamingContext(c, func() {
		// A client that does not read must not delay shutdown.
		_ = control.SetWriteDeadline(time.Now().Add(finalWriteTimeout))
	})
	defer release()
	var omitted []api.Omission
	filter.OnOmitted = func(o api.Omission) { omitted = append(omitted, o) }
	log, err := s.Queries.ReadLog(ctx, filter)
	if err != nil {
		return err
	}
	c.page.Release() // each chunk has its own
	c.setOmittedHeader(omitted)
	c.w.Header().Set("Content-Type", f.contentType())
	c.w.Header().Set("X-Accel-Buffering", "no") // a proxy with a buffer would delay events
	c.w.WriteHeader(http.StatusOK)
	if c.r.Method == http.MethodHead {
		return nil
	}
	w := chunkWriter{call: c, writeTimeout: s.Stuck}
	err = w.writeAndFlush(ctx, nil)
	if err == nil {
		r := &eventStreamer{
			LogReader: log, framing: f, logHead: s.Head, follow: filter.Follow, omitPayloads: filter.WithoutPayload, heartbeatInterval: s.Heartbeat,
			readBudget: c.readBudget, client: c.client(),
		}
		err = r.streamTo(ctx, &w)
	}
	info := requestInfoOf(c.r)
	info.messagesSent = w.messagesSent
	info.endReason = "complete"
	if err == nil {
		return nil
	}
	info.endReason = reasonClientClosed
	if err = contextCauseOr(ctx, err); w.writeFailed || errors.Is(err, context.Canceled) {
		return nil
	}
	// The status was sent already, so the problem comes after the events.
	p, _ := s.logAndBuildProblem(c, err)
	info.endReason = string(p.Code)
	_ = w.writeAndFlush(ctx, f.end(nil, p))
	return nil
}

// eventStreamer writes the events of a log reader into a response.
type eventStreamer struct {
	*queries.LogReader
	framing           eventFraming
	logHead           *eventstore.Head
	follow            bool
	omitPayloads      bool // omit payloads
	heartbeatInterval time.Duration
	readBudget        *readbudget.Pool
	client            *readbudget.Client
	lastChunkBytes    int // the next chunk is probably as large
}

// eventChunk is a chunk of encoded events.
type eventChunk struct {
	text       []byte
	eventCount int64
	memory     *readbudget.Hold
	written    chan struct{} // closed when the chunk has been sent
}

// streamTo reads the next chunk in another goroutine while it writes one. A slow client holds no database resources.
func (r *eventStreamer) streamTo(ctx context.Context, w *chunkWriter) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pieces := make(chan eventChunk)
	failed := make(chan error, 1)
	go func() {
		defer close(pieces)
		failed <- r.readChunks(ctx, pieces)
	}()
	if err := r.writeChunks(ctx, w, pieces); err != nil {
		cancel()
		for p := range pieces { // drain the channel until the reader exits
			p.memory.Release()
		}
		return err
	}
	return <-failed
}

// writeChunks writes chunks until there are no more. It writes heartbeats while the reader finds nothing, or waits for its
// turn or for new events.
func (r *eventStreamer) writeChunks(ctx context.Context, w *chunkWriter, from <-chan eventChunk) error {
	for {
		select {
		case <-time.After(r.heartbeatInterval):
			if err := w.writeAndFlush(ctx, r.framing.heartbeat(nil)); err != nil {
				return err
			}
		case p, more := <-from:
			if !more {
				return nil
			}
			err := w.writeAndFlush(ctx, p.text)
			p.memory.Release()
			close(p.written)
			if err != nil {
				return err
			}
			w.messagesSent += p.eventCount
		}
	}
}

// readChunks sends chunks until all events are read. With follow, it waits for new events.
func (r *eventStreamer) readChunks(ctx context.Context, to chan<- eventChunk) error {
	for {
		for !r.Done() {
			if err := r.sendNext(ctx, to); err != nil {
				return err
			}
		}
		if !r.follow || r.Complete() {
			return nil
		}
		if err := r.waitForEvents(ctx); err != nil {
			return err
		}
	}
}

// sendNext sends the next events, if it finds any.
func (r *eventStreamer) sendNext(ctx context.Context, to chan<- eventChunk) error {
	memory, err := r.readBudget.Read(ctx, r.client, readbudget.MinChunk)
	if err != nil {
		return err
	}
	p, err := r.readChunk(ctx, memory)
	if err != nil || len(p.text) == 0 {
		memory.Release()
		return err
	}
	written := p.written
	select {
	case to <- p:
	case <-ctx.Done():
		memory.Release()
		return ctx.Err()
	}
	if r.readBudget.HasRoomToReadAhead() {
		return nil
	}
	select {
	case <-written:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// readChunk reads and encodes as many events as the memory allows.
func (r *eventStreamer) readChunk(ctx context.Context, memory *readbudget.Hold) (eventChunk, error) {
	p := eventChunk{text: make([]byte, 0, min(r.lastChunkBytes+r.lastChunkBytes/8, memory.PageBytes())), memory: memory, written: make(chan struct{})}
	err := r.Next(readbudget.WithHold(ctx, memory), func(e *queries.Event) {
		event := EventOf(e)
		if r.omitPayloads {
			event.Payload, event.PayloadBase64 = nil, nil
		}
		p.text = r.framing.event(p.text, event)
		p.eventCount++
	})
	r.lastChunkBytes = len(p.text)
	memory.Add(cap(p.text) + r.ReadAheadBytes())
	return p, err
}

// waitForEvents waits for new events in the log.
func (r *eventStreamer) waitForEvents(ctx context.Context) error {
	settled, err := r.logHead.Wait(ctx, r.Settled())
	if err != nil {
		return err
	}
	return r.Extend(ctx, settled)
}
