package httpapi

import (
	"fmt"
	"html"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/gin-gonic/gin"

	"leat/api"
	"leat/api/access"
	"leat/api/durable"
	"leat/api/internal/origin"
	"leat/eventstore/domain"
)

// This file decides which browser requests are served. Other clients are unrestricted, but a browser runs untrusted
// pages, which can reach the broker on its loopback address.
//
//   - The Host header must name the broker (checkHost). This stops DNS rebinding, where
//     an attacker's host name resolves to 127.0.0.1 and defeats the next two rules, which
//     compare the origin with Host. It is unnecessary where requests need credentials,
//     because the attacker's page has none.
//   - Only same-origin pages may make changes (http.CrossOriginProtection).
//   - Subscriptions and consumers are GET requests, but can take messages or a replication
//     point from other clients. Only same-origin pages and allowed origins may open them
//     (checkOrigin).

// checkCSRF rejects cross-origin writes.
func (s *server) checkCSRF(r *http.Request) error {
	if err := s.crossOrigin.Check(r); err != nil {
		return domain.NewError(api.CrossOrigin, "The browser says that another site makes this call.")
	}
	return nil
}

// checkLocal refuses a request to a broker without users if it may come from beyond the broker's machine.
func (s *server) checkLocal(r *http.Request) error {
	if path := r.URL.EscapedPath(); path == "/livez" || path == "/readyz" {
		if _, err := netip.ParseAddr(hostName(r.Host)); err == nil || access.IsForwarded(r) { // load balancers probe like this
			return nil
		}
	}
	if err := s.Access.CheckForwarded(r); err != nil {
		return err
	}
	return s.checkHost(r)
}

// checkHost refuses a Host header that does not name the broker. A broker without users listens only on loopback, so another
// IP address is that of a proxy.
func (s *server) checkHost(r *http.Request) error {
	name := hostName(r.Host)
	address, _ := netip.ParseAddr(name) // the zero address is no loopback
	if !s.Access.Open() || address.IsLoopback() || name == "" || name == "localhost" || slices.Contains(s.Hosts, name) {
		return nil
	}
	return domain.NewError(api.HostNotAllowed,
		"A broker without users does not accept the host %q. Behind a proxy, create the first user on the broker's host with "+
			"leat user create NAME --role admin --token, after which any name works. "+
			"If only programs of its own machine use this name, start it with --allow-host %s (LEAT_ALLOW_HOST).", name, name)
}

const notLocalPage = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Leat has no users yet</title>
<h1>Leat has no users yet</h1>
<p>%s</p>
</html>
`

// refuseNotLocal responds with an error of checkLocal. A browser gets it as a page, because it cannot load the console.
func (s *server) refuseNotLocal(c *call, err error) {
	if !strings.HasPrefix(c.r.Header.Get("Accept"), "text/html") {
		s.respondWithError(c, err)
		return
	}
	p, _ := s.logAndBuildProblem(c, err)
	if p.Status == http.StatusUnauthorized {
		c.w.Header().Set("WWW-Authenticate", bearerChallenge)
	}
	c.write(p.Status, "text/html; charset=utf-8", fmt.Appendf(nil, notLocalPage, html.EscapeString(p.Detail)))
}

// hostName returns the name in a Host header, without the port and in lower case.
func hostName(host string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: host}).Hostname(), "."))
}

// ParseHosts checks host names and IP addresses for Config.Hosts.
func ParseHosts(names []string) ([]string, error) {
	hosts := make([]string, len(names))
	for i, name := range names {
		if address, err := netip.ParseAddr(strings.Trim(name, "[]")); err == nil {
			hosts[i] = address.String()
			continue
		}
		hosts[i] = hostName(name)
		if !strings.EqualFold(strings.TrimSuffix(name, "."), hosts[i]) || !hostPattern.MatchString(hosts[i]) {
			return nil, fmt.Errorf("host %q: must be a host name such as leat.example or an IP address, without scheme and port", name)
		}
	}
	return hosts, nil
}

var hostPattern = regexp.MustCompile(`\A[a-z0-9_-]+(\.[a-z0-9_-]+)*\z`)

// checkOrigin rejects subscriptions and consumers from origins that are not allowed.
func (s *server) checkOrigin(r *http.Request) error {
	if s.Origins.Allow(r) {
		return nil
	}
	origin := r.Header.Get("Origin")
	if origin == "" {
		return domain.NewError(api.CrossOrigin, "The browser says that another site makes this call.")
	}
	return domain.NewError(api.CrossOrigin,
		"Pages of %q may not connect. To allow them, start the broker with --allow-origin (LEAT_ALLOW_ORIGIN).", origin)
}

// Origins are the origins of pages that may read streams and consume queues,
// besides those of the broker's own host.
type Origins = origin.Origins

// ParseOrigins reads patterns such as https://shop.example, http://localhost:*
// or https://*.example. A * stands for any characters except /. The pattern *
// allows every origin.
func ParseOrigins(patterns []string) (Origins, error) { return origin.Parse(patterns) }

// allowsCrossOriginRead reports whether pages of allowed origins may read the responses of a route.
func (r route) allowsCrossOriginRead() bool {
	return slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodOptions}, r.method) &&
		(strings.HasPrefix(r.path, streamsRoot) || strings.HasPrefix(r.path, durable.Root))
}

const streamsRoot = "/v1/streams/"

// streamPreflights returns middleware that serves the CORS preflights of the routes that read streams, and passes other
// requests on.
func (s *server) streamPreflights() gin.HandlerFunc {
	serve := s.handle(route{http.MethodOptions, streamsRoot, access.Everyone, serveCORSPreflight, operation{ignoresUnknownQuery: true}})
	return func(c *gin.Context) {
		r := c.Request
		if r.Method == http.MethodOptions && r.Header.Get("Access-Control-Request-Method") != "" && strings.HasPrefix(r.URL.Path, streamsRoot) {
			serve(c)
			c.Abort()
		}
	}
}

// serveCORSPreflight handles CORS preflight requests. setCORSHeaders decides whether the origin is allowed at all.
func serveCORSPreflight(c *call) error {
	header := c.w.Header()
	header.Set("Access-Control-Allow-Methods", "GET, HEAD")
	header.Set("Access-Control-Allow-Headers", "Authorization, Cache-Control, If-None-Match, Last-Event-ID, Leat-Client, Leat-Log")
	header.Set("Access-Control-Max-Age", "600")
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// setCORSHeaders sets the CORS headers if the origin is allowed. These requests carry no cookies.
func (s *server) setCORSHeaders(w http.ResponseWriter, r *http.Request) {
	w.Header().Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	if origin == "" || !s.Origins.Match(origin) {
		return
	}
	w.Header().Set("Access-Control-Allow-Origin", origin)
	w.Header().Set("Access-Control-Expose-Headers", headerStreamEpoch+", "+headerNextOffset+", X-Request-Id, Retry-After, "+headerPointGeneration+", "+headerPointReader+", "+api.LogHeader+", "+headerOmitted)
}
