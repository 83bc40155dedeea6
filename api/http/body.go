package httpapi

import (
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"leat/api"
	"leat/api/internal/budget"
	"leat/eventstore/domain"
)

// readBody reads the whole body, up to limit bytes. It counts against the broker's memory budget until the response is
// sent.
func (c *call) readBody(limit int64) ([]byte, error) {
	if c.r.Body == http.NoBody {
		return []byte{}, nil
	}
	if encoding := c.r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return nil, domain.NewError(api.UnsupportedMediaType, "The body has the Content-Encoding %q; send it without an encoding.", encoding)
	}
	var (
		data []byte
		err  error
	)
	if c.r.ContentLength <= limit {
		data, err = c.memoryAccount.ReadAll(&idleTimeoutReader{from: http.MaxBytesReader(c.w, c.r.Body, limit), call: c}, c.r.ContentLength)
	}
	switch _, tooLarge := errors.AsType[*http.MaxBytesError](err); {
	case tooLarge, c.r.ContentLength > limit:
		c.discardBody()
		return nil, domain.NewError(domain.PayloadTooLarge, "The body is larger than %d bytes.", limit)
	case err == nil:
		// Clear the deadline, because net/http keeps reading in the background to detect a client disconnect.
		_ = http.NewResponseController(c.w).SetReadDeadline(time.Time{})
		c.startHeartbeats()
		return data, nil
	case errors.Is(err, budget.ErrExhausted):
		c.discardBody()
		return nil, err
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, domain.NewError(api.RequestTimeout, "Nothing more of the body came for %v.", c.idleTimeout)
	default:
		return nil, domain.NewError(domain.InvalidRequest, "The body ended early: %v.", err)
	}
}

// discardBodyTimeout is the timeout for draining the body of a rejected request.
const discardBodyTimeout = 500 * time.Millisecond

// discardBody skips a refused body. A client that is still writing would otherwise see a connection reset instead of
// the error, and could not tell that nothing was stored.
func (c *call) discardBody() {
	unsent := c.memoryAccount.Held() == 0 && c.r.Header.Get("Expect") != ""
	c.memoryAccount.Close()
	c.w.Header().Set("Connection", "close") // the read deadline may leave the connection unusable
	if !unsent && http.NewResponseController(c.w).SetReadDeadline(time.Now().Add(discardBodyTimeout)) == nil {
		_, _ = io.Copy(io.Discard, c.r.Body)
	}
}
