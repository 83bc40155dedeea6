package durable

import (
	"cmp"
	"errors"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"time"

	"leat/api"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/queries"
)

// Headers of the protocol.
const (
	headerNextOffset      = "Stream-Next-Offset"
	headerUpToDate        = "Stream-Up-To-Date"
	headerClosed          = "Stream-Closed"
	headerCursor          = "Stream-Cursor"
	headerSeq             = "Stream-Seq"
	headerTTL             = "Stream-TTL"
	headerExpiresAt       = "Stream-Expires-At"
	headerForkedFrom      = "Stream-Forked-From"
	headerForkOffset      = "Stream-Fork-Offset"
	headerSubOffset       = "Stream-Fork-Sub-Offset"
	headerSSEDataEncoding = "Stream-SSE-Data-Encoding"

	headerProducerID    = "Producer-Id"
	headerProducerEpoch = "Producer-Epoch"
	headerProducerSeq   = "Producer-Seq"
	headerExpectedSeq   = "Producer-Expected-Seq"
	headerReceivedSeq   = "Producer-Received-Seq"
)

// exposedHeaders lists the response headers that CORS exposes to other origins.
var exposedHeaders = strings.Join([]string{
	headerNextOffset, headerUpToDate, headerClosed, headerCursor, headerTTL, headerExpiresAt, headerSSEDataEncoding,
	headerProducerEpoch, headerProducerSeq, headerExpectedSeq, headerReceivedSeq, "ETag", "Location", "Retry-After", "X-Request-Id", api.LogHeader,
}, ", ")

const trueValue = "true"

// Root is the URL path prefix of streams.
const Root = "/ds/"

// maxPayloadBytes is the greatest size of a message in bytes.
const maxPayloadBytes = 16<<20 - 64<<10

// Config holds the dependencies of a Server. All fields are required, except LogID, Stuck and Reads.
type Config struct {
	Commands *commands.Broker
	Queries  *queries.Queries
	Streams  api.Streams
	Closed   func(domain.ChannelID) // tells the subscribers of this broker that a stream was closed
	LogID    domain.LogID           // which the offsets name; default: none
	Stuck    time.Duration          // write timeout for a client that stops reading; default 60 s
	Reads    *readbudget.Pool       // memory for the responses to reads; default: a private pool
}

// Server serves the Durable Streams protocol.
type Server struct {
	config Config
}

// New makes a Server.
func New(config Config) *Server {
	config.Stuck = cmp.Or(config.Stuck, time.Minute)
	if config.Reads == nil {
		config.Reads = readbudget.New(0)
	}
	return &Server{config}
}

// Request is a request for a stream. Its body has been read.
type Request struct {
	*http.Request
	Name  string // name of the stream
	Actor string // the caller, as recorded in events
	Body  []byte
}

// Serve handles a request. If it returns an error, the caller must send it, with the headers that Serve has set.
func (s *Server) Serve(w http.ResponseWriter, r *Request) error {
	header := w.Header()
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Content-Security-Policy", "sandbox")          // stored HTML must not run with the viewer's credentials
	header.Set("Cross-Origin-Resource-Policy", "same-origin") // does not affect CORS requests
	header.Set("Cache-Control", "no-store")
	header.Set("Access-Control-Expose-Headers", exposedHeaders)
	switch r.Method {
	case http.MethodPut:
		return s.create(w, r)
	case http.MethodPost:
		return s.append(w, r)
	case http.MethodDelete:
		return s.deleteStream(w, r)
	case http.MethodHead:
		return s.serveHead(w, r)
	default:
		return s.serveRead(w, r)
	}
}

func (s *Server) deleteStream(w http.ResponseWriter, r *Request) error {
	if _, err := s.config.Queries.DurableStream(r.Context(), r.Name); err != nil {
		return err
	}
	if err := s.config.Commands.DeleteChannel(r.Context(), r.Actor, r.Name, true); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// closesStream reports whether the request closes its stream.
func closesStream(r *Request) bool { return strings.EqualFold(r.Header.Get(headerClosed), trueValue) }

// setOffsetHeaders sets the response headers for the next offset and for a closed stream.
func (s *Server) setOffsetHeaders(header http.Header, state *queries.DurableStream, next domain.Offset, closed bool) {
	header.Set(headerNextOffset, s.formatOffset(state.Place(next)))
	if closed {
		header.Set(headerClosed, trueValue)
	}
}

// Source returns the stream that the request forks, or "". The path in the header may omit Root.
func Source(r *http.Request) string {
	path := r.Header.Get(headerForkedFrom)
	if inner, ok := strings.CutPrefix(path, Root); ok {
		path = inner
	}
	name, err := url.PathUnescape(strings.TrimPrefix(path, "/"))
	if err != nil {
		return path // badly escaped, so the stream lookup will report it as not found
	}
	return name
}

// invalidFieldError returns a validation error, for a request that is invalid regardless of the stream.
func invalidFieldError(field, format string, args ...any) error {
	e := domain.NewError(domain.InvalidRequest, format, args...)
	e.Field = field
	return e
}

func hasCode(err error, code domain.Code) bool {
	return errors.Is(err, &domain.Error{Code: code})
}

// sameMediaType compares content types without their parameters.
func sameMediaType(a, b string) bool { return mediaTypeOf(a) == mediaTypeOf(b) }

func mediaTypeOf(contentType string) string {
	media, _, err := mime.ParseMediaType(contentType)
	if err != nil {
		return strings.ToLower(strings.TrimSpace(contentType))
	}
	return media
}

// isJSON reports whether a stream has JSON messages, and not just bytes.
func isJSON(contentType string) bool { return mediaTypeOf(contentType) == api.ContentJSON }
