package httpapi

import (
	"errors"
	"math"
	"net/http"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore"
)

// errResponseInterrupted marks errors after the first part of a response was sent. The connection is closed then.
var errResponseInterrupted = errors.New("response interrupted")

// refuse sends an error as a problem response. All handler errors pass through it.
func (s *server) refuse(c *call, err error) {
	if errors.Is(err, errResponseInterrupted) {
		s.Logger.WarnContext(c.ctx(), "response interrupted", "request", requestID(c.r), "error", err)
		panic(http.ErrAbortHandler)
	}
	p, retryAfter := s.problem(c, err)
	if retryAfter > 0 || p.Status == http.StatusServiceUnavailable {
		seconds := max(1, math.Ceil(retryAfter.Seconds()))
		c.w.Header().Set("Retry-After", strconv.Itoa(int(seconds)))
	}
	if p.Status == http.StatusUnauthorized {
		c.w.Header().Set("WWW-Authenticate", `Bearer realm="leat"`)
	}
	data, err := api.Marshal(p)
	if err != nil {
		panic(err) // marshaling this struct cannot fail
	}
	c.write(p.Status, api.ContentProblem, append(data, '\n'))
}

// problem logs an error, and returns the problem for the client. It also returns how long the client
// should wait before it tries again.
func (s *server) problem(c *call, err error) (*api.Problem, time.Duration) {
	p, retryAfter := s.refusals.Problem(err, c.r.URL.EscapedPath(), requestID(c.r), callerAttrs(c.r)...)
	switch {
	case c.r.Method == http.MethodGet, c.r.Method == http.MethodHead, c.op.safe, c.actor == "": // nothing was written: a read, or no handler has run
		p.Uncertain = false
	case p.Code == eventstore.Internal, c.mayHaveCommitted && p.Status >= http.StatusInternalServerError:
		p.Uncertain = true
	}
	p.Acked = c.acked
	keepFormerCode(c.r.URL.Path, p)
	return p, retryAfter
}

// refusedItems logs the bad items of a request that succeeded otherwise.
func (s *server) refusedItems(c *call, n int, code eventstore.Code, detail string) {
	s.refusals.Items(n, code, detail, c.r.URL.EscapedPath(), requestID(c.r), callerAttrs(c.r)...)
}
