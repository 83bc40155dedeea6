package httpapi

import (
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

var configurationHistoryDoc = operation{
	id: "getConfigurationHistory", summary: "List who changed what in the catalog, newest first",
	description: "Only administrators and auditors see users, virtual hosts and tokens. A user who cannot read everything must name a channel on which it has a right, " +
		"and sees the changes of that channel itself.",
	query: withPagingParameters(
		queryParameter[string]("channel", "only channels of this name, with their links, relays, mirrors and schedules"),
		queryParameter[string]("kind", "only this kind: channel, link, relay, mirror, schedule, user, vhost, token or config"),
		queryParameter[string]("actor", "only changes by this user or client"),
		asOfParameter()),
	responses: okResponses[api.RevisionPage]("A page of changes, as far back as the log reaches."),
}

func (s *server) configurationHistory(c *call) error {
	q := &c.query
	filter := queries.RevisionsFilter{Channel: q.nonEmptyText("channel"), Actor: q.nonEmptyText("actor"), Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	kind := q.keyword("kind", "channel", "link", "relay", "mirror", "schedule", "user", "vhost", "token", "config")
	if q.err != nil {
		return q.err
	}
	var err error
	if filter.Kinds, err = s.permittedRevisionKinds(c, kind, filter.Channel); err != nil {
		return err
	}
	if filter.Until, err = s.resolveAsOf(c); err != nil {
		return err
	}
	page, err := s.Queries.Revisions(c.ctx(), filter)
	if err != nil {
		return err
	}
	page.NextCursor = c.cursorWithLogID(page.NextCursor)
	return c.respond(http.StatusOK, page)
}

// permittedRevisionKinds returns the requested kinds of objects whose configuration history the caller may see, or nil for all.
func (s *server) permittedRevisionKinds(c *call, kind, channel string) ([]string, error) {
	notReviewer, notReader := s.Access.Check(c.identity, access.Review, ""), s.Access.Check(c.identity, access.Read, "")
	switch {
	case kind == "user", kind == "vhost", kind == "token":
		return []string{kind}, notReviewer
	case notReader != nil && channel != "" && (kind == "" || kind == "channel"):
		return []string{"channel"}, s.authorize(c, access.OnChannel, channel)
	case kind != "":
		return []string{kind}, notReader
	case notReviewer != nil:
		return []string{"channel", "link", "relay", "mirror", "schedule", "config"}, notReader
	default:
		return nil, nil
	}
}
