// Package routing is a broker's in-memory copy of the catalog's links, compiled for matching.
//
// A Table holds everything that is reachable from one source channel, and is immutable. It carries the
// channel's version from leat.route_versions, which leat_core.write_messages checks in the transaction
// of each publish. So a link that was confirmed at one broker routes the next publish at every other,
// and a change elsewhere in the topology invalidates nothing.
//
// leat_core.routes_of defines the rules, for callers without a broker. commands.TestRoutesMatchNaively_Long
// holds both equal.
package routing

import (
	"cmp"
	"slices"

	"leat/eventstore/domain"
	"leat/eventstore/matching"
)

// Route is a queue or stream that gets a copy of a message, with the copy's routing key.
type Route struct {
	Target domain.ChannelID
	Key    string
}

// Table routes the messages of one channel.
type Table struct {
	Version int64
	// Ordered hints that some target serializes its publishers: a FIFO queue, a stream or a queue with a limit.
	Ordered bool

	source         *node
	hasHeaderLinks bool // some link matches headers
}

// MatchesHeaders reports whether a route may depend on the headers of a message.
func (t *Table) MatchesHeaders() bool { return t.hasHeaderLinks }

// node is a channel with its enabled links, by match type.
type node struct {
	id                           domain.ChannelID
	storesMessages, hasLinks     bool
	matchAllLinks, fallbackLinks []*link
	exactKeyLinks                map[string][]*link
	topicTrie                    trie
	headerLinks                  []headerLink
}

type link struct {
	id         int32
	target     *node
	rewriteKey *string
}

type headerLink struct {
	*link
	rule matching.Rule
}

// hop is a link that a message follows, with the message's routing keys before the link.
type hop struct {
	*link
	key      string
	moreKeys []string // from the header amqp-keys
}

// Router routes messages by a Table, and reuses its buffers. It is not safe for concurrent use.
type Router struct {
	Table *Table

	matched        []*link
	hops, nextHops []hop
	routes         []Route
	reached        map[*node]bool
}

// Route returns where a message goes. The result is valid until the next call. headers is empty or a
// JSON object.
//
// A message reaches each channel once: over the fewest links, and then over the link with the lowest id.
func (r *Router) Route(key string, headers []byte) []Route {
	h := matching.ParseHeaders(headers, r.Table.hasHeaderLinks)
	if r.reached == nil {
		r.reached = map[*node]bool{}
	}
	clear(r.reached)
	r.routes = r.routes[:0]
	r.nextHops = r.nextHops[:0]
	r.followLinks(r.Table.source, key, h.Keys, h)
	for len(r.nextHops) > 0 {
		r.hops, r.nextHops = r.nextHops, r.hops[:0]
		slices.SortFunc(r.hops, func(a, b hop) int { return cmp.Compare(a.id, b.id) })
		for _, hop := range r.hops {
			if r.reached[hop.target] {
				continue
			}
			r.reached[hop.target] = true
			if hop.rewriteKey != nil {
				hop.key = *hop.rewriteKey
				hop.moreKeys = nil
			}
			if hop.target.storesMessages {
				r.routes = append(r.routes, Route{hop.target.id, hop.key})
			}
			if hop.target.hasLinks {
				r.followLinks(hop.target, hop.key, hop.moreKeys, h)
			}
		}
	}
	return r.routes
}

// followLinks adds the links of a channel that match a message to the next hops.
func (r *Router) followLinks(from *node, key string, moreKeys []string, h matching.Headers) {
	matched := from.appendKeyMatches(append(r.matched[:0], from.matchAllLinks...), key)
	for _, more := range moreKeys {
		matched = from.appendKeyMatches(matched, more)
	}
	for _, l := range from.headerLinks {
		if l.rule.Matches(h) {
			matched = append(matched, l.link)
		}
	}
	if len(matched) == 0 {
		matched = append(matched, from.fallbackLinks...)
	}
	for _, l := range matched {
		r.nextHops = append(r.nextHops, hop{l, key, moreKeys})
	}
	r.matched = matched
}

func (n *node) appendKeyMatches(matched []*link, key string) []*link {
	return n.topicTrie.match(append(matched, n.exactKeyLinks[key]...), key)
}
