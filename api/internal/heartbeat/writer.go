package heartbeat

import (
	"encoding/json"
	"maps"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"leat/eventstore/progress"
)

// Writer is an http.ResponseWriter that sends heartbeats while its handler works. A response that is ready before the first
// heartbeat passes unchanged. A later one is sent as frames, and so is a streamed one, which may fall silent afterwards.
//
// Call End or Stop before the handler returns to net/http.
type Writer struct {
	to       http.ResponseWriter
	interval time.Duration
	header   http.Header // the handler's own copy, because a heartbeat may send the headers of to at any time
	step     atomic.Pointer[progress.Step]

	mu          sync.Mutex // protects to, and the fields below
	timer       *time.Timer
	stopped     bool
	framed      bool
	wroteHeader bool // the handler has given its status
}

// NewWriter returns a writer whose heartbeats begin an interval after Start.
func NewWriter(to http.ResponseWriter, interval time.Duration) *Writer {
	w := &Writer{to: to, interval: interval, header: to.Header().Clone()}
	w.Watch(progress.Step{})
	return w
}

// Start schedules the heartbeats. The request's body must have been read, because HTTP/1 discards it once the response begins.
func (w *Writer) Start() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil {
		w.timer = time.AfterFunc(w.interval, w.beat)
	}
}

// Watch sets the progress that the next heartbeats report.
func (w *Writer) Watch(step progress.Step) { w.step.Store(&step) }

func (w *Writer) beat() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return
	}
	if !w.framed {
		// The real response may turn out to be one that closes the connection, and by then it is too late to say so.
		w.to.Header().Set("Connection", "close")
		w.beginFrames()
	}
	step := w.step.Load()
	if err := w.writeFrame(frame{Type: heartbeatFrame, Step: step.Name, Done: step.Done, Total: step.Total}); err != nil {
		return // net/http has cancelled the request
	}
	if err := http.NewResponseController(w.to).Flush(); err == nil {
		w.timer.Reset(w.interval)
	}
}

// beginFrames begins the outer response. The caller holds mu.
func (w *Writer) beginFrames() {
	w.framed = true
	header := w.to.Header()
	header.Set("Content-Type", ContentType)
	header.Set("Cache-Control", "no-store")
	header.Set("X-Accel-Buffering", "no") // a proxy with a buffer would hold the heartbeats back
	w.to.WriteHeader(http.StatusOK)
}

func (w *Writer) writeFrame(f frame) error { return json.NewEncoder(w.to).Encode(f) }

// Header returns the headers of the real response.
func (w *Writer) Header() http.Header { return w.header }

// WriteHeader begins the real response.
func (w *Writer) WriteHeader(status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeHeader(status)
}

// writeHeader ignores all calls but the first. The caller holds mu.
func (w *Writer) writeHeader(status int) {
	if w.wroteHeader {
		return
	}
	w.wroteHeader = true
	if streamed := status == http.StatusOK && w.header.Get("Content-Length") == ""; streamed && !w.framed {
		w.beginFrames()
	}
	if w.framed {
		_ = w.writeFrame(frame{Type: responseFrame, Status: status, Headers: w.header}) // the next write reports a broken connection
		return
	}
	w.stopped = true
	maps.Copy(w.to.Header(), w.header)
	w.to.WriteHeader(status)
}

// Write sends a part of the real body.
func (w *Writer) Write(data []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeHeader(http.StatusOK)
	if w.framed && len(data) > 0 {
		if err := w.writeFrame(frame{Type: dataFrame, Bytes: len(data)}); err != nil {
			return 0, err
		}
	}
	return w.to.Write(data)
}

// FlushError sends what was written. It also clears the write deadline, which was meant for those bytes, and would break the
// connection at a heartbeat long after them.
func (w *Writer) FlushError() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeHeader(http.StatusOK)
	control := http.NewResponseController(w.to)
	if err := control.Flush(); err != nil {
		return err
	}
	return control.SetWriteDeadline(time.Time{})
}

// Flush implements http.Flusher.
func (w *Writer) Flush() { _ = w.FlushError() } // the next write reports a broken connection

// Unwrap lets http.ResponseController set deadlines.
func (w *Writer) Unwrap() http.ResponseWriter { return w.to }

// Stop ends the heartbeats. Without End, the client knows that the response is incomplete.
func (w *Writer) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	if w.timer != nil {
		w.timer.Stop()
	}
}

// End ends the heartbeats, and marks the response as complete.
func (w *Writer) End() {
	w.Stop()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writeHeader(http.StatusOK)
	if w.framed {
		_ = w.writeFrame(frame{Type: endFrame}) // a write error means that the client has disconnected
	}
}
