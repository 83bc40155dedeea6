// Package management serves a subset of RabbitMQ's management HTTP API.
//
// Users see what package access shows them. Queues, exchanges and bindings change through the methods of AMQP, with their
// permissions. Definitions, virtual hosts, policies, users and permissions need an administrator.
//
// docs/guides/rabbitmq.md and docs/reference/amqp.md describe it, and how it differs from RabbitMQ's.
package management

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/budget"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// Config holds the dependencies of the API. Only Readiness is optional.
type Config struct {
	Commands  *commands.Broker
	Queries   *queries.Queries
	Access    *access.Guard
	Logger    *slog.Logger
	Budget    *budget.Pool
	Readiness interface {
		Ready(ctx context.Context) []api.Check
	}
	Node, Version string // node name and version of this broker
	Compatible    string // the RabbitMQ version to advertise
	Connections   func() []Connection
	Listener      func() string // AMQP address, or ""
	Direct        func(ctx context.Context, user access.Identity, actor, vhost string) Topology
}

type object = map[string]any

// call is an authenticated request.
type call struct {
	*Config
	w                 http.ResponseWriter
	r                 *http.Request
	identity          access.Identity
	vhost, nameInPath string         // from the path; "" selects all
	memoryAccount     budget.Account // memory reserved for the request body
	responseStatus    int
}

type route struct {
	method, paths string
	requiredRight access.Right
	handler       func(*call) (any, error) // a nil result means 204, unless run sets a status
}

var routes = []route{
	{"GET", "overview", access.SignedIn, (*call).overview},
	{"GET", "cluster-name", access.SignedIn, (*call).getClusterName},
	{"GET", "feature-flags", access.SignedIn, (*call).featureFlags},
	{"GET", "whoami", access.SignedIn, (*call).whoami},
	{"GET", "health/checks/{check} health/checks/{check}/{name} healthchecks/node aliveness-test/{vhost}", access.SignedIn, (*call).health},
	{"GET", "connections connections/{name} vhosts/{vhost}/connections", access.SignedIn, (*call).connections},
	{"DELETE", "connections/{name}", access.Operate, (*call).closeConnection},
	{"GET", "consumers consumers/{vhost}", access.SignedIn, (*call).consumers},
	{"GET", "queues queues/{vhost} queues/{vhost}/{name}", access.SignedIn, (*call).queues},
	{"PUT", "queues/{vhost}/{queue} exchanges/{vhost}/{exchange}", access.SignedIn, (*call).declareResource},
	{"DELETE", "queues/{vhost}/{queue} exchanges/{vhost}/{exchange}", access.SignedIn, (*call).deleteResource},
	{"DELETE", "queues/{vhost}/{queue}/contents", access.SignedIn, (*call).purge},
	{"GET", "exchanges exchanges/{vhost} exchanges/{vhost}/{name}", access.SignedIn, (*call).exchanges},
	{"GET", "bindings bindings/{vhost} bindings/{vhost}/e/{source}/q/{queue} bindings/{vhost}/e/{source}/e/{exchange}", access.SignedIn, (*call).bindings},
	{"GET", "exchanges/{vhost}/{source}/bindings/source exchanges/{vhost}/{exchange}/bindings/destination", access.SignedIn, (*call).bindings},
	{"GET", "queues/{vhost}/{queue}/bindings", access.SignedIn, (*call).bindings},
	{"GET", "bindings/{vhost}/e/{source}/q/{queue}/{key} bindings/{vhost}/e/{source}/e/{exchange}/{key}", access.SignedIn, (*call).bindings},
	{"POST", "bindings/{vhost}/e/{source}/q/{queue} bindings/{vhost}/e/{source}/e/{exchange}", access.SignedIn, (*call).bind},
	{"DELETE", "bindings/{vhost}/e/{source}/q/{queue}/{key} bindings/{vhost}/e/{source}/e/{exchange}/{key}", access.SignedIn, (*call).unbind},
	{"GET", "vhosts vhosts/{name}", access.SignedIn, (*call).vhosts},
	{"PUT", "vhosts/{vhost}", access.Administer, (*call).putVHost},
	{"DELETE", "vhosts/{vhost}", access.Administer, (*call).deleteVHost},
	{"GET", "vhost-limits vhost-limits/{vhost}", access.SignedIn, (*call).vhostLimits},
	{"PUT", "vhost-limits/{vhost}/{name}", access.Administer, (*call).putVHostLimit},
	{"DELETE", "vhost-limits/{vhost}/{name}", access.Administer, (*call).deleteVHostLimit},
	{"GET", "policies policies/{vhost} policies/{vhost}/{name}", access.SignedIn, (*call).policies},
	{"PUT", "policies/{vhost}/{name}", access.Administer, (*call).putPolicy},
	{"DELETE", "policies/{vhost}/{name}", access.Administer, (*call).deletePolicy},
	{"GET", "users users/{name}", access.Administer, (*call).users},
	{"PUT", "users/{name}", access.Administer, (*call).putUser},
	{"DELETE", "users/{name}", access.Administer, (*call).deleteUser},
	{"GET", "permissions permissions/{vhost}/{name} vhosts/{vhost}/permissions users/{user}/permissions", access.Administer, (*call).permissions},
	{"PUT", "permissions/{vhost}/{name}", access.Administer, (*call).putPermission},
	{"DELETE", "permissions/{vhost}/{name}", access.Administer, (*call).deletePermission},
	{"GET", "definitions definitions/{vhost}", access.Administer, (*call).exportDefinitions},
	{"POST", "definitions definitions/{vhost}", access.Administer, (*call).importDefinitions},
}

// Routes lists the routes, such as "GET /api/queues/{vhost}".
func Routes() []string { return slices.Sorted(maps.Keys(routesByPattern())) }

func routesByPattern() map[string]route {
	all := map[string]route{}
	for _, r := range routes {
		for path := range strings.FieldsSeq(r.paths) {
			all[r.method+" /api/"+path] = r
		}
	}
	return all
}

// slashVHostPlaceholder stands in for the path segment %2F (the virtual host "/"), which http.ServeMux would mistake for a
// trailing slash. It is longer than any valid name, so it cannot collide with one.
var slashVHostPlaceholder = strings.Repeat("~", eventstore.MaxLabel+1)

// New returns the handler.
func New(config Config) http.Handler {
	mux := http.NewServeMux()
	for pattern, r := range routesByPattern() {
		mux.Handle(pattern, config.handle(r))
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		segments := strings.Split(strings.TrimSuffix(r.URL.EscapedPath(), "/"), "/")
		for i, segment := range segments {
			if strings.EqualFold(segment, "%2F") {
				segments[i] = slashVHostPlaceholder
			}
		}
		r = r.Clone(r.Context())
		r.URL.RawPath = strings.Join(segments, "/")
		r.URL.Path, _ = url.PathUnescape(r.URL.RawPath) // cannot fail: the path was escaped above
		mux.ServeHTTP(w, r)
	})
}

func (config *Config) handle(to route) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		c := &call{Config: config, w: w, r: r, memoryAccount: config.Budget.Account()}
		defer c.memoryAccount.Close()
		c.vhost = c.pathValue("vhost")
		c.nameInPath = c.pathValue("name")
		var response any
		err := c.authorize(to.requiredRight)
		if err == nil {
			response, err = to.handler(c)
		}
		w.Header().Set("Content-Type", "application/json")
		if err != nil {
			c.Access.Note(r, err, c.identity, c.identity.User, access.Denied{Route: r.Pattern})
			response = c.errorResponse(err)
		} else if response == nil {
			w.WriteHeader(cmp.Or(c.responseStatus, http.StatusNoContent))
			return
		}
		w.WriteHeader(cmp.Or(c.responseStatus, http.StatusOK))
		_ = json.NewEncoder(w).Encode(response) // fails only if the client has disconnected
	}
}

func (c *call) pathValue(name string) string {
	if value := c.r.PathValue(name); value != slashVHostPlaceholder {
		return value
	}
	return "/"
}

func (c *call) authorize(need access.Right) (err error) {
	_, password, _ := c.r.BasicAuth()
	if _, _, token := commands.ParseSecret(password); token { // accept a token as the password, because RabbitMQ's tools only use basic auth
		c.r.Header.Set("Authorization", "Bearer "+password)
	}
	if c.identity, err = c.Access.Identify(c.r, ""); err == nil {
		err = c.Access.Check(c.identity, need, "")
	}
	return err
}

func (c *call) actor() string { return cmp.Or(c.identity.User, "management") }

// errorResponse converts an error to a problem details object that also has RabbitMQ's error fields.
func (c *call) errorResponse(err error) object {
	problem, _ := api.ProblemOf(err)
	if c.responseStatus = problem.Status; c.responseStatus == http.StatusInternalServerError && c.r.Context().Err() == nil {
		c.Logger.ErrorContext(c.r.Context(), "a management request failed", "route", c.r.Pattern, "error", err)
	}
	c.w.Header().Set("Content-Type", api.ContentProblem)
	if problem.Code == domain.DatabaseUnavailable {
		c.w.Header().Set("Connection", "close") // a new connection may reach a broker that has its database
	}
	name := string(problem.Code)
	switch c.responseStatus {
	case http.StatusNotFound:
		name = "Object Not Found"
	case http.StatusUnauthorized: // some tools send their password only after a challenge, and only for this realm
		c.w.Header().Set("WWW-Authenticate", `Basic realm="RabbitMQ Management"`)
	}
	return mergeStructFields(problem, object{"error": name, "reason": problem.Detail})
}

// mergeStructFields adds the fields of a struct to an object.
func mergeStructFields(fields any, o object) object {
	text, _ := json.Marshal(fields) // all callers pass structs with a JSON form
	_ = json.Unmarshal(text, &o)
	return o
}

func notFoundError(name string) error {
	return domain.NewError(domain.NotFound, "There is no %.300q.", name)
}

func invalidRequestError(format string, args ...any) error {
	return domain.NewError(domain.InvalidRequest, format, args...)
}

func (c *call) matchesVHost(vhost string) bool { return c.vhost == "" || c.vhost == vhost }
