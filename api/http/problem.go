package httpapi

import (
	"errors"
	"math"
	"net/http"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// errResponseInterrupted marks errors after the first part of a response was sent. The connection is closed then.
var errResponseInterrupted = errors.New("response interrupted")

// interruptedPrefix begins the line with the problem that has interrupted a response of progress lines. The line is not
// JSON, so a client that does not know it cannot take it for a step or a result.
const interruptedPrefix = "error: "

const bearerChallenge = `Bearer realm="leat"`

// respondWithError sends an error as a problem response. All handler errors pass through it.
func (s *server) respondWithError(c *call, err error) {
	p, retryAfter := s.logAndBuildProblem(c, err)
	if errors.Is(err, errResponseInterrupted) {
		_, _ = c.w.Write(append(appendJSON([]byte(interruptedPrefix), p), '\n')) //nolint:gosec // the response is JSON lines, which no browser shows as a page
		_ = http.NewResponseController(c.w).Flush()
		panic(http.ErrAbortHandler)
	}
	if retryAfter > 0 || p.Status == http.StatusServiceUnavailable {
		seconds := max(1, math.Ceil(retryAfter.Seconds()))
		c.w.Header().Set("Retry-After", strconv.Itoa(int(seconds)))
	}
	if p.Code == domain.DatabaseUnavailable {
		c.w.Header().Set("Connection", "close") // a new connection may reach a broker that has its database
	}
	if p.Status == http.StatusUnauthorized {
		c.w.Header().Set("WWW-Authenticate", bearerChallenge)
	}
	data, err := api.Marshal(p)
	if err != nil {
		panic(err) // marshaling this struct cannot fail
	}
	c.write(p.Status, api.ContentProblem, append(data, '\n'))
}

// logAndBuildProblem logs an error, and returns the problem for the client. It also returns how long the client
// should wait before it tries again.
func (s *server) logAndBuildProblem(c *call, err error) (*api.Problem, time.Duration) {
	p, retryAfter := s.refusalLog.Problem(err, c.r.URL.EscapedPath(), requestID(c.r), callerAttrs(c.r)...)
	switch {
	case c.r.Method == http.MethodGet, c.r.Method == http.MethodHead, c.op.readOnly, c.actor == "": // nothing was written: a read, or no handler has run
		p.Uncertain = false
	case p.Code == domain.Internal, c.mayHaveCommitted && p.Status >= http.StatusInternalServerError:
		p.Uncertain = true
	}
	p.Acked = c.ackResult
	return p, retryAfter
}

// logRejectedItems logs the bad items of a request that succeeded otherwise.
func (s *server) logRejectedItems(c *call, n int, code domain.Code, detail string) {
	s.refusalLog.Items(n, code, detail, c.r.URL.EscapedPath(), requestID(c.r), callerAttrs(c.r)...)
}
