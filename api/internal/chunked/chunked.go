// Package chunked writes long HTTP responses to clients that may read slowly. It limits the time without progress, and
// not the time of the whole write.
package chunked

import (
	"context"
	"net/http"
	"time"
)

const (
	// Bytes is the approximate size of a chunk.
	Bytes = 64 << 10
	// FinalTimeout is the time that is left to write once the response has been told to end.
	FinalTimeout = 2 * time.Second
)

// Write writes data in chunks, each with its own timeout. Once ctx has ended, all the rest has FinalTimeout.
func Write(ctx context.Context, w http.ResponseWriter, data []byte, timeout time.Duration) error {
	defer extendWhileDraining(ctx, w, timeout)()
	return writeChunks(ctx, w, data, timeout)
}

// WriteAndFlush is Write, and then sends what w has buffered.
func WriteAndFlush(ctx context.Context, w http.ResponseWriter, data []byte, timeout time.Duration) error {
	defer extendWhileDraining(ctx, w, timeout)()
	if err := writeChunks(ctx, w, data, timeout); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}

func writeChunks(ctx context.Context, w http.ResponseWriter, data []byte, timeout time.Duration) error {
	for {
		size := len(data)
		if size >= 2*Bytes && ctx.Err() == nil {
			size = Bytes
		}
		if err := Extend(ctx, w, timeout); err != nil {
			return err
		}
		if _, err := w.Write(data[:size]); err != nil || size == len(data) {
			return err
		}
		data = data[size:]
	}
}

// Extend gives the client the timeout from now on, also for a write that is blocked in another goroutine.
func Extend(ctx context.Context, w http.ResponseWriter, timeout time.Duration) error {
	control := http.NewResponseController(w)
	err := control.SetWriteDeadline(time.Now().Add(timeout))
	if err == nil && ctx.Err() != nil { // the call above may have overwritten the short deadline of a shutdown
		err = control.SetWriteDeadline(time.Now().Add(FinalTimeout))
	}
	return err
}
