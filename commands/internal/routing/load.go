package routing

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/matching"
)

// loadSQL is a single statement, so that the routing version is consistent with the links. It skips channels without
// outgoing links, because if one exchange has most links, PostgreSQL scans all links for each channel visited.
const loadSQL = `-- routing.load
with recursive reached (id) as (
    select $1::integer
    union
    select l.target_id
    from reached r
    cross join lateral (select l.target_id from leat.links l where l.source_id = r.id and l.enabled offset 0) l
    where (select c.linked from leat.channels c where c.id = l.target_id)
)
select v.version, l.id, l.source_id, l.target_id, l.match, coalesce(l.pattern, ''), l.headers::text, l.header_mode is not distinct from 'any',
    l.match = 'headers' and (select s.amqp is not null from leat.channels s where s.id = l.source_id),
    l.rewrite_key, c.kind <> 'exchange', c.mode in ('fifo', 'stream') or c.limit_messages + c.limit_bytes > 0
from reached r
cross join lateral (select * from leat.links l where l.source_id = r.id and l.enabled offset 0) l
cross join lateral (select * from leat.channels c where c.id = l.target_id and c.deleted_at is null offset 0) c
join leat.route_versions v on v.channel_id = $1`

type linkRow struct {
	Version         int64
	ID              int32
	Source, Target  domain.ChannelID
	Match, Pattern  string
	Headers         []byte
	AnyHeader, AMQP bool
	RewriteKey      *string
	Stores, Ordered bool
}

// Load compiles the routes of a channel. It returns nil if no enabled link leads from there.
func Load(ctx context.Context, db stmt.Querier, source domain.ChannelID) (*Table, error) {
	rows, _ := db.Query(ctx, loadSQL, source) // CollectRows returns the error
	links, err := pgx.CollectRows(rows, pgx.RowToStructByPos[linkRow])
	if err != nil || len(links) == 0 {
		return nil, eventstore.FromPg(err)
	}
	nodes := map[domain.ChannelID]*node{}
	nodeOf := func(id domain.ChannelID) *node {
		if nodes[id] == nil {
			nodes[id] = &node{id: id}
		}
		return nodes[id]
	}
	t := &Table{Version: links[0].Version, source: nodeOf(source)}
	for _, row := range links {
		target := nodeOf(row.Target)
		target.storesMessages = row.Stores
		nodeOf(row.Source).add(&link{row.ID, target, row.RewriteKey}, &row)
		t.Ordered = t.Ordered || row.Ordered
		t.hasHeaderLinks = t.hasHeaderLinks || row.Headers != nil
	}
	return t, nil
}

func (n *node) add(l *link, row *linkRow) {
	n.hasLinks = true
	switch row.Match {
	case "all":
		n.matchAllLinks = append(n.matchAllLinks, l)
	case "unmatched":
		n.fallbackLinks = append(n.fallbackLinks, l)
	case "topic":
		n.topicTrie.add(row.Pattern, l)
	case "exact":
		if n.exactKeyLinks == nil {
			n.exactKeyLinks = map[string][]*link{}
		}
		n.exactKeyLinks[row.Pattern] = append(n.exactKeyLinks[row.Pattern], l)
	case "headers":
		rule := matching.NewRule(row.Headers, row.AnyHeader)
		if row.AMQP {
			rule = rule.AMQP()
		}
		n.headerLinks = append(n.headerLinks, headerLink{l, rule})
	}
}
