package httpapi

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"leat/eventstore/domain"
)

// noRoute responds with 404 to an unknown path.
func (s *server) noRoute(c *call) error {
	path := c.r.URL.EscapedPath()
	if suggestedRoute := s.suggestedRoute(c.r.Method, path); suggestedRoute != "" {
		return domain.NewError(domain.NotFound, "There is nothing at %.300s. Use %.300s.", path, suggestedRoute)
	}
	return domain.NewError(domain.NotFound, "There is nothing at %.300s. GET /openapi.json lists all addresses.", path)
}

// markNoRoute adds a subcode to the error of a request that has matched no route. Such a request fails with unknown_field
// if it has a query, because the query is checked before the handler runs.
func markNoRoute(err error) {
	e, ok := errors.AsType[*domain.Error](err)
	if ok && slices.Contains([]domain.Code{domain.NotFound, domain.MethodNotAllowed, domain.UnknownField}, e.Code) {
		e.Subcode = domain.SubcodeNoRoute
	}
}

// noMethod responds with 405 to a method that the path does not accept.
func (s *server) noMethod(c *call) error {
	path := c.r.URL.EscapedPath()
	method := c.r.Method
	suggestedRoute := s.suggestedRoute(method, path)
	if method == http.MethodPost && !strings.HasPrefix(suggestedRoute, method) {
		suggestedRoute = s.putRouteForCollection(path)
	}
	if suggestedRoute == "" || strings.HasSuffix(suggestedRoute, " "+path) {
		return domain.NewError(domain.MethodNotAllowed, "%.300s takes %s, not %s.", path, c.w.Header().Get("Allow"), method)
	}
	return domain.NewError(domain.MethodNotAllowed, "%.300s takes %s, not %s. Use %.300s.", path, c.w.Header().Get("Allow"), method, suggestedRoute)
}

// confusableSegments are the leading path segments that callers easily confuse.
var confusableSegments = []string{"channels", "queues", "streams"}

// suggestedRoute returns the route that the caller probably meant. The path may have the wrong collection name, no /v1, or a
// trailing slash. A route with the same method is preferred.
func (s *server) suggestedRoute(method, path string) (found string) {
	words := strings.Split(strings.Trim(path, "/"), "/")
	if words[0] != "v1" {
		words = append([]string{"v1"}, words...)
	}
	if len(words) < 2 {
		return ""
	}
	tries := []string{words[1]}
	if plural := strings.TrimSuffix(words[1], "s") + "s"; slices.Contains(confusableSegments, plural) {
		tries = confusableSegments
	}
	for _, noun := range tries {
		words[1] = noun
		for _, r := range s.routes() {
			if !matchesPathTemplate(r.path, words) {
				continue
			}
			address := r.method + " /" + strings.Join(words, "/")
			if r.method == method {
				return address
			}
			if found == "" {
				found = address
			}
		}
	}
	return found
}

// matchesPathTemplate reports whether an OpenAPI path template matches these path segments.
func matchesPathTemplate(path string, words []string) bool {
	parts := strings.Split(path[1:], "/")
	return slices.EqualFunc(parts, words, func(part, word string) bool {
		return part == word || part[0] == '{' && word != ""
	})
}

// putRouteForCollection returns the PUT route that creates an item under a collection path, such as "PUT /v1/channels/{name}" for
// /v1/channels, or "" if there is none.
func (s *server) putRouteForCollection(list string) string {
	for _, r := range s.routes() {
		if item, ok := strings.CutPrefix(r.path, list+"/{"); ok && r.method == http.MethodPut && !strings.Contains(item, "/") {
			return r.method + " " + r.path
		}
	}
	return ""
}
