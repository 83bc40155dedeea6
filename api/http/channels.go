package httpapi

import (
	"net/http"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

var listChannelsDoc = operation{
	id: "listChannels", cacheable: true, summary: "List channels by name, with counts",
	description: asOfDescription + " Such a response has no streams, because a stream keeps its own history." +
		" Any of the other parameters paginates the response. A page takes no asOf, and its order may change before the next page.",
	query: withPagingParameters(
		asOfParameter(),
		queryParameter[string]("search", "only channels with this text in their name, in any case"),
		queryParameter[string]("kind", "only channels of this kind: queue, stream or exchange"),
		queryParameter[bool]("paused", "true: only paused queues, and streams with a paused replication point; default false"),
		queryParameter[string]("sort", "name (the default); dead: most dead letters first; ready: most ready messages first; oldest: oldest ready message first"),
		queryParameter[bool]("rates", "whether each channel has its recent messages per second; default false")),
	responses: okResponses[api.ChannelList]("All channels on which the user has any right, or a page of them."),
}

func (s *server) listChannels(c *call) error {
	q := &c.query
	filter := queries.ChannelsFilter{
		Search: q.nonEmptyText("search"), Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit), Paused: q.boolean("paused", false),
		Kind: q.keyword("kind", "queue", "stream", "exchange"), Sort: q.keyword("sort", "name", "dead", "ready", "oldest"),
	}
	withRates := q.boolean("rates", false)
	paged := len(q.raw) > 0 && !q.has("asOf")
	if q.has("asOf") && len(q.raw) > 1 {
		q.addError("asOf", "must be the only parameter: the past has no pages")
	}
	if q.err != nil {
		return q.err
	}
	if paged && filter.Limit == 0 {
		filter.Limit = queries.DefaultLimit
	}
	moment, err := s.resolveAsOf(c)
	if err != nil {
		return err
	}
	var page queries.ChannelPage
	if moment != nil {
		page.Channels, err = s.Queries.ChannelsAsOf(c.ctx(), *moment)
	} else if filter.Channels, _, err = s.permittedChannels(c, access.OnChannel, ""); err == nil {
		page, err = s.Queries.Channels(c.listContext(), filter)
	}
	if err != nil {
		return err
	}
	var rates map[string]*api.Rates
	if withRates {
		if rates, err = s.readableRates(c, page.Channels); err != nil {
			return err
		}
	}
	list := api.ChannelList{Channels: make([]api.Channel, 0, len(page.Channels)), NextCursor: c.cursorWithLogID(page.Next)}
	for _, channel := range page.Channels {
		if s.Access.Check(c.identity, access.OnChannel, channel.Name) == nil {
			listed := channelWithCounts(channel)
			listed.Rates = rates[channel.Name]
			list.Channels = append(list.Channels, listed)
		}
	}
	if moment != nil {
		if list.Omitted, err = s.omittedFromPastChannels(c, *moment); err != nil {
			return err
		}
	}
	if paged {
		list.Total = &page.Total
		list.Counts = countsOf(page.Sum)
	}
	return c.respond(http.StatusOK, list)
}

// readableRates returns, by name, the rates of those channels whose statistics the user may read.
func (s *server) readableRates(c *call, channels []queries.ChannelStatus) (map[string]*api.Rates, error) {
	var ids []domain.ChannelID
	for i := range channels {
		if s.hasRight(c, access.Read, channels[i].Name) {
			ids = append(ids, channels[i].ID)
		}
	}
	found, err := s.Queries.Rates(c.listContext(), ids)
	if err != nil {
		return nil, err
	}
	rates := make(map[string]*api.Rates, len(found))
	for _, r := range found {
		rates[r.Channel] = &api.Rates{Incoming: r.Incoming, Outgoing: r.Outgoing}
	}
	return rates, nil
}

var declareChannelDoc = operation{
	id: "declareChannel", summary: "Declare a channel (idempotent)",
	bodies: optionalJSONBody[api.ChannelSpec](),
	responses: []responseSpec{
		jsonResponse[api.Channel](http.StatusCreated, "The channel did not exist before."),
		jsonResponse[api.Channel](http.StatusOK, "The channel exists with these settings."),
	},
	example: `{"kind":"queue","policy":{"lease":"1m","maxDeliveries":5}}`,
}

func (s *server) declareChannel(c *call) error {
	var spec api.ChannelSpec
	if err := c.decodeBody(&spec); err != nil {
		return err
	}
	if err := s.authorizePolicyPatch(c, &spec.Policy); err != nil {
		return err
	}
	wanted, err := commands.ChannelSpecOf(c.nameParam(), spec)
	if err != nil {
		return err
	}
	if err := s.authorizeDeclaredRoutes(c, entry.Redeclare, spec); err != nil {
		return err
	}
	refusal := s.authorizeDeclaredRoutes(c, entry.DeadLetter, spec)
	changed, err := s.Commands.Change(c.ctx(), c.actor, commands.DeclareChannel{Spec: wanted, MustExist: refusal != nil})
	if err != nil {
		return refusalIfNew(refusal, commands.InPolicy(err))
	}
	channel := changed[0].Channel
	status := http.StatusOK
	if changed[0].Created {
		status = http.StatusCreated
	}
	declared := channelOf(channel)
	declared.Warning = strings.TrimSpace(declared.Warning + " " + rabbitmq.Warning(api.ChannelSpec{Kind: channel.Kind, AMQP: spec.AMQP}))
	return c.respond(status, declared)
}

var getChannelDoc = operation{
	id: "getChannel", cacheable: true, summary: "Get a channel, with counts", description: asOfDescription,
	query:     []parameter{asOfParameter()},
	responses: okResponses[api.Channel]("The channel."),
}

func (s *server) getChannel(c *call) error {
	moment, err := s.resolveAsOf(c)
	if err != nil {
		return err
	}
	var channel queries.ChannelStatus
	if moment != nil {
		channel, err = s.Queries.ChannelAsOf(c.ctx(), c.nameParam(), *moment)
	} else {
		channel, err = s.Queries.Channel(c.ctx(), c.nameParam())
	}
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, channelWithCounts(channel))
}

var alterChannelDoc = operation{
	id: "alterChannel", summary: "Change settings of a channel's policy",
	bodies:    jsonBody[api.ChannelPatch](),
	responses: okResponses[api.Channel]("The channel as it is now."),
}

func (s *server) alterChannel(c *call) error {
	var patch api.ChannelPatch
	if err := c.decodeBody(&patch); err != nil {
		return err
	}
	if err := s.authorizePolicyPatch(c, &patch.Policy); err != nil {
		return err
	}
	if err := s.authorizeDeadLetterRoute(c, &patch.Policy); err != nil {
		return err
	}
	changed, err := s.Commands.Change(c.ctx(), c.actor, commands.AlterChannel{Name: c.nameParam(), Patch: commands.PolicyPatchOf(patch.Policy)})
	if err != nil {
		return commands.InPolicy(err)
	}
	channel := channelOf(changed[0].Channel)
	channel.Dropped = changed[0].Messages
	channel.Warning = strings.TrimSpace(channel.Warning + " " + changed[0].Warning)
	return c.respond(http.StatusOK, channel)
}

var deleteChannelDoc = operation{
	id: "deleteChannel", summary: "Delete a channel with its links, points, schedules and mirrors; the log keeps its history",
	query:     []parameter{queryParameter[bool]("force", "delete the channel even if it holds messages, or takes the dead letters of queues; default false")},
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The channel is deleted."}},
}

func (s *server) deleteChannel(c *call) error {
	force := c.query.boolean("force", false)
	if c.query.err != nil {
		return c.query.err
	}
	if err := s.Commands.DeleteChannel(c.ctx(), c.actor, c.nameParam(), force); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// authorizePolicyPatch checks the extra rights that two policy settings need: the operate right to change auditing, and the
// configure right on the dead-letter target. A new target needs more, which the callers check.
func (s *server) authorizePolicyPatch(c *call, p *api.PolicyPatch) error {
	if p.Audited != nil {
		if err := s.authorize(c, access.Operate, ""); err != nil {
			return err
		}
	}
	if p.DeadLetterTo == nil || *p.DeadLetterTo == "" {
		return nil
	}
	return s.authorizeEntry(c, entry.Redeclare, c.nameParam(), *p.DeadLetterTo)
}

func channelOf(c commands.Channel) api.Channel {
	channel := api.Channel{
		Name: c.Name, Kind: c.Kind, Mode: c.Mode, Type: c.Type, Policy: c.Policy.Spec(c.Kind, c.Mode), DeclaredAt: c.DeclaredAt.UTC(), Epoch: c.Epoch,
	}
	if channel.Policy != nil {
		channel.Warning = api.ChannelSpec{Kind: c.Kind, Policy: channel.Policy.Patch()}.Warning()
	}
	return channel
}

// channelFromQuery converts a channel from a query result to its API representation.
func channelFromQuery(c queries.Channel) api.Channel {
	return api.Channel{Name: c.Name, Kind: c.Kind, Mode: c.Mode, Type: c.Type, Policy: c.Policy(), DeclaredAt: c.DeclaredAt.UTC(), Epoch: c.Epoch}
}

func channelWithCounts(c queries.ChannelStatus) api.Channel {
	channel := channelFromQuery(c.Channel)
	switch c.Kind {
	case spec.Stream:
		channel.Stream = &api.StreamStatus{
			First: c.Stream.First, End: c.Stream.End, Messages: int64(c.Stream.End - c.Stream.First),
			Bytes: c.Stream.Bytes, Points: c.Stream.Points, PausedPoints: c.Stream.PausedPoints, Closed: c.Stream.Closed,
			TrimmedUntil: utcOrNil(c.Stream.TrimmedUntil),
		}
	case spec.Queue:
		channel.Counts = countsOf(c)
	}
	return channel
}

func countsOf(c queries.ChannelStatus) *api.Counts {
	return &api.Counts{
		Ready: c.Ready, Delayed: c.Delayed, Retrying: c.Retrying, InFlight: c.InFlight, Dead: c.Dead, OpenCircuits: c.OpenCircuits,
		OldestReadySeconds: api.SecondsOf(c.OldestReadyAge), OldestInFlightSeconds: api.SecondsOf(c.OldestInFlightAge),
		Full: c.Full, Consumers: c.Consumers,
	}
}

// emptyIfNil replaces nil by an empty list, so that the JSON has [] and not null.
func emptyIfNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}
