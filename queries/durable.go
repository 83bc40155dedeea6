package queries

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// DurableStream is a stream as clients of Durable Streams see it.
type DurableStream struct {
	ID domain.ChannelID
	eventstore.DurableStream
	DeleteAfter time.Duration // the stream is deleted after this time without use; 0: never
	Closed      bool
	First       domain.Offset // first offset in the stream
	End         domain.Offset // offset of the next message
	// Epochs lists the stream's epochs (a database restore starts a new one), oldest first. Began has the offset at
	// which each begins.
	Epochs []domain.Position
	Began  []domain.Offset
}

// Epoch returns the current epoch.
func (s *DurableStream) Epoch() domain.Position { return s.Epochs[len(s.Epochs)-1] }

// Place returns the stream position of an offset, using the epoch in which the stream first reached it. So each offset
// has exactly one position, and later ones sort higher.
func (s *DurableStream) Place(offset domain.Offset) domain.StreamPosition {
	i := len(s.Epochs) - 1
	for i > 0 && s.Began[i] >= offset {
		i--
	}
	return domain.StreamPosition{Epoch: s.Epochs[i], Offset: offset}
}

// durableStreamSQL reads a stream's settings, offset range and epochs. A forked stream takes all its epochs from
// leat.epochs, and none from its channel row.
const durableStreamSQL = `-- queries.DurableStream
select c.id,
       coalesce(c.durable_stream, '{"contentType": "application/json"}'),
       c.delete_after,
       h.closed,
       s.first_offset,
       h.next_offset,
       k.epochs,
       k.began
from leat.channels c
join leat.streams s on s.channel_id = c.id
join leat.stream_ends h on h.channel_id = c.id
cross join lateral (
    select array_agg(e.epoch order by e.epoch) as epochs,
           array_agg(e.began order by e.epoch) as began
    from (
        select c.epoch, 0 as began
        where not coalesce(c.durable_stream ? 'fork', false)
        union all
        select k.epoch, k.began
        from leat.epochs k
        where k.channel_id = c.id
    ) e
) k
where c.name = $1
  and c.deleted_at is null`

const hasForksSQL = `-- queries.hasForks
select exists (
    select
    from leat.channels f
    where f.deleted_at is null
      and f.durable_stream ? 'fork'
      and f.durable_stream #> '{fork,ancestors}' ? $1)`

// DurableStream returns a stream. If there is none, the error is channel_not_found. But it is offset_gone if the stream
// was deleted, and still has forks.
func (q *Queries) DurableStream(ctx context.Context, name string) (s DurableStream, err error) {
	if request.CheckText("stream", name) != nil {
		return s, request.ChannelNotFound(name)
	}
	err = q.pool.QueryRow(ctx, durableStreamSQL, name).
		Scan(&s.ID, &s.DurableStream, &s.DeleteAfter, &s.Closed, &s.First, &s.End, &s.Epochs, &s.Began)
	if !errors.Is(err, pgx.ErrNoRows) {
		return s, stmt.Wrap(err, "find stream %q", name)
	}
	var forked bool
	if err := q.pool.QueryRow(ctx, hasForksSQL, name).Scan(&forked); err != nil {
		return s, stmt.Wrap(err, "find forks of %q", name)
	}
	if forked {
		return s, domain.NewError(domain.OffsetGone, "The stream %q was deleted. It still has forks.", name)
	}
	return s, domain.NewError(domain.ChannelNotFound, "There is no stream %.300q.", name)
}
