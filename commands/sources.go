package commands

import (
	"context"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

const sourcesSharingTargetSQL = `-- commands.sourcesSharingTarget
with recursive reachable (source, id) as (
    select c.name, c.id from leat.channels c where c.name = any ($1) and c.deleted_at is null
    union
    select r.source, l.target_id from reachable r join leat.links l on l.source_id = r.id
)
select array_agg(distinct r.source)
from (select source, count(*) over (partition by id) as sources from reachable) r
where r.sources > 1`

// Converging returns the given channels whose messages can reach, through links, the same destination as those of
// another given channel.
func (b Broker) Converging(ctx context.Context, channels []string) (converging []string, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, sourcesSharingTargetSQL, []any{channels}, &converging)
	return converging, err
}

const channelsOfMessagesSQL = `-- commands.channelsOfMessages
select array_agg(e.position), array_agg(c.name)
from (select distinct unnest($1::bigint[])) m (id)
cross join lateral leat_core.event(m.id) e
join leat.channels c on c.id = e.channel_id
where e.kind = 'message.published'`

// PublishedTo returns the channel to which each message was published. It leaves out copies and unknown ids.
func (b Broker) PublishedTo(ctx context.Context, messages []domain.MessageID) (map[domain.MessageID]string, error) {
	var (
		wanted = make([]int64, len(messages))
		ids    []int64
		names  []string
	)
	for i, id := range messages {
		wanted[i] = int64(id)
	}
	if err := stmt.QueryRow(ctx, b.env.Pool, channelsOfMessagesSQL, []any{wanted}, &ids, &names); err != nil {
		return nil, err
	}
	channels := make(map[domain.MessageID]string, len(ids))
	for i, id := range ids {
		channels[domain.MessageID(id)] = names[i]
	}
	return channels, nil
}
