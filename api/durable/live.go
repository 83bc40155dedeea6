package durable

import (
	"context"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"leat/api"
	"leat/api/internal/chunked"
	"leat/eventstore/domain"
	"leat/queries"
)

const (
	// longPollTimeout is the long-poll timeout. The protocol's conformance suite waits only 5 seconds for a response.
	longPollTimeout = 4 * time.Second
	// maxSSEDuration is the duration of an SSE response, after which the client reconnects.
	maxSSEDuration    = time.Minute
	heartbeatInterval = 15 * time.Second
)

func (s *Server) subscribe(ctx context.Context, r *Request, start domain.Start) (api.Subscription, error) {
	return s.config.Streams.Subscribe(ctx, domain.SubscribeRequest{Stream: r.Name, Start: start, Actor: r.Actor})
}

// serveLongPoll serves a long poll, responding as soon as there are messages.
func (s *Server) serveLongPoll(w http.ResponseWriter, r *Request, state *queries.DurableStream, start domain.Start) error {
	subscription, err := s.subscribe(r.Context(), r, start)
	if err != nil {
		return err
	}
	defer subscription.Close()
	batch, err := subscription.Next(r.Context(), longPollTimeout)
	closed := hasCode(err, domain.StreamIsClosed)
	if closed {
		batch.Next = subscription.Subscribed().Next
		batch.End = batch.Next.Offset
	} else if err != nil {
		return err
	}
	whole := batch.Next.Offset >= batch.End
	if whole && len(batch.Messages) > 0 { // reload the state: the last append may also have closed the stream
		fresh, err := s.config.Queries.DurableStream(r.Context(), r.Name)
		if err != nil {
			return err
		}
		closed = fresh.Closed && fresh.End == batch.Next.Offset
	}
	header := w.Header()
	s.setOffsetHeaders(header, state, batch.Next.Offset, closed)
	if whole {
		header.Set(headerUpToDate, trueValue)
	}
	if !closed {
		header.Set(headerCursor, nextCacheCursor(r.URL.Query().Get("cursor")))
	}
	if len(batch.Messages) == 0 {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}
	s.writeBody(w, r, bodyOf(batch.Messages, state.ContentType))
	return nil
}

// serveSSE streams messages as Server-Sent Events for a limited time. It returns an error only if it has sent nothing.
// Otherwise the client learns of the error when it reconnects.
func (s *Server) serveSSE(w http.ResponseWriter, r *Request, state *queries.DurableStream, start domain.Start) error {
	ctx, cancel := context.WithTimeout(r.Context(), maxSSEDuration)
	defer cancel()
	subscription, err := s.subscribe(ctx, r, start)
	if err != nil {
		return err
	}
	defer subscription.Close()
	header := w.Header()
	header.Set("Content-Type", "text/event-stream")
	header.Set("Cache-Control", "no-cache")
	header.Set("X-Accel-Buffering", "no") // a proxy with a buffer would delay messages
	if !isText(state.ContentType) {
		header.Set(headerSSEDataEncoding, "base64")
	}
	w.WriteHeader(http.StatusOK)

	var (
		cursor = r.URL.Query().Get("cursor")
		at     = subscription.Subscribed()
		batch  = domain.StreamBatch{Next: at.Next, End: at.End}
		out    []byte
	)
	for first := true; ; first = false {
		closed := hasCode(err, domain.StreamIsClosed) || state.Closed && batch.Next.Offset == state.End
		switch {
		case err != nil && !closed:
			return nil
		case len(batch.Messages) > 0:
			out = appendDataEvent(out, batch.Messages, state.ContentType)
			fallthrough
		case closed, first && batch.Next.Offset >= batch.End:
			out = appendControlEvent(out, &controlEvent{
				Next: s.formatOffset(state.Place(batch.Next.Offset)), Cursor: nextCacheCursor(cursor), UpToDate: batch.Next.Offset >= batch.End, Closed: closed,
			})
		case !first:
			out = append(out, ": heartbeat\n\n"...)
		}
		// A slow client gets its last event whole, even if the response's time ends meanwhile.
		if s.writeAndFlush(r.Context(), w, out) != nil || closed || ctx.Err() != nil {
			return nil
		}
		next := batch.Next
		out = nil // the read budget takes the batch as sent
		if batch, err = subscription.Next(ctx, heartbeatInterval); err != nil {
			batch = domain.StreamBatch{Next: next, End: next.Offset}
		}
	}
}

// nextCacheCursor returns a cache-busting cursor: the number of the current 20-second interval. It always differs from the
// client's cursor, so that an HTTP cache cannot serve the same response forever.
func nextCacheCursor(given string) string {
	const length = 20 * time.Second
	n := int64(time.Since(time.Date(2024, time.October, 9, 0, 0, 0, 0, time.UTC)) / length)
	if sent, err := strconv.ParseInt(given, 10, 64); err == nil && sent >= n && sent < maxSafeInteger {
		n = sent + 1 + rand.Int64N(int64(time.Hour/length))
	}
	return strconv.FormatInt(n, 10)
}

// writeAndFlush writes and flushes part of a response.
func (s *Server) writeAndFlush(ctx context.Context, w http.ResponseWriter, data []byte) error {
	return chunked.WriteAndFlush(ctx, w, data, s.config.Stuck)
}
