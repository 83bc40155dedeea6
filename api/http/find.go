package httpapi

import (
	"net/http"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/eventstore"
	"leat/queries"
)

var findMessagesDoc = operation{
	id: "findMessages", summary: "Find messages by any text, or by their routing key, dedupId, headers or payload, the newest first", readOnly: true,
	description: "A search by routingKey or dedupId uses an index, and covers the whole log, but the older archive only with since or from. Any other scans the log from its end, where a million messages take some seconds.",
	bodies:      jsonBody[api.FindRequest](),
	responses: []responseSpec{
		jsonResponse[api.Found](http.StatusOK, "The messages, with their present state."),
		{http.StatusOK, "If Accept asks for NDJSON: a line for each part of the log, with the messages that were found there. The last line says how the search ended, and has no messages.", nil, ndjsonType},
	},
}

func (s *server) findMessages(c *call) error {
	var wire api.FindRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	filter := queries.FindFilter{
		Text: wire.Text, RoutingKey: wire.RoutingKey, DedupID: wire.DedupID, Content: queries.Content{Headers: wire.Headers, Payload: wire.Payload},
		From: wire.From, To: wire.To, BeforeID: wire.BeforeID, Limit: wire.Limit, AcrossGaps: wire.AcrossGaps,
	}
	if wire.Since != nil {
		filter.Since = *wire.Since
	}
	if wire.Until != nil {
		filter.Until = *wire.Until
	}
	var (
		names []string
		err   error
	)
	if filter.Channels, names, err = s.permittedChannels(c, access.Read, wire.Channels); err != nil {
		return err
	}
	if filter.Channels != nil && len(filter.Channels) == 0 {
		if wire.Channels == "" {
			return eventstore.NewError(api.Forbidden, "The user %s may read no channel.", c.identity.User)
		}
		return eventstore.NewError(eventstore.ChannelNotFound, "No channel that you may read has a name that matches %q.", wire.Channels)
	}
	if err := s.authorize(c, access.Read, names...); err != nil { // the search ends if one of these rights is taken away
		return err
	}
	if err := s.auditRead(c, 0, names...); err != nil {
		return err
	}
	ctx, release := s.streamingContext(c, func() {})
	defer release()
	return runWithProgress(c, searchResultOf, func(progress func(queries.Found)) (queries.Found, error) {
		found, err := s.Queries.Find(ctx, filter, progress)
		if wire.Channels == "" || strings.ContainsAny(wire.Channels, "*#") {
			found.Omitted = append(found.Omitted, s.omittedByRights(c, access.Read)...)
		}
		if progress != nil {
			found.Messages = nil // the matches were already streamed in the NDJSON progress lines
		}
		return found, contextCauseOr(ctx, err)
	})
}

// permittedChannels returns the ids and names of the channels that match a pattern and on which the caller has one of the
// rights. A name repeats if its channel was recreated. To signal "all channels", it returns nil ids and one empty name.
func (s *server) permittedChannels(c *call, need access.Right, text string) (ids []eventstore.ChannelID, names []string, err error) {
	if text == "" && s.Access.Check(c.identity, need, "") == nil {
		return nil, []string{""}, nil
	}
	var pattern eventstore.Pattern // the zero pattern matches all channels
	if text != "" {
		if pattern, err = parsePattern("channels", text); err != nil {
			return nil, nil, err
		}
	}
	channels, err := s.Queries.ChannelNames(c.ctx())
	if err != nil {
		return nil, nil, err
	}
	ids = []eventstore.ChannelID{}
	for _, channel := range channels {
		if pattern.Match(channel.Name) && s.Access.Check(c.identity, need, channel.Name) == nil {
			ids, names = append(ids, channel.ID), append(names, channel.Name)
		}
	}
	return ids, names, nil
}

func searchResultOf(f queries.Found) api.Found {
	found := api.Found{
		Messages: storedMessages(f.Messages, false), From: f.From, To: f.To, Searched: f.Searched, BeforeID: f.BeforeID, Complete: f.Complete,
		Missing: f.Missing, Omitted: f.Omitted,
	}
	if !f.Since.IsZero() {
		found.Since = utcOrNil(&f.Since)
	}
	return found
}
