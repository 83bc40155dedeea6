package httpapi

import (
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

var getTopologyDoc = operation{
	id: "getTopology", cacheable: true, summary: "Get the graph of channels and links, by search and neighbourhood",
	description: "The graph has the selected channels, and those upstream and downstream of them, the nearest first." +
		" It leaves out channels that the user may neither read nor configure.",
	query: []parameter{
		queryParameter[string]("search", "select the channels with this text in their name, in any case"),
		queryParameter[string]("around", "select the channel with this name"),
		queryParameter[int]("limit", "maximum number of channels, 1 to 1000; default 100"),
	},
	responses: okResponses[api.Topology]("The graph."),
}

func (s *server) getTopology(c *call) (err error) {
	q := &c.query
	filter := queries.TopologyFilter{Search: q.nonEmptyText("search"), Around: q.nonEmptyText("around"), Limit: q.limit(queries.MaxLimit)}
	if q.err != nil {
		return q.err
	}
	if filter.Channels, _, err = s.permittedChannels(c, access.Configure|access.Read, ""); err != nil {
		return err
	}
	found, err := s.Queries.Topology(c.listContext(), filter)
	if err != nil {
		return err
	}
	graph := api.Topology{Channels: []api.Channel{}, Edges: []api.Edge{}, Hidden: found.Hidden, Total: found.Total, Complete: found.Complete}
	for _, channel := range found.Channels {
		graph.Channels = append(graph.Channels, channelWithCounts(channel))
	}
	for _, e := range found.Edges {
		graph.Edges = append(graph.Edges, api.Edge{Source: e.Source, Target: e.Target, Links: e.Links, Match: e.Match, Pattern: e.Pattern, Enabled: e.Enabled})
	}
	return c.respond(http.StatusOK, graph)
}
