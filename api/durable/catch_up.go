package durable

import (
	"bytes"
	"context"
	"errors"
	"net/http"

	"leat/api/internal/chunked"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/queries"
)

const (
	// maxResponseBytes is the size from which the response to a catch-up read gets no further message.
	maxResponseBytes = 8 << 20
	// partBytes is the size from which a part of that response gets no further message.
	partBytes = 256 << 10
)

// catchUp is the response to a read that does not wait. It has as much of the stream as the limits allow, because the
// protocol's JavaScript client asks only once if it is not to follow the stream.
//
// The headers say where the body ends, so all of it is read before any is sent. The parts for which the read budget has
// no room are read again when their turn comes. So a response is as long under pressure as without it.
type catchUp struct {
	server *Server
	stream string
	isJSON bool

	epoch       domain.Position
	first, next domain.Offset // the response has the messages from first, up to but not including next
	end         domain.Offset // of the stream, when the read began
	erased      int           // number of erased messages
	size        int           // of all parts, in bytes
	parts       []part
	kept        *readbudget.Hold // memory of the parts that have a body
}

// part is a range of the messages of a response.
type part struct {
	first, next domain.Offset
	size        int
	body        []byte // nil if it was not kept
}

// read reads the stream from start, until the response is full.
func (c *catchUp) read(ctx context.Context, start domain.Start) error {
	var last domain.Offset
	err := c.inTurn(ctx, func(ctx context.Context, memory *readbudget.Hold) error {
		page, err := c.server.config.Queries.StreamMessages(ctx, c.stream, queries.StreamFilter{Start: start, Limit: queries.MaxLimit})
		c.epoch = page.Epoch
		c.first = page.Next - domain.Offset(len(page.Messages))
		c.next = c.first
		c.end = page.End
		last = min(c.end, c.first+maxMessages)
		c.addParts(page.Messages, memory)
		return err
	})
	for err == nil && c.next < last && c.size < maxResponseBytes {
		err = c.inTurn(ctx, func(ctx context.Context, memory *readbudget.Hold) error {
			messages, err := c.readPage(ctx, c.next, last)
			c.addParts(messages, memory)
			return err
		})
	}
	return err
}

// inTurn calls use when the read budget has room for a page, and releases that afterwards.
func (c *catchUp) inTurn(ctx context.Context, use func(context.Context, *readbudget.Hold) error) error {
	memory, err := c.server.config.Reads.Read(ctx, readbudget.ClientOf(ctx), partBytes)
	if err != nil {
		return err
	}
	defer memory.Release()
	return use(readbudget.WithHold(ctx, memory), memory)
}

// addParts adds the messages of a page until the response is full.
func (c *catchUp) addParts(messages []*domain.StreamMessage, memory *readbudget.Hold) {
	before := c.size
	for len(messages) > 0 && c.size < maxResponseBytes {
		messages = c.addPart(messages)
	}
	memory.Add(c.size - before) // after an oversized page, fewer reads run at a time
}

// readPage returns at least one of the messages from first, up to but not including next.
func (c *catchUp) readPage(ctx context.Context, first, next domain.Offset) ([]*domain.StreamMessage, error) {
	page, err := c.server.config.Queries.StreamMessages(ctx, c.stream, queries.StreamFilter{
		Start: domain.Start{Kind: domain.StartOffset, Offset: first, Epoch: c.epoch}, Limit: int(min(next-first, queries.MaxLimit)),
	})
	if err == nil && len(page.Messages) == 0 {
		err = domain.NewError(domain.Busy, "The stream %q has lost messages a moment ago.", c.stream)
	}
	return page.Messages, err
}

// addPart makes a part of the first messages, and returns the others.
func (c *catchUp) addPart(messages []*domain.StreamMessage) []*domain.StreamMessage {
	p := part{first: c.next, body: []byte{}}
	for ; len(messages) > 0 && len(p.body) < min(partBytes, maxResponseBytes-c.size); messages = messages[1:] {
		m := messages[0]
		p.body = appendPayload(p.body, m, c.isJSON, m.Offset == c.first)
		if len(m.Payload) == 0 && bytes.Contains(m.Headers, []byte(`"leat-erased"`)) {
			c.erased++
		}
		c.next++
	}
	p.next = c.next
	p.size = len(p.body)
	c.size += p.size
	if !c.kept.TryAdd(cap(p.body)) {
		p.body = nil
	}
	c.parts = append(c.parts, p)
	return messages
}

// brackets returns the bytes before and after the parts.
func (c *catchUp) brackets() (before, after []byte) {
	if c.isJSON {
		return []byte("["), []byte("]")
	}
	return nil, nil
}

// contentLength returns the size of the body in bytes.
func (c *catchUp) contentLength() int {
	before, after := c.brackets()
	return len(before) + c.size + len(after)
}

// writeBody sends the body. After an error it is shorter than its Content-Length, so the client gets an error too.
func (c *catchUp) writeBody(ctx context.Context, w http.ResponseWriter) error {
	before, after := c.brackets()
	if err := chunked.Write(ctx, w, before, c.server.config.Stuck); err != nil {
		return err
	}
	for i := range c.parts {
		if err := c.writePart(ctx, w, &c.parts[i]); err != nil {
			return err
		}
	}
	return c.server.writeAndFlush(ctx, w, after)
}

// writePart sends a part, and lets go of its memory.
func (c *catchUp) writePart(ctx context.Context, w http.ResponseWriter, p *part) error {
	if body := p.body; body != nil {
		p.body = nil
		defer c.kept.Add(-cap(body))
		return chunked.Write(ctx, w, body, c.server.config.Stuck)
	}
	return c.inTurn(ctx, func(ctx context.Context, memory *readbudget.Hold) error {
		body, err := c.readAgain(ctx, *p)
		if err != nil {
			return err
		}
		memory.Add(cap(body))
		return chunked.Write(ctx, w, body, c.server.config.Stuck)
	})
}

var errPartChanged = errors.New("a message was erased during the response")

// readAgain returns the body of a part that was not kept.
func (c *catchUp) readAgain(ctx context.Context, p part) ([]byte, error) {
	body := make([]byte, 0, p.size)
	for next := p.first; next < p.next; {
		messages, err := c.readPage(ctx, next, p.next)
		if err != nil {
			return nil, err
		}
		for _, m := range messages {
			body = appendPayload(body, m, c.isJSON, m.Offset == c.first)
		}
		next += domain.Offset(len(messages))
	}
	if len(body) != p.size {
		return nil, errPartChanged
	}
	return body, nil
}
