package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/spreadsheet"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/queries"
)

var findMessagesDoc = operation{
	id: "findMessages", summary: "Find messages by any text, or by their routing key, dedupId, headers or payload, the newest first", readOnly: true,
	description: "Without since and from, a search goes back through the log and the broker's archive until it reaches its limit. A search by routingKey or dedupId uses an index, and in the archive so does one by headers. Any other is a scan, in which a million messages take some seconds. Ask for NDJSON to get each message as soon as it is found.",
	bodies:      jsonBody[api.FindRequest](),
	responses: []responseSpec{
		jsonResponse[api.Found](http.StatusOK, "The messages, with their present state."),
		{http.StatusOK, "If Accept asks for NDJSON: a line for each part of the log, with the messages that were found there. The last line says how the search ended, and has no messages.", nil, ndjsonType},
		csvResponse,
	},
}

func (s *server) findMessages(c *call) error {
	var wire api.FindRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	if wire.All && wire.Channels == "" {
		return invalidFieldError("all", "needs a pattern of channels; # matches all of them")
	}
	if c.wantsCSV() {
		wire.Full = true
		wire.Limit = cmp.Or(wire.Limit, queries.MaxLimit)
	}
	channels, names, err := s.permittedChannels(c, access.Read, wire.Channels)
	if err != nil {
		return err
	}
	if channels != nil && len(channels) == 0 {
		if wire.Channels == "" {
			return domain.NewError(api.Forbidden, "The user %s may read no channel.", c.identity.User)
		}
		return domain.NewError(domain.ChannelNotFound, "No channel that you may read has a name that matches %q.", wire.Channels)
	}
	if err := s.authorize(c, access.Read, names...); err != nil { // the search ends if one of these rights is taken away
		return err
	}
	if err := s.auditRead(c, 0, names...); err != nil {
		return err
	}
	ctx, release := s.streamingContext(c, func() {})
	defer release()
	search := func(ctx context.Context, progress func(queries.Found)) (queries.Found, error) {
		filter := findFilterOf(&wire, channels)
		filter.HidesChannels = !s.hasRight(c, access.Read, "")
		found, err := s.Queries.Find(ctx, filter, progress)
		if wire.Channels == "" || strings.ContainsAny(wire.Channels, "*#") {
			found.Omitted = append(found.Omitted, s.omittedByRights(c, access.Read)...)
		}
		if progress != nil {
			found.Messages = nil // the matches were already streamed in the NDJSON progress lines
		}
		return found, contextCauseOr(ctx, err)
	}
	result := func(f queries.Found) api.Found { return s.searchResultOf(c, f, wire.Full) }
	if !c.wantsCSV() {
		return runWithProgress(c, result, func(progress func(queries.Found)) (queries.Found, error) {
			return search(ctx, readingOnAfter(ctx, c, progress))
		})
	}
	return s.streamCSV(c, func(ctx context.Context, table *spreadsheet.Writer) (bool, error) {
		found, err := search(ctx, nil)
		if err != nil {
			return false, err
		}
		for _, o := range found.Omitted {
			table.Lacks(o.Detail)
		}
		for _, gap := range found.Missing {
			table.Lacks(fmt.Sprintf("Positions %d to %d are missing from the log.", gap[0], gap[1]))
		}
		page := result(found)
		return wire.Advance(page), table.Write(page.Messages)
	})
}

// readingOnAfter makes a search wait for its next turn after each line of its progress.
func readingOnAfter(ctx context.Context, c *call, progress func(queries.Found)) func(queries.Found) {
	if progress == nil {
		return nil
	}
	return func(found queries.Found) {
		progress(found)
		_, _ = c.beginPage(ctx, readbudget.MinPage) // fails only if ctx has ended, which ends the search too
	}
}

func findFilterOf(r *api.FindRequest, channels []domain.ChannelID) queries.FindFilter {
	return queries.FindFilter{
		Channels: channels, Text: r.Text, RoutingKey: r.RoutingKey, DedupID: r.DedupID, Content: queries.Content{Headers: r.Headers, Payload: r.Payload},
		From: r.From, To: r.To, BeforeID: r.BeforeID, Limit: r.Limit, AcrossGaps: r.AcrossGaps, IndexedValue: r.IndexedValue,
		Since: *cmp.Or(r.Since, new(time.Time)), Until: *cmp.Or(r.Until, new(time.Time)),
		Full: r.Full, Ended: queries.State(r.Ended), DeadLetters: r.DeadLetters, All: r.All,
	}
}

// permittedChannels returns the ids and names of the channels that match a pattern and on which the caller has one of the
// rights. A name repeats if its channel was recreated. To signal "all channels", it returns nil ids and one empty name.
func (s *server) permittedChannels(c *call, need access.Right, text string) (ids []domain.ChannelID, names []string, err error) {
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
	ids = []domain.ChannelID{}
	for _, channel := range channels {
		if pattern.Match(channel.Name) && s.Access.Check(c.identity, need, channel.Name) == nil {
			ids = append(ids, channel.ID)
			names = append(names, channel.Name)
		}
	}
	return ids, names, nil
}

func (s *server) searchResultOf(c *call, f queries.Found, full bool) api.Found {
	found := api.Found{
		Messages: storedMessages(f.Messages, full), From: f.From, To: f.To, Searched: f.Searched, BeforeID: f.BeforeID, Complete: f.Complete,
		Missing: f.Missing, Omitted: f.Omitted, Scan: (*api.FindScan)(f.Scan),
	}
	for i, m := range f.Messages {
		found.Messages[i].History = eventsWithoutPayloads(s.visibleEvents(c, m.History))
		if m.End != nil {
			found.Messages[i].EndedAt = utcOrNil(&m.End.At)
			found.Messages[i].EndedBy = m.End.Actor
		}
	}
	if !f.Reached.IsZero() {
		found.Reached = utcOrNil(&f.Reached)
	}
	if !f.Since.IsZero() {
		found.Since = utcOrNil(&f.Since)
	}
	return found
}
