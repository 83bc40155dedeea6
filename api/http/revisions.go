package httpapi

import (
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/eventstore/literal"
	"leat/queries"
)

var configurationHistoryDoc = operation{
	id: "getConfigurationHistory", summary: "List who changed what in the catalog, newest first",
	description: "Only administrators and auditors see users, virtual hosts and tokens. A user who cannot read everything must name a channel on which it has a right, " +
		"and sees the changes of that channel itself.",
	query: append(withPagingParameters(
		queryParameter[string]("channel", "only channels of this name, with their links, relays, mirrors, schedules and points"),
		queryParameter[string]("kind", "only these kinds, separated by commas: channel, link, relay, mirror, schedule, point, user, vhost, token or config"),
		queryParameter[string]("actor", "only changes by this user or client"),
		asOfParameter()),
		queryParameter[time.Time]("since", "only changes at this time or later; default: all history, including the broker's archive"),
		queryParameter[time.Time]("until", "only changes before this time")),
	responses: okResponses[api.RevisionPage]("A page of changes."),
}

func (s *server) configurationHistory(c *call) error {
	q := &c.query
	filter := queries.RevisionsFilter{Channel: q.nonEmptyText("channel"), Actor: q.nonEmptyText("actor"), Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	filter.Since, filter.Before = q.time("since"), q.time("until")
	kinds := literal.List(q.nonEmptyText("kind"))
	if q.err != nil {
		return q.err
	}
	var hidden []api.Omission
	if len(kinds) == 0 {
		kinds = []string{""}
		hidden = s.omittedByRights(c, access.Review)
		if filter.Channel != "" { // users and tokens belong to no channel
			hidden = s.omittedByRights(c, access.Read)
		}
	}
	for _, kind := range kinds {
		kind = literal.Keyword(kind, "channel", "link", "relay", "mirror", "schedule", "point", "user", "vhost", "token", "config")
		permitted, err := s.permittedRevisionKinds(c, kind, filter.Channel)
		if err != nil {
			return err
		}
		filter.Kinds = append(filter.Kinds, permitted...)
	}
	var err error
	if filter.Until, err = s.resolveCatalogAsOf(c); err != nil {
		return err
	}
	page, err := s.Queries.Revisions(c.ctx(), filter)
	if err != nil {
		return err
	}
	page.NextCursor = c.cursorWithLogID(page.NextCursor)
	page.Omitted = append(page.Omitted, hidden...)
	return c.respond(http.StatusOK, page)
}

// permittedRevisionKinds returns the requested kinds of objects whose configuration history the caller may see, or nil for all.
func (s *server) permittedRevisionKinds(c *call, kind, channel string) ([]string, error) {
	notReviewer := s.Access.Check(c.identity, access.Review, "")
	notReader := s.Access.Check(c.identity, access.Read, "")
	switch {
	case kind == "user", kind == "vhost", kind == "token":
		return []string{kind}, notReviewer
	case notReader != nil && channel != "" && (kind == "" || kind == "channel"):
		return []string{"channel"}, s.authorize(c, access.OnChannel, channel)
	case kind != "":
		return []string{kind}, notReader
	case notReviewer != nil:
		return []string{"channel", "link", "relay", "mirror", "schedule", "point", "config"}, notReader
	default:
		return nil, nil
	}
}
