package commands

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/core"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// resolveChannelNamesSQL finds the channel that holds each name: the live channel of that name, else one that refers to it as its
// dead-letter or alternate exchange, else a deleted channel. Rows of kind vhost are the declared virtual hosts among
// $3.
const resolveChannelNamesSQL = `-- commands.resolveChannelNames
select n.name, h.id, h.kind, case when h.kind = 'exchange' then h.mode else '' end, h.amqp, coalesce(h.amqp ->> 'vhost', ''),
    coalesce(h.id > 0 and h.amqp ->> 'owner' <> $2 and leat_core.broker_is_dead(h.amqp ->> 'owner'), false)
from unnest($1::text[]) n (name)
cross join lateral (
    select c.id, c.kind, c.mode, c.amqp
    from leat.channels c
    where c.name = n.name and c.deleted_at is null
    union all
    select 0, case when n.name like '%.exchange' and not c.amqp @> '{"arguments": {"x-dead-letter-exchange": ""}}' then 'exchange' else 'queue' end,
        '', c.amqp
    from leat.channels c
    where c.amqp ->> 'fallback' = n.name and c.deleted_at is null and c.amqp ? 'vhost'
    union all
    select 0, c.kind, '', c.amqp
    from leat.channels c
    where c.name = n.name and c.amqp ? 'vhost'
    limit 1
) h
union all
select v.name, 0, 'vhost', '', null, '', false
from leat.vhosts v
where v.name = any ($3::text[])`

// Resolve looks up the channel of an AMQP queue or exchange. If the error is channel_not_found, the result has only
// the name that a declaration has to use.
func (b Broker) Resolve(ctx context.Context, at rabbitmq.Address) (Declared, error) {
	invalid := func(name string) bool { return !eventstore.IsName(name) }
	rows, err := b.env.Pool.Query(ctx, resolveChannelNamesSQL, slices.DeleteFunc(at.Candidates(), invalid), b.env.Notifier.Broker(), slices.DeleteFunc(at.Rivals(), invalid))
	if err != nil {
		return Declared{}, eventstore.FromPg(err)
	}
	holders := rabbitmq.Holders{}
	list, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (d Declared, err error) {
		var vhost string
		err = row.Scan(&d.Name, &d.ID, &d.Kind, &d.Type, &d.AMQP, &vhost, &d.Orphan)
		if d.Kind == "vhost" {
			holders.Reserve(slices.Values([]string{d.Name}))
			return Declared{}, err
		}
		holders[d.Name] = rabbitmq.Holder{VHost: vhost, Exchange: d.Kind == spec.Exchange, Live: d.ID != 0}
		return d, err
	})
	if err != nil {
		return Declared{}, eventstore.FromPg(err)
	}
	name, exists := holders.Resolve(at)
	if !exists {
		return Declared{Name: name}, core.ChannelNotFound(name)
	}
	return list[slices.IndexFunc(list, func(d Declared) bool { return d.Name == name })], nil
}
