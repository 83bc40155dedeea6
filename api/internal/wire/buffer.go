package wire

import "sync"

// buffers has memory for responses and frames while they are written. An idle connection needs no buffer.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// largeBuffer is the capacity of the largest buffer that returns to the pool.
const largeBuffer = 512 << 10

// TakeBuffer returns an empty buffer.
func TakeBuffer() *[]byte { return buffers.Get().(*[]byte) } // the pool has only buffers

// GiveBuffer returns a buffer to the pool. The caller must not use it afterwards.
func GiveBuffer(b *[]byte) {
	if cap(*b) <= largeBuffer {
		*b = (*b)[:0]
		buffers.Put(b)
	}
}
