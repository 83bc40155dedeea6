package httpapi

import (
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

var declareLinkDoc = operation{
	id: "declareLink", summary: "Declare a link (idempotent)",
	bodies: jsonBody[api.LinkSpec](),
	responses: []responseSpec{
		jsonResponse[api.Link](http.StatusCreated, "The link did not exist before."),
		jsonResponse[api.Link](http.StatusOK, "The link exists with these settings."),
	},
	example: `{"source":"events","target":"orders","match":{"pattern":"order.*"}}`,
}

func (s *server) declareLink(c *call) error {
	var spec api.LinkSpec
	if err := c.decodeBody(&spec); err != nil {
		return err
	}
	if err := s.authorizeEntry(c, entry.Redeclare, spec.Source, spec.Target); err != nil {
		return err
	}
	refusal := s.authorizeEntry(c, entry.Link, spec.Source, spec.Target)
	changed, err := s.Commands.Change(c.ctx(), c.actor, commands.DeclareLink{Spec: spec, MustExist: refusal != nil})
	if err != nil {
		return refusalIfNew(refusal, err)
	}
	status := http.StatusOK
	if changed[0].Created {
		status = http.StatusCreated
	}
	return c.respond(status, linkOf(changed[0].Link))
}

// nilIfJSONNull returns nil for null. So null means the same as a missing field.
func nilIfJSONNull(raw []byte) []byte {
	if string(raw) == "null" {
		return nil
	}
	return raw
}

var listLinksDoc = operation{
	id: "listLinks", cacheable: true, summary: "List links in the order of their ids",
	query: withPagingParameters(
		queryParameter[string]("source", "only links that lead from this channel"),
		queryParameter[string]("target", "only links that lead to this channel")),
	responses: okResponses[api.LinkPage]("A page of links."),
}

func (s *server) listLinks(c *call) error {
	q := &c.query
	filter := queries.LinksFilter{
		Source: q.nonEmptyText("source"), Target: q.nonEmptyText("target"), Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit),
	}
	if q.err != nil {
		return q.err
	}
	links, next, err := s.Queries.Links(c.ctx(), filter)
	if err != nil {
		return err
	}
	page := api.LinkPage{Links: make([]api.Link, len(links)), NextCursor: c.cursorWithLogID(next)}
	for i, link := range links {
		page.Links[i] = linkFromQuery(link)
	}
	return c.respond(http.StatusOK, page)
}

var getLinkDoc = operation{
	id: "getLink", summary: "Get a link",
	responses: okResponses[api.Link]("The link."),
}

func (s *server) getLink(c *call) error {
	link, err := s.authorizedLink(c, access.Configure|access.Read)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, linkFromQuery(link))
}

var alterLinkDoc = operation{
	id: "alterLink", summary: "Enable or disable a link, or change the routing key of its copies",
	bodies:    jsonBody[api.LinkPatch](),
	responses: okResponses[api.Link]("The link as it is now."),
}

func (s *server) alterLink(c *call) error {
	declared, err := s.authorizedLink(c, entry.Link.Target())
	if err != nil {
		return err
	}
	var wire api.LinkPatch
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	patch := commands.LinkPatch{Enabled: wire.Enabled}
	switch {
	case wire.RewriteKey == nil:
	case nilIfJSONNull(wire.RewriteKey) == nil:
		patch.KeepKey = true
	default:
		var in struct {
			RewriteKey *string `json:"rewriteKey"`
		}
		// Wrap the value in an object, so that errors name the field.
		if err := strict.Decode(append(append([]byte(`{"rewriteKey":`), wire.RewriteKey...), '}'), &in); err != nil {
			return err
		}
		patch.RewriteKey = in.RewriteKey
	}
	if reroutes(declared, patch) {
		if err := s.authorizeEntry(c, entry.Link, declared.Source, declared.Target); err != nil {
			return err
		}
	}
	link, err := s.Commands.AlterLink(c.ctx(), c.actor, declared.ID, patch)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, linkOf(link))
}

// reroutes reports whether a patch enables a link or changes the key of its copies. Disabling one, like deleting it, gives
// nobody a message.
func reroutes(link queries.Link, patch commands.LinkPatch) bool {
	switch {
	case patch.Enabled != nil && *patch.Enabled && !link.Enabled:
		return true
	case patch.RewriteKey != nil:
		return link.RewriteKey == nil || *link.RewriteKey != *patch.RewriteKey
	default:
		return patch.KeepKey && link.RewriteKey != nil
	}
}

var deleteLinkDoc = operation{
	id: "deleteLink", summary: "Delete a link; the copies that it has made stay",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The link is deleted."}},
}

func (s *server) deleteLink(c *call) error {
	declared, err := s.authorizedLink(c, access.Configure)
	if err != nil {
		return err
	}
	if err := s.Commands.DeleteLink(c.ctx(), c.actor, declared.ID); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// authorizedLink returns the link in the path, if the caller has one of the rights on both of its channels.
func (s *server) authorizedLink(c *call, need access.Right) (queries.Link, error) {
	id, err := linkIDParam(c)
	if err != nil {
		return queries.Link{}, err
	}
	link, err := s.Queries.Link(c.ctx(), id)
	if err != nil {
		return link, err
	}
	return link, s.authorizeHidingNames(c, need, link.Source, link.Target)
}

// linkIDParam reads the {id} of the path. For text that is not an id, the error is link_not_found.
func linkIDParam(c *call) (domain.LinkID, error) {
	text := c.pathParam("id")
	id, err := domain.ParseLinkID(text)
	if err != nil {
		return 0, domain.NewError(domain.LinkNotFound, "There is no link %q.", text)
	}
	return id, nil
}

func linkOf(l commands.Link) api.Link {
	return api.Link{
		ID:     l.ID,
		Source: l.Source,
		Target: l.Target,
		Match: api.Match{
			Type: l.Match.Type, Pattern: l.Match.Pattern, Headers: l.Match.Headers, Mode: l.Match.Mode,
		},
		RewriteKey: l.RewriteKey,
		Enabled:    l.Enabled,
		DeclaredAt: l.DeclaredAt.UTC(),
	}
}

func linkFromQuery(l queries.Link) api.Link {
	return linkOf(commands.Link{
		ID: l.ID, Source: l.Source, Target: l.Target, Match: l.Match,
		RewriteKey: l.RewriteKey, Enabled: l.Enabled, DeclaredAt: l.DeclaredAt,
	})
}
