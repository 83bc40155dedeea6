package httpapi

import (
	"bufio"
	"context"
	"crypto/rand"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"time"

	"leat/api"
	"leat/api/internal/heartbeat"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// requestInfo holds the access log fields of a request, and what the middleware shares with its handler. The request's context
// carries it.
type requestInfo struct {
	id          string
	highTraffic bool   // a high-traffic route, logged at debug level
	user        string // "" without credentials

	recorder   *responseRecorder
	heartbeats *heartbeat.Writer // nil if the response has none

	// The matched route, which unlike the request has bounded cardinality. Both are "" if no route matches.
	method, route string

	// These fields are for subscriptions that have ended.
	endReason    string // why the subscription ended; "" for other requests
	messagesSent int64  // number of messages that were sent
}

type requestInfoKey struct{}

func requestInfoOf(r *http.Request) *requestInfo {
	if info, ok := r.Context().Value(requestInfoKey{}).(*requestInfo); ok {
		return info
	}
	return &requestInfo{}
}

// requestID returns the id of the request in the log.
func requestID(r *http.Request) string { return requestInfoOf(r).id }

// middleware assigns request ids, logs requests and recovers from panics. It rejects cross-origin browser requests, and
// forwarded ones to a broker without users.
func (s *server) middleware(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		started := time.Now()
		info := &requestInfo{id: requestIDOrRandom(r.Header.Get("X-Request-Id"))}
		w.Header().Set("X-Request-Id", info.id)
		if s.LogID != "" {
			w.Header().Set(api.LogHeader, string(s.LogID))
		}
		r = r.WithContext(context.WithValue(r.Context(), requestInfoKey{}, info))
		recorder := newResponseRecorder(w, r)
		info.recorder = recorder
		defer s.recoverAndLogRequest(recorder, r, started)
		if err := s.checkLocal(r); err != nil {
			s.refuseNotLocal(&call{w: recorder, r: r}, err)
			return
		}
		if err := s.checkCSRF(r); err != nil {
			s.respondWithError(&call{w: recorder, r: r}, err)
			return
		}
		next.ServeHTTP(recorder, r)
	})
}

// recoverAndLogRequest logs the request, and sends an error response if the handler panicked.
func (s *server) recoverAndLogRequest(w *responseRecorder, r *http.Request, started time.Time) {
	info := requestInfoOf(r)
	if info.heartbeats != nil {
		defer info.heartbeats.Stop() // an aborted response must not get its end
	}
	fault := recover()
	if fault == http.ErrAbortHandler { //nolint:errorlint // net/http compares so too
		panic(fault)
	}
	if fault != nil {
		s.Logger.ErrorContext(r.Context(), "handler panicked", "request", requestID(r), "method", r.Method,
			"path", r.URL.EscapedPath(), "panic", fault, "stack", string(debug.Stack()))
		if w.status != 0 {
			panic(http.ErrAbortHandler) // a part of the response was sent already
		}
		p := api.NewProblem(domain.Internal, "The broker failed; its log tells why.")
		p.RequestID = requestID(r)
		if data, err := api.Marshal(p); err == nil {
			(&call{w: w, r: r}).write(p.Status, api.ContentProblem, data)
		}
	}
	if info.heartbeats != nil {
		info.heartbeats.End()
	}
	if !w.hijacked && info.endReason == "" {
		s.metrics.observeRequest(info, w.status, time.Since(started))
	}
	if w.hijacked || !s.Logger.Enabled(r.Context(), logLevelOf(r)) { // WebSockets are logged when they close; see deferAccessLog
		return
	}
	var more []slog.Attr
	if info.endReason != "" {
		more = []slog.Attr{slog.String("end", info.endReason), slog.Int64("messages", info.messagesSent)}
	}
	s.newAccessLogEntry(r, started).log(w.status, w.bytes, more...)
}

// accessLogEntry is a pending access log line. Its log method adds the attributes that are known only when the request ends, and
// writes it.
type accessLogEntry struct {
	logger  *slog.Logger
	level   slog.Level
	started time.Time
	attrs   []slog.Attr
}

func (s *server) newAccessLogEntry(r *http.Request, started time.Time) accessLogEntry {
	return accessLogEntry{s.Logger, logLevelOf(r), started, append([]slog.Attr{
		slog.String("request", requestID(r)), slog.String("path", r.URL.EscapedPath()),
	}, callerAttrs(r)...)}
}

// callerAttrs returns the attributes that describe the caller in the log.
func callerAttrs(r *http.Request) []slog.Attr {
	attrs := []slog.Attr{
		slog.String("method", r.Method), slog.String("client", r.Header.Get("Leat-Client")), slog.String("remote", r.RemoteAddr),
	}
	if user := requestInfoOf(r).user; user != "" {
		attrs = append(attrs, slog.String("user", user))
	}
	return attrs
}

func (e accessLogEntry) log(status int, bytes int64, more ...slog.Attr) {
	attrs := slices.Concat(e.attrs, []slog.Attr{
		slog.Int("status", status), slog.Int64("bytes", bytes), slog.Duration("took", time.Since(e.started)),
	}, more)
	e.logger.LogAttrs(context.Background(), e.level, "request", attrs...)
}

// deferAccessLog is for a request whose connection outlives it. It returns a function that logs the
// request, to be called when the connection ends.
func (s *server) deferAccessLog(r *http.Request) func(bytes int64, more ...slog.Attr) {
	e := s.newAccessLogEntry(r, time.Now())
	return func(bytes int64, more ...slog.Attr) { e.log(http.StatusSwitchingProtocols, bytes, more...) }
}

// responseRecorder notes the status and the size of a response.
type responseRecorder struct {
	http.ResponseWriter
	status   int
	bytes    int64
	hijacked bool
	client   readbudget.Client
}

func (w *responseRecorder) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *responseRecorder) Write(data []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	w.client.BeginWrite()
	defer w.client.EndWrite()
	n, err := w.ResponseWriter.Write(data)
	w.bytes += int64(n)
	return n, err
}

// Unwrap lets http.ResponseController find Flush and deadlines.
func (w *responseRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush sends the bytes that were written. gin requires this method.
func (w *responseRecorder) Flush() {
	if f, ok := w.ResponseWriter.(http.Flusher); ok {
		w.client.BeginWrite()
		defer w.client.EndWrite()
		f.Flush()
	}
}

// Hijack gives a WebSocket its connection. gin requires this method.
func (w *responseRecorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.hijacked = true
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

// logLevelOf returns the log level of a request: debug for hot routes and for requests that only read,
// and info for requests that change something.
func logLevelOf(r *http.Request) slog.Level {
	if requestInfoOf(r).highTraffic || r.Method == http.MethodGet || r.Method == http.MethodHead {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// requestIDOrRandom returns the caller's id if it is safe in a log, and a random id otherwise.
func requestIDOrRandom(given string) string {
	if given == "" || len(given) > 128 {
		return rand.Text()[:16]
	}
	for i := range len(given) {
		if c := given[i]; c <= ' ' || c > '~' {
			return rand.Text()[:16]
		}
	}
	return given
}
