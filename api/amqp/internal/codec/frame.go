package codec

import (
	"encoding/binary"
	"fmt"
	"io"
	"reflect"
	"sync"
)

// Types of frames.
const (
	FrameMethod    = 1
	FrameHeader    = 2
	FrameBody      = 3
	FrameHeartbeat = 8
)

const (
	frameEnd        = 0xCE
	frameHeaderSize = 7
	frameOverhead   = frameHeaderSize + 1 // frame overhead in bytes: header and end marker
)

// Frame is a frame that was read.
type Frame struct {
	Type    uint8
	Channel uint16
	Payload []byte // valid until the next frame is read
}

// Reader reads frames. It uses a small buffer while traffic is low, because thousands of connections may be idle.
type Reader struct {
	Source   io.Reader
	FrameMax int // maximum frame size in bytes

	inlineBuffer           [1 << 10]byte
	buffer                 []byte
	unreadStart, unreadEnd int
}

const largeBufferSize = 64 << 10

var largeBufferPool = sync.Pool{New: func() any { return new([largeBufferSize]byte) }}

// FrameError says that the bytes are not a frame.
type FrameError struct{ text string }

func (e *FrameError) Error() string { return e.text }

// Next reads a frame. After a FrameError, nothing more can be read.
func (r *Reader) Next() (f Frame, err error) {
	for {
		size, err := r.nextFrameSize()
		if err != nil {
			return f, err
		}
		if have := r.buffer[r.unreadStart:r.unreadEnd]; size > 0 && len(have) >= size {
			if have[size-1] != frameEnd {
				return f, &FrameError{"a frame does not end where its size says"}
			}
			r.unreadStart += size
			return Frame{have[0], binary.BigEndian.Uint16(have[1:]), have[frameHeaderSize : size-1]}, nil
		}
		if err := r.fill(size); err != nil {
			return f, err
		}
	}
}

// Waiting reports whether Next has to wait for the client.
func (r *Reader) Waiting() bool {
	size, err := r.nextFrameSize()
	return err == nil && (size == 0 || r.unreadEnd-r.unreadStart < size)
}

// CutShort reports whether the next frame is incomplete and the last read filled the small buffer used during low
// traffic. If so, more data may already be waiting.
func (r *Reader) CutShort() bool {
	return r.unreadEnd == len(r.inlineBuffer) && len(r.buffer) == len(r.inlineBuffer) && r.Waiting()
}

// ReadOnce reads from the source once, whether or not that completes a frame. Next reports any error.
func (r *Reader) ReadOnce() {
	if size, err := r.nextFrameSize(); err == nil {
		_ = r.fill(size) // a broken connection fails the next read too
	}
}

// nextFrameSize returns the size of the next frame, or 0 if its head is not there yet.
func (r *Reader) nextFrameSize() (int, error) {
	have := r.buffer[r.unreadStart:r.unreadEnd]
	if len(have) < frameHeaderSize {
		return 0, nil
	}
	size := int64(binary.BigEndian.Uint32(have[3:])) + frameOverhead
	if size > int64(r.FrameMax) {
		return 0, &FrameError{fmt.Sprintf("a frame has %d bytes, more than %d", size, r.FrameMax)}
	}
	return int(size), nil
}

// fill reads more bytes, into a buffer with room for a frame of the given size.
func (r *Reader) fill(size int) error {
	rest := r.buffer[r.unreadStart:r.unreadEnd]
	full := r.unreadEnd == len(r.buffer) && r.unreadEnd > 0 // the last read filled the buffer, so more data may be waiting
	switch {
	case size > largeBufferSize && size > len(r.buffer):
		r.switchBuffer(make([]byte, size), rest)
	case (full || size > len(r.inlineBuffer)) && len(r.buffer) < largeBufferSize:
		large := largeBufferPool.Get().(*[largeBufferSize]byte)
		r.switchBuffer(large[:], rest)
	case len(rest) == 0 && !full && len(r.buffer) != len(r.inlineBuffer):
		r.switchBuffer(r.inlineBuffer[:], nil)
	case r.unreadStart > 0:
		r.unreadEnd = copy(r.buffer, rest)
		r.unreadStart = 0
	}
	n, err := r.Source.Read(r.buffer[r.unreadEnd:])
	r.unreadEnd += n
	if n > 0 {
		return nil
	}
	return err
}

// switchBuffer switches to another buffer, keeping the unread bytes.
func (r *Reader) switchBuffer(buffer, rest []byte) {
	old := r.buffer
	r.unreadStart = 0
	r.unreadEnd = copy(buffer, rest)
	r.buffer = buffer
	if len(old) == largeBufferSize {
		largeBufferPool.Put((*[largeBufferSize]byte)(old))
	}
}

// Close returns the buffer to the pool.
func (r *Reader) Close() { r.switchBuffer(nil, nil) }

func beginFrame(b []byte, kind uint8, channel uint16) []byte {
	b = binary.BigEndian.AppendUint16(append(b, kind), channel)
	return append(b, 0, 0, 0, 0)
}

// endFrame completes the frame that starts at b[place], by filling in its size and appending the frame-end byte.
func endFrame(b []byte, place int) []byte {
	binary.BigEndian.PutUint32(b[place+3:], uint32(len(b)-place-frameHeaderSize))
	return append(b, frameEnd)
}

// AppendMethod appends the frame of a method.
func AppendMethod(b []byte, channel uint16, m Method) ([]byte, error) {
	place := len(b)
	c := coder{data: beginFrame(b, FrameMethod, channel), writing: true}
	id := methodIDByType[reflect.TypeOf(m).Elem()]
	c.short(&id.Class)
	c.short(&id.Method)
	c.method(m)
	if c.err != nil {
		return b[:place], c.err
	}
	return endFrame(c.data, place), nil
}

const basicClass = 60

// AppendContent appends the frames of the properties and the body of a message.
func AppendContent(b []byte, channel uint16, properties, body []byte, frameMax int) []byte {
	place := len(b)
	b = beginFrame(b, FrameHeader, channel)
	b = binary.BigEndian.AppendUint16(b, basicClass)
	b = append(b, 0, 0)
	b = binary.BigEndian.AppendUint64(b, uint64(len(body)))
	b = endFrame(append(b, properties...), place)
	for len(body) > 0 {
		part := body[:min(len(body), frameMax-frameOverhead)]
		place = len(b)
		b = endFrame(append(beginFrame(b, FrameBody, channel), part...), place)
		body = body[len(part):]
	}
	return b
}

// ReadHeader parses a content header frame. It returns the body size, and the encoded properties to pass to
// ReadProperties.
func ReadHeader(payload []byte) (size uint64, list []byte, err error) {
	var class, weight uint16
	c := coder{data: payload}
	c.short(&class)
	c.short(&weight)
	c.longlong(&size)
	if c.err == nil && class != basicClass {
		c.err = fmt.Errorf("a header frame is of class %d, not %d", class, basicClass)
	}
	return size, c.data, c.err
}

// Heartbeat is a heartbeat frame.
var Heartbeat = []byte{FrameHeartbeat, 0, 0, 0, 0, 0, 0, frameEnd}
