package httpapi

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/projections/async"
	"leat/queries"
)

// Async is a type alias kept for backward compatibility.
//
// Deprecated: Use *async.Service.
type Async = *async.Service

// Commands is a type alias kept for backward compatibility.
//
// Deprecated: Use *commands.Broker.
type Commands = *commands.Broker

// Head is a type alias kept for backward compatibility.
//
// Deprecated: Use *eventstore.Head.
type Head = *eventstore.Head

// Log is a type alias kept for backward compatibility.
//
// Deprecated: Use *eventstore.Retention.
type Log = *eventstore.Retention

// Queries is a type alias kept for backward compatibility.
//
// Deprecated: Use *queries.Queries.
type Queries = *queries.Queries

// withAliases adds the former paths of renamed routes. An alias needs the same right as its successor.
func (s *server) withAliases(routes []route) []route {
	alias := func(id, method, path, successor string) route {
		r := routes[slices.IndexFunc(routes, func(r route) bool { return r.method == method && r.path == successor })]
		r.path = path
		r.op.id = id
		r.op.deprecated = true
		r.op.description = fmt.Sprintf("Use %s %s.", method, successor)
		return r
	}
	list := alias("listReplays", get, "/v1/replays", "/v1/republishes")
	list.handler = s.listReplays
	list.op.responses = okResponses[api.ReplayPage]("A page of republishes.")
	return append(routes, list,
		alias("replay", post, "/v1/replays", "/v1/republishes"),
		alias("getReplay", get, "/v1/replays/{id}", "/v1/republishes/{id}"),
		alias("resumeReplay", post, "/v1/replays/{id}/resume", "/v1/republishes/{id}/resume"),
		alias("verifyProjectionsAlias", post, "/v1/projections/verify", "/v1/views/verify"),
		alias("rebuildProjectionsAlias", post, "/v1/projections/rebuild", "/v1/views/rebuild"),
		alias("healthz", get, "/healthz", "/livez"),
	)
}

func (s *server) listReplays(c *call) error {
	page, err := s.republishPage(c)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.ReplayPage{Replays: page.Republishes, NextCursor: page.NextCursor})
}

// fillLegacyTailFields fills in the legacy status fields brokers[].tail and brokers[].reason, which say how each broker
// learns of new messages. Brokers do not store that mode, so it is known only if this is the only broker. Otherwise all
// are reported as using LISTEN.
func fillLegacyTailFields(status *api.Status) {
	tail := status.Tail
	if len(status.Brokers) > 1 {
		tail = api.Tail{Mode: "notify", Reason: "every broker uses LISTEN; its own status shows whether it also reads the WAL"}
	}
	for i := range status.Brokers {
		status.Brokers[i].Tail = tail.Mode
		status.Brokers[i].Reason = tail.Reason
	}
}

// useLegacyErrorCode rewrites republish_* error codes to their old names, replay_not_found and replay_taken, for requests
// to the deprecated /v1/replays routes.
func useLegacyErrorCode(path string, p *api.Problem) {
	if strings.HasPrefix(path, "/v1/replays") {
		p.Code = eventstore.Code(strings.Replace(string(p.Code), "republish_", "replay_", 1))
		p.Type = strings.Replace(p.Type, "republish", "replay", 1)
	}
}
