package httpapi

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// Limits of the response cache.
const (
	cacheTTL             = time.Minute // lifetime of an entry; longer for expensive responses
	cacheMaxBytes        = 64 << 20    // total bytes of cached bodies
	maxAgePerComputeTime = 50          // maximum age, as a multiple of the time to compute the response
)

// responseCache caches responses about the broker's state for requests that accept slightly stale data, so that many
// consoles cost no more than one.
type responseCache struct {
	inFlightRequests singleflight.Group // concurrent identical requests share one execution

	mu         sync.Mutex
	entries    map[string]*cachedResponse
	totalBytes int
}

// cachedResponse is an http.ResponseWriter that records a response for the cache.
type cachedResponse struct {
	computedAt  time.Time // the response reflects everything before this time
	computeTime time.Duration
	header      http.Header
	status      int
	body        bytes.Buffer
}

func (a *cachedResponse) Header() http.Header            { return a.header }
func (a *cachedResponse) WriteHeader(status int)         { a.status = status }
func (a *cachedResponse) Write(data []byte) (int, error) { return a.body.Write(data) }

// freshness is how old a response may be when a request arrives.
type freshness struct {
	arrivedAt time.Time
	age       time.Duration
	stale     time.Duration // how much older a response may be that was slow to compute
}

// accepts reports whether a response is recent enough. The allowance for slow responses lets the broker spend at most 2% of its
// time on the same query.
func (f freshness) accepts(a *cachedResponse) bool {
	return a != nil && f.arrivedAt.Sub(a.computedAt) <= f.age+min(f.stale, maxAgePerComputeTime*a.computeTime)
}

// get returns a response that is recent enough, and calls compute if there is none. Only one computation runs for a key. Requests
// that it has begun too early for wait for its end, and then share the next one.
func (s *responseCache) get(key string, f freshness, compute func() (*cachedResponse, error)) (*cachedResponse, error) {
	for {
		s.mu.Lock()
		response := s.entries[key]
		s.mu.Unlock()
		if f.accepts(response) {
			return response, nil
		}
		own := false
		made, err, _ := s.inFlightRequests.Do(key, func() (any, error) {
			own = true
			return s.fill(key, compute)
		})
		if err != nil && !own {
			return s.fill(key, compute) // do not share an error, which may name another user
		}
		if response, _ = made.(*cachedResponse); own || f.accepts(response) {
			return response, err
		}
	}
}

// fill computes a response, and caches it.
func (s *responseCache) fill(key string, compute func() (*cachedResponse, error)) (*cachedResponse, error) {
	began := time.Now()
	response, err := compute()
	if err != nil {
		return nil, err
	}
	response.computedAt = began
	response.computeTime = time.Since(began)
	s.put(key, response)
	return response, nil
}

// put caches a response and evicts expired entries.
func (s *responseCache) put(key string, response *cachedResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries == nil || s.totalBytes+response.body.Len() > cacheMaxBytes {
		s.entries = map[string]*cachedResponse{}
		s.totalBytes = 0
	}
	s.entries[key] = response
	s.totalBytes = 0
	for key, a := range s.entries {
		if time.Since(a.computedAt) > max(cacheTTL, maxAgePerComputeTime*a.computeTime) {
			delete(s.entries, key)
		} else {
			s.totalBytes += a.body.Len()
		}
	}
}

// serveCached runs a handler, or serves a recent cached response for users with the same rights. Requests opt in with max-age
// and max-stale (RFC 9111, section 5.2.1).
func (s *server) serveCached(c *call, run func(*call) error) error {
	if !c.op.cacheable {
		return run(c)
	}
	wanted, shares := parseCacheControl(c.r.Header)
	if !shares {
		return run(c)
	}
	key := s.Access.Scope(c.identity) + " " + c.r.URL.EscapedPath() + "?" + c.query.raw.Encode()
	response, err := s.responseCache.get(key, wanted, func() (*cachedResponse, error) { return recordResponse(c, run) })
	if err != nil {
		return err
	}
	maps.Copy(c.w.Header(), response.header)
	c.w.Header().Set("Age", strconv.Itoa(int(time.Since(response.computedAt).Seconds())))
	c.write(response.status, response.header.Get("Content-Type"), response.body.Bytes())
	return nil
}

// recordResponse runs a handler and returns its response. It continues if the client disconnects, because other requests may be
// waiting for the result.
func recordResponse(c *call, run func(*call) error) (*cachedResponse, error) {
	response := &cachedResponse{header: http.Header{}}
	defer func(w http.ResponseWriter, r *http.Request) {
		c.w = w
		c.r = r
	}(c.w, c.r)
	c.w = response
	c.r = c.r.WithContext(context.WithoutCancel(c.ctx()))
	return response, run(c)
}

// parseCacheControl returns what a request accepts that arrives now. Without max-age, it bypasses the cache.
func parseCacheControl(header http.Header) (f freshness, shares bool) {
	f.arrivedAt = time.Now()
	for directive := range strings.SplitSeq(strings.Join(header.Values("Cache-Control"), ","), ",") {
		name, value, _ := strings.Cut(strings.ToLower(strings.TrimSpace(directive)), "=")
		seconds, err := strconv.ParseUint(value, 10, 31)
		switch {
		case name == "no-cache" || name == "no-store" || name == "max-age" && err != nil:
			return f, false
		case name == "max-age":
			f.age = time.Duration(seconds) * time.Second
			shares = true
		case name == "max-stale":
			f.stale = time.Duration(seconds) * time.Second
		}
	}
	return f, shares
}
