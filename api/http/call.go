package httpapi

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/gin-gonic/gin"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/budget"
	"leat/api/internal/strict"
	"leat/api/internal/wire"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// call holds the request and response writer that a handler works with.
type call struct {
	w                 http.ResponseWriter
	r                 *http.Request
	params            gin.Params
	op                operation
	query             queryValues
	decodedBody       any               // for the audit of reads
	memoryAccount     budget.Account    // memory of the body, and of what is decoded from it
	identity          access.Identity   // the user whose credentials were checked; handlers run only if they are valid
	requiredRight     access.Right      // the right that the request needs on its channel
	channel           string            // "" stands for all channels
	actor             string            // user/client, where client is the Leat-Client header or else the remote host
	idleTimeout       time.Duration     // idle timeout for a client that neither sends nor reads
	deadlineSetAt     time.Time         // when the read deadline was last set
	servedLogID       domain.LogID      // the log that the broker serves
	requestedLogID    domain.LogID      // the log that the request says its numbers belong to; "" if it names none
	mayHaveCommitted  bool              // a command may have committed, so an outage from now on leaves the outcome uncertain
	ackResult         *api.SettleResult // a poll's committed acks, which an error response reports too
	skippedFilesError func() error      // the damaged files of the archive that were skipped; nil unless the request allows that

	readBudget *readbudget.Pool // set by withinBudget; nil for other routes
	page       *readbudget.Hold // memory of the page that is being read or sent

	watchRight func(need access.Right, channel string) // set by untilRevoked; nil for other routes
}

// actorFor returns the actor name, user/client, for a client or consumer name. field names the input in errors.
func (c *call) actorFor(field, name string) (string, error) {
	if c.identity.User == "" {
		return name, nil
	}
	full := c.identity.User + "/" + name
	if len(full) > eventstore.MaxLabel {
		return "", invalidFieldError(field, "must be shorter: with the user before it, it has more than %d bytes", eventstore.MaxLabel)
	}
	return full, nil
}

func (c *call) ctx() context.Context { return c.r.Context() }

// nameParam returns the {name} of the path, unescaped.
func (c *call) nameParam() string { return c.pathParam("name") }

func (c *call) pathParam(key string) string {
	raw := strings.TrimPrefix(c.params.ByName(key), "/") // only catch-all parameters start with a slash
	text, err := url.PathUnescape(raw)
	if err != nil {
		return raw // unreachable: net/http has already validated the path's escapes
	}
	return text
}

// clientNameOf returns the Leat-Client header, or else the remote host.
func clientNameOf(r *http.Request) (string, error) {
	client := r.Header.Get("Leat-Client")
	if client == "" {
		// An address without a port has no host part. Then the name is the whole address.
		if host, _, err := net.SplitHostPort(r.RemoteAddr); err == nil {
			return host, nil
		}
		return r.RemoteAddr, nil
	}
	if !eventstore.IsLabel(client) {
		return "", invalidFieldError("Leat-Client", eventstore.LabelRule)
	}
	return client, nil
}

// idleTimeoutReader extends the read deadline as the body arrives, so that a slow upload succeeds but a stalled one times out.
type idleTimeoutReader struct {
	from io.Reader
	call *call
}

func (b *idleTimeoutReader) Read(p []byte) (int, error) {
	// Extend the read deadline only once a tenth of the idle timeout has passed. Doing so on every read would be
	// expensive.
	if time.Since(b.call.deadlineSetAt) > b.call.idleTimeout/10 {
		b.call.extendReadDeadline()
	}
	return b.from.Read(p)
}

// extendReadDeadline sets the read deadline for the next bytes of the body. It also applies when net/http drains what the
// handler has not read.
func (c *call) extendReadDeadline() {
	if c.r.Body == http.NoBody {
		return
	}
	c.deadlineSetAt = time.Now()
	_ = http.NewResponseController(c.w).SetReadDeadline(c.deadlineSetAt.Add(c.idleTimeout))
}

// decodeBody reads a JSON body into a type of package api.
func (c *call) decodeBody(into any) error { return c.decodeBodyUpTo(maxNonPublishBodyBytes, into) }

// decodeBodyUpTo decodes the JSON request body, and rejects one that exceeds the given size in bytes.
func (c *call) decodeBodyUpTo(most int64, into any) error {
	data, err := c.readBody(most)
	if err != nil {
		return err
	}
	if len(data) == 0 {
		if len(c.op.bodies) > 0 && c.op.bodies[0].optional {
			return nil
		}
		return domain.NewError(domain.InvalidRequest, "The request needs a JSON body.")
	}
	if err := c.memoryAccount.Take(strict.Cost(data)); err != nil {
		return err
	}
	c.decodedBody = into
	return strict.Decode(data, into)
}

// DecodeFile reads a file that has the body of a request, in the spellings that its route accepts.
func DecodeFile(data []byte, into any) error { return strict.DecodeFile(data, into) }

// ExplainJSON describes an error of json.Unmarshal on a file in the words that a request would get. It returns other errors
// as they are.
func ExplainJSON(data []byte, err error) error { return strict.Explain(data, err) }

// respond writes a type of package api as JSON. Payloads keep their bytes.
func (c *call) respond(status int, v any) error {
	buffer := wire.TakeBuffer()
	defer wire.GiveBuffer(buffer)
	data, err := api.Append(*buffer, v)
	if err != nil {
		return err
	}
	data = append(data, '\n')
	*buffer = data // keep the possibly grown slice for the buffer pool
	c.write(status, jsonType, data)
	return nil
}

func (c *call) write(status int, contentType string, data []byte) {
	c.page.Add(cap(data))
	if p := c.skippedFilesProblem(); p != nil {
		c.w.Header().Set(headerDamagedFiles, strconv.QuoteToASCII(p.Detail))
	}
	c.w.Header().Set("Content-Type", contentType)
	c.w.Header().Set("Content-Length", strconv.Itoa(len(data)))
	c.w.WriteHeader(status)
	if len(data) > chunkBytes { // a large write may block on the network, so it needs a deadline
		control := http.NewResponseController(c.w)
		_ = control.SetWriteDeadline(time.Now().Add(c.idleTimeout + time.Duration(len(data)/minReadBytesPerSecond)*time.Second))
		defer func() { _ = control.SetWriteDeadline(time.Time{}) }()
	}
	// A write error means that the client has disconnected, which net/http handles.
	_, _ = c.w.Write(data) //nolint:gosec // it is JSON, which no browser shows as a page, or its text is escaped
}

// flush flushes the response, and returns the error of any earlier write. It unwraps the writer itself, because
// http.ResponseController would stop at gin's writer, whose Flush returns no error.
func (c *call) flush() error {
	w := c.w
	for {
		switch inner := w.(type) {
		case interface{ FlushError() error }:
			return inner.FlushError()
		case interface{ Unwrap() http.ResponseWriter }:
			w = inner.Unwrap()
		default:
			return http.NewResponseController(w).Flush()
		}
	}
}

func invalidFieldError(field, format string, args ...any) *domain.Error {
	e := domain.NewError(domain.InvalidField, format, args...)
	e.Field = field
	return e
}
