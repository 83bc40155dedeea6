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

// find returns the cached response if it is within the given max-age, or else nil. A response that was slow to compute
// may exceed that age by up to the given max-stale, so that the broker spends at most 2% of its time on the same query.
func (s *responseCache) find(key string, age, stale time.Duration) *cachedResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.entries[key]; a != nil && time.Since(a.computedAt) <= age+min(stale, maxAgePerComputeTime*a.computeTime) {
		return a
	}
	return nil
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
	age, stale := parseCacheControl(c.r.Header)
	if age == 0 {
		return run(c)
	}
	key := s.Access.Scope(c.identity) + " " + c.r.URL.EscapedPath() + "?" + c.query.raw.Encode()
	response := s.responseCache.find(key, age, stale)
	if response == nil {
		first := false
		made, err, _ := s.responseCache.inFlightRequests.Do(key, func() (any, error) {
			first = true
			return s.responseCache.runAndCache(key, c, run)
		})
		switch {
		case err != nil && !first:
			return run(c) // do not share an error, which may name another user
		case err != nil:
			return err
		}
		response, _ = made.(*cachedResponse)
	}
	maps.Copy(c.w.Header(), response.header)
	c.w.Header().Set("Age", strconv.Itoa(int(time.Since(response.computedAt).Seconds())))
	c.write(response.status, response.header.Get("Content-Type"), response.body.Bytes())
	return nil
}

// runAndCache runs a handler and caches its response. It continues if the client disconnects, because other requests may be
// waiting for the result.
func (s *responseCache) runAndCache(key string, c *call, run func(*call) error) (*cachedResponse, error) {
	response := &cachedResponse{computedAt: time.Now(), header: http.Header{}}
	defer func(w http.ResponseWriter, r *http.Request) {
		c.w = w
		c.r = r
	}(c.w, c.r)
	c.w = response
	c.r = c.r.WithContext(context.WithoutCancel(c.ctx()))
	if err := run(c); err != nil {
		return nil, err
	}
	response.computeTime = time.Since(response.computedAt)
	s.put(key, response)
	return response, nil
}

// parseCacheControl returns the request's max-age, and the extra staleness allowed for expensive responses. An age of 0 bypasses
// the cache.
func parseCacheControl(header http.Header) (age, stale time.Duration) {
	for directive := range strings.SplitSeq(strings.Join(header.Values("Cache-Control"), ","), ",") {
		name, value, _ := strings.Cut(strings.ToLower(strings.TrimSpace(directive)), "=")
		seconds, err := strconv.ParseUint(value, 10, 31)
		switch {
		case name == "no-cache" || name == "no-store" || name == "max-age" && err != nil:
			return 0, 0
		case name == "max-age":
			age = time.Duration(seconds) * time.Second
		case name == "max-stale":
			stale = time.Duration(seconds) * time.Second
		}
	}
	return age, stale
}
