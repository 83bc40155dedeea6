package wire

import "sync"

// buffers pools the buffers for writing responses and frames, so that idle connections hold none.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// largeBuffer is the capacity of the largest buffer that returns to the pool.
const largeBuffer = 512 << 10

// TakeBuffer returns an empty buffer.
func TakeBuffer() *[]byte { return buffers.Get().(*[]byte) } // the type assertion is safe: the pool holds only *[]byte

// GiveBuffer returns a buffer to the pool. The caller must not use it afterwards.
func GiveBuffer(b *[]byte) {
	if cap(*b) <= largeBuffer {
		*b = (*b)[:0]
		buffers.Put(b)
	}
}
