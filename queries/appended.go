package queries

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Appended is a message that an earlier append has stored.
type Appended struct {
	MessageID      domain.MessageID
	Offset         domain.Offset
	Version        int64
	RoutedTo       []string
	DeadLetteredIn []string
}

// appendedByDedupIDSQL looks up the messages of an earlier append by their dedup IDs: first among those that last for the key, and
// then in the window. To find erased messages too, it also tries the pseudonym of each ID, and skips the routing key check for them.
const appendedByDedupIDSQL = `-- queries.Appended
with recursive stored (channel, erased, n, id, answer) as (
    select s.id, s.erased_until > clock_timestamp(), 0, null::bigint, null::jsonb from leat_core.versioned_stream($1) s
    union all
    select s.channel, s.erased, s.n + 1, d.message_id, d.answer
    from stored s
    cross join lateral (
        select l.message_id, l.answer
        from (select * from leat_core.lasting_rows(s.channel, leat_core.lasting_digest(s.channel, 'key', $2, $3 || '/' || s.n)) offset 0) l
        where leat_core.stream_keeps(s.channel, (select e.stream_offset from leat_core.event(l.message_id) e limit 1))
        union all
        select d.message_id, d.answer
        from unnest(array[$3 || '/' || s.n, case when s.erased then leat_core.pseudonym($3 || '/' || s.n) end]) i (id)
        cross join lateral (select * from leat.dedup d where d.channel_id = s.channel and d.dedup_id = i.id limit 1) d
        where d.expires_at > clock_timestamp()
        limit 1) d
)
select s.id, e.stream_offset, coalesce(leat_core.version_of(s.channel, e.stream_offset, e.data), 0),
       jsonb_path_query_array(s.answer, '$[*].target'), jsonb_path_query_array(s.answer, '$[*] ? (@.dead == true).target')
from stored s
cross join lateral (select * from leat_core.event(s.id) limit 1) e
where s.n > 0 and (e.routing_key = $2 or e.payload is null)
order by s.n`

// Appended returns the messages that an earlier append stored under a key. It looks them up by the dedup IDs that
// clients assign ("<id>/0", "<id>/1" and so on). It knows a generated ID only within the stream's dedup window.
func (q *Queries) Appended(ctx context.Context, stream, key, id string) ([]Appended, error) {
	if request.CheckText("stream", stream) != nil {
		return nil, request.ChannelNotFound(stream)
	}
	if err := errors.Join(request.CheckText("key", key), request.CheckText("dedupId", id)); err != nil {
		return nil, err
	}
	found, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Appended], appendedByDedupIDSQL, stream, key, id)
	return found, stmt.Wrap(err, "look up a dedup ID in stream %q", stream)
}
