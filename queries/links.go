package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Link sends copies of messages from one channel to another.
type Link struct {
	ID         domain.LinkID
	Source     string
	Target     string
	Match      spec.Match
	RewriteKey *string // nil: copies keep their routing key
	Enabled    bool
	DeclaredAt time.Time
}

// LinksFilter selects links.
type LinksFilter struct {
	Source string // name of a channel; "" selects all
	Target string // name of a channel; "" selects all
	Cursor string // from an earlier page
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
}

const linkColumns = `
select l.id,
       s.name,
       t.name,
       l.match,
       l.pattern,
       l.headers,
       coalesce(l.header_mode, ''),
       l.rewrite_key,
       l.enabled,
       l.declared_at
from leat.links l
join leat.channels s on s.id = l.source_id
join leat.channels t on t.id = l.target_id`

const linksSQL = `-- queries.Links` + linkColumns + `
where ($1::integer is null or l.source_id = $1)
  and ($2::integer is null or l.target_id = $2)
  and l.id > $3
order by l.id
limit $4`

// Links lists links by id. The second result is the cursor of the next page, or "" on the
// last page. It works without the queue views.
func (q *Queries) Links(ctx context.Context, f LinksFilter) (page []Link, next string, err error) {
	after, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return nil, "", err
	}
	source, err := q.optionalChannelID(ctx, f.Source)
	if err != nil {
		return nil, "", stmt.Wrap(err, "list links")
	}
	target, err := q.optionalChannelID(ctx, f.Target)
	if err != nil {
		return nil, "", stmt.Wrap(err, "list links")
	}
	page, err = stmt.Collect(ctx, q.pool, scanLink, linksSQL, source, target, after, limit+1)
	if err != nil {
		return nil, "", stmt.Wrap(err, "list links")
	}
	if len(page) > limit {
		page = page[:limit]
		next = request.Cursor(page[limit-1].ID).String()
	}
	return page, next, nil
}

// optionalChannelID finds the channel of a filter. nil means all channels.
func (q *Queries) optionalChannelID(ctx context.Context, name string) (*domain.ChannelID, error) {
	if name == "" {
		return nil, nil
	}
	id, err := channelID(ctx, q.pool, name)
	return &id, err
}

const linkSQL = `-- queries.Link` + linkColumns + `
where l.id = $1`

// Link returns one link.
func (q *Queries) Link(ctx context.Context, id domain.LinkID) (Link, error) {
	rows, err := q.pool.Query(ctx, linkSQL, id)
	if err != nil {
		return Link{}, stmt.Wrap(err, "look at link %d", id)
	}
	link, err := rowOrNotFound(rows, scanLink, domain.NewError(domain.LinkNotFound, "There is no link %d.", id))
	return link, stmt.Wrap(err, "look at link %d", id)
}

func scanLink(row pgx.CollectableRow) (l Link, err error) {
	err = row.Scan(&l.ID, &l.Source, &l.Target, &l.Match.Type, &l.Match.Pattern, &l.Match.Headers, &l.Match.Mode,
		&l.RewriteKey, &l.Enabled, &l.DeclaredAt)
	return l, err
}
