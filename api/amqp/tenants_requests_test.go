package amqp_test

import (
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"leat/api/amqp/internal/management"
)

// request is one way to call a route.
type request struct {
	method, route, path, body string
	endless                   bool // a successful response may stream forever
}

type response struct {
	status int
	body   string
}

// absentName turns the channel names of the tenant "payroll" into names that do not exist.
var absentName = strings.NewReplacer("salaries", "SALARIES", "raises", "RAISES", "taxes", "TAXES", "ledger", "LEDGER")

// absent returns a copy of the request in which the name of another tenant's resource in the path is replaced by one
// that does not exist.
func (r request) absent() request {
	if strings.Contains(r.path, "payroll") && !strings.Contains(r.path, "?") {
		r.path = absentName.Replace(r.path)
	}
	return r
}

func (u tenant) send(r request) response {
	u.t.Helper()
	call := must(http.NewRequestWithContext(u.t.Context(), r.method, u.URL()+r.path, strings.NewReader(r.body)))
	call.URL.User = nil // remove the administrator's password, which the client's URL contains
	call.Header.Set("Content-Type", "application/json")
	if u.token != "" {
		call.Header.Set("Authorization", "Bearer "+u.token)
	}
	got, err := http.DefaultClient.Do(call)
	require.NoError(u.t, err, r)
	defer got.Body.Close()
	if r.endless && got.StatusCode == http.StatusOK {
		return response{status: got.StatusCode}
	}
	return response{got.StatusCode, string(must(io.ReadAll(got.Body)))}
}

// document has the parts of the OpenAPI document from which requests are made.
type document struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name, In string
			Schema   schema
		}
		RequestBody struct {
			Content map[string]struct{ Schema schema }
		}
		Responses map[string]any
	}
	Components struct{ Schemas map[string]schema }
}

type schema struct {
	Ref        string `json:"$ref"`
	Type       any    // a JSON Schema type name, or a list of them
	Format     string
	Enum       []any
	Required   []string
	Properties map[string]schema
	Items      *schema
}

func (s schema) is(name string) bool {
	names, _ := s.Type.([]any)
	return s.Type == name || slices.Contains(names, any(name))
}

// isText reports whether the schema describes a free-form string, which could hold a channel name.
func (s schema) isText() bool { return s.is("string") && s.Format == "" && s.Enum == nil }

func (u tenant) document() (doc document) {
	u.t.Helper()
	require.NoError(u.t, json.Unmarshal([]byte(u.send(request{method: "GET", path: "/openapi.json"}).body), &doc))
	return doc
}

// bodies returns a minimal body whose required fields name the user's own channel, followed by one variant per string
// field that names the other tenant's channel.
func (doc document) bodies(s schema, name, own, foreign string) []any {
	if s.Ref != "" {
		s = doc.Components.Schemas[path.Base(s.Ref)]
	}
	switch {
	case name == "cron":
		return []any{"0 0 29 2 *"}
	case s.isText():
		return []any{own, foreign}
	case s.Enum != nil:
		return s.Enum[:1]
	case s.is("boolean"):
		return []any{true}
	case s.Items != nil:
		var lists []any
		for _, item := range doc.bodies(*s.Items, name, own, foreign) {
			lists = append(lists, []any{item})
		}
		return lists
	case !s.is("object"):
		return []any{1}
	}
	least, variants := map[string]any{}, map[string][]any{}
	for name, property := range s.Properties {
		variants[name] = doc.bodies(property, name, own, foreign)
		if slices.Contains(s.Required, name) || name == "payload" || name == "all" { // payload and all are optional in the schema, but they or an alternative must be set
			least[name] = variants[name][0]
		}
	}
	all := []any{least}
	for _, name := range slices.Sorted(maps.Keys(variants)) {
		for _, value := range variants[name][1:] {
			variant := maps.Clone(least)
			variant[name] = value
			all = append(all, variant)
		}
	}
	return all
}

var parameter = regexp.MustCompile(`\{\w+\}`)

// pathsOf expands a route with all combinations of parameter values. values[""] is the default for parameters without
// an entry.
func pathsOf(route string, values map[string][]string) (paths []string) {
	name := parameter.FindString(route)
	if name == "" {
		return []string{route}
	}
	list, known := values[name]
	if !known {
		list = values[""]
	}
	for _, value := range list {
		paths = append(paths, pathsOf(strings.Replace(route, name, url.PathEscape(value), 1), values)...)
	}
	return paths
}

// requests returns HTTP requests for every route, for a user whose virtual host is home, with reads first and deletions
// last. If allBodies is set, each string field of a request body gets a variant in which it names another tenant's
// channel.
func (doc document) requests(home string, ids []string, allBodies bool) (all []request) {
	prefix := strings.TrimPrefix(home+".", "/.")
	queues, streams := []string{prefix + "salaries", "payroll.salaries"}, []string{prefix + "ledger", "payroll.ledger"}
	for _, route := range slices.Sorted(maps.Keys(doc.Paths)) {
		names := queues
		if strings.HasPrefix(route, "/v1/streams/") {
			names = streams
		}
		for _, method := range slices.Sorted(maps.Keys(doc.Paths[route])) {
			for _, path := range pathsOf(route, map[string][]string{"{id}": ids, "{name}": names, "{schedule}": names, "": {"own"}}) {
				all = append(all, doc.variants(method, route, path, names, allBodies)...)
			}
		}
	}
	for _, method := range []string{"GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"} { // add the Durable Streams protocol's routes, which OpenAPI cannot describe
		for _, path := range pathsOf("/ds/{name}", map[string][]string{"": streams}) {
			all = append(all, request{method: method, route: "/ds/{name}", path: path})
		}
	}
	for _, line := range management.Routes() {
		method, route, _ := strings.Cut(line, " ")
		paths := slices.Concat(
			pathsOf(route, map[string][]string{"{vhost}": {home, "payroll"}, "{source}": {"raises"}, "{exchange}": {"raises"}, "{key}": {"own"}, "": {"salaries"}}),
			pathsOf(route, map[string][]string{"{vhost}": {"/"}, "{source}": {"raises"}, "{key}": {"~"}, "": {"payroll.taxes"}}))
		for _, path := range slices.Compact(paths) {
			all = append(all, request{method: method, route: route, path: path})
		}
	}
	order := map[string]int{"GET": -1, "DELETE": 1}
	slices.SortStableFunc(all, func(a, b request) int { // delete a channel only after its subresources
		return cmp.Or(cmp.Compare(order[a.method], order[b.method]), order[a.method]*cmp.Compare(len(b.route), len(a.route)))
	})
	return all
}

var namelessParameters = []string{"asOf", "cursor", "from", "since", "ticket", "until"}

// variants returns the test requests for one method and path. They put the given channel names into each parameter and
// body field in turn. A path that already names another tenant's resource gets a single request.
func (doc document) variants(method, route, path string, names []string, allBodies bool) (all []request) {
	op := doc.Paths[route][method]
	r, bodies := request{strings.ToUpper(method), route, path, "", op.Responses["101"] != nil}, []string{""}
	if content, takes := op.RequestBody.Content["application/json"]; takes {
		bodies = nil
		for _, body := range doc.bodies(content.Schema, "", names[0], "payroll.taxes") {
			bodies = append(bodies, string(must(json.Marshal(body))))
		}
	}
	if r.body = bodies[0]; strings.Contains(path, "payroll") {
		return []request{r}
	}
	if !allBodies {
		bodies = bodies[:1]
	}
	for _, body := range bodies {
		all = append(all, request{r.method, route, path, body, r.endless})
	}
	for _, p := range op.Parameters {
		for _, name := range names {
			if r.path = path + "?" + p.Name + "=" + name; p.In == "query" && p.Schema.isText() && !slices.Contains(namelessParameters, p.Name) {
				all = append(all, r)
			}
		}
	}
	return all
}
