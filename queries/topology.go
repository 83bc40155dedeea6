package queries

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// edgesPerChannel limits a topology's edges, as a multiple of its channel limit.
const edgesPerChannel = 4

// TopologyFilter selects the starting channels of a topology graph, which then follows their links upstream and
// downstream.
type TopologyFilter struct {
	Channels []domain.ChannelID // the channels that the graph may include; nil selects all
	Search   string             // part of the name, in any case; "" selects all
	Around   string             // a whole name; "" selects all
	Limit    int                // maximum channels: 1 to MaxLimit; 0 is DefaultLimit
}

// Edge stands for all links from one channel to another, or for the forwarding of dead letters.
type Edge struct {
	Source, Target string
	Links          int64  // number of links; 0 for an edge that forwards dead letters
	Match          string // type of the first link's match
	Pattern        *string
	Enabled        bool // at least one of the links is enabled
	SourceID       domain.ChannelID
	TargetID       domain.ChannelID
}

// Topology is a part of the graph of channels. Channels without an edge are not in the graph.
type Topology struct {
	Channels []ChannelStatus
	Edges    []Edge
	Hidden   map[string]int // for each of Channels that has any, the number of its edges that are left out
	Total    int            // channels in the whole graph
	Complete bool           // false: the limit has cut the selection short
}

const edgesSQL = `-- queries.edges
select s.name,
       t.name,
       e.links,
       coalesce(l.match, ''),
       l.pattern,
       e.enabled,
       s.id,
       t.id
from (
    select l.source_id, l.target_id, count(*) as links, min(l.id) as first, bool_or(l.enabled) as enabled
    from leat.links l
    group by 1, 2
    union all
    select c.id, c.dead_letter_to, 0, null, true
    from leat.channels c
    where c.dead_letter_to is not null
) e
join leat.channels s on s.id = e.source_id and s.deleted_at is null
join leat.channels t on t.id = e.target_id and t.deleted_at is null
left join leat.links l on l.id = e.first
where $1::integer[] is null or (s.id = any ($1) and t.id = any ($1))
order by s.name, t.name, e.links`

// Topology returns the selected channels with what is upstream and downstream of them, the nearest first.
func (q *Queries) Topology(ctx context.Context, f TopologyFilter) (Topology, error) {
	limit, err := request.CheckLimit(f.Limit)
	if err != nil {
		return Topology{}, err
	}
	edges, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Edge], edgesSQL, stmt.Int32s(f.Channels))
	if err != nil {
		return Topology{}, stmt.Wrap(err, "read the topology")
	}
	graph := graphOf(edges)
	search := withoutCase(f.Search)
	var seeds []*channelNode
	for _, n := range graph {
		if (f.Around == "" || n.name == f.Around) && strings.Contains(withoutCase(n.name), search) {
			seeds = append(seeds, n)
		}
	}
	slices.SortFunc(seeds, func(a, b *channelNode) int {
		return cmp.Or(cmp.Compare(unmatchedLength(a.name, search), unmatchedLength(b.name, search)), cmp.Compare(a.name, b.name))
	})
	chosen := channelSelection{limit: limit, ids: []domain.ChannelID{}}
	topology := Topology{Complete: chosen.walkBreadthFirst(seeds), Total: len(graph), Hidden: map[string]int{}}
	for _, e := range edges {
		switch from, to := graph[e.SourceID].chosen, graph[e.TargetID].chosen; {
		case from && to:
			topology.Edges = append(topology.Edges, e)
		case from:
			topology.Hidden[e.Source]++
		case to:
			topology.Hidden[e.Target]++
		}
	}
	page, err := q.Channels(ctx, ChannelsFilter{Channels: chosen.ids})
	topology.Channels = page.Channels
	return topology, err
}

// unmatchedLength ranks a match: it is the number of bytes of the name that the search text does not cover.
func unmatchedLength(name, search string) int {
	if search == "" {
		return 0
	}
	return len(name) - len(search)
}

// channelNode is a channel in the graph. Its arrays have an element for each direction: downstream, and upstream.
type channelNode struct {
	id                   domain.ChannelID
	name                 string
	neighborsByDirection [2][]*channelNode
	reachedByDirection   [2]bool
	chosen               bool
}

func graphOf(edges []Edge) map[domain.ChannelID]*channelNode {
	graph := map[domain.ChannelID]*channelNode{}
	at := func(id domain.ChannelID, name string) *channelNode {
		if graph[id] == nil {
			graph[id] = &channelNode{id: id, name: name}
		}
		return graph[id]
	}
	for _, e := range edges {
		from, to := at(e.SourceID, e.Source), at(e.TargetID, e.Target)
		from.neighborsByDirection[0] = append(from.neighborsByDirection[0], to)
		to.neighborsByDirection[1] = append(to.neighborsByDirection[1], from)
	}
	return graph
}

// channelSelection collects channels until there are too many of them, or of the edges between them.
type channelSelection struct {
	limit     int
	ids       []domain.ChannelID
	edgeCount int
}

func (s *channelSelection) add(n *channelNode) bool {
	if n.chosen {
		return true
	}
	if len(s.ids) == s.limit || s.edgeCount >= edgesPerChannel*s.limit {
		return false
	}
	n.chosen = true
	s.ids = append(s.ids, n.id)
	for _, other := range slices.Concat(n.neighborsByDirection[0], n.neighborsByDirection[1]) {
		if other.chosen {
			s.edgeCount++
		}
	}
	return true
}

// walkBreadthFirst walks the graph breadth first, and reports whether it finished. It starts from only a few seed channels at a
// time, so that the limit leaves room for their neighbours.
func (s *channelSelection) walkBreadthFirst(seeds []*channelNode) bool {
	type step struct {
		*channelNode
		direction int
	}
	for some := range slices.Chunk(seeds, max(1, s.limit/4)) {
		var steps []step
		for _, n := range some {
			steps = append(steps, step{n, 1}, step{n, 0})
		}
		for ; len(steps) > 0; steps = steps[1:] {
			at := steps[0]
			if at.reachedByDirection[at.direction] {
				continue
			}
			if !s.add(at.channelNode) {
				return false
			}
			at.reachedByDirection[at.direction] = true
			for _, next := range at.neighborsByDirection[at.direction] {
				steps = append(steps, step{next, at.direction})
			}
		}
	}
	return true
}
