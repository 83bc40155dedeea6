-- +goose Up

alter table leat.channels add circuit_skip_expired boolean not null default false;
comment on column leat.channels.circuit_skip_expired is 'of a FIFO queue: an expired dead letter is a skipped one, and does not block its key';

alter table leat.circuits add expired_until timestamptz;
comment on column leat.circuits.expired_until is 'the circuit ignores dead letters that had failed, and whose TTL had ended, by this time';

-- dead_kind repeats leat_core.dead_kind, because a view cannot depend on a function that is recreated.
create view leat.fifo_dead_letters as
select q.name as queue,
       i.id as message_id,
       coalesce(r.origins[i.n], i.id) as origin_message_id,
       r.routing_key,
       (9 - r.rank)::smallint as priority,
       r.deliveries as attempts,
       r.cause ->> 'reason' as reason,
       r.cause ->> 'detail' as detail,
       r.cause ->> 'errorClass' as error_class,
       r.died_at,
       case
           when c.state is null or c.state = 'closed' and c.failures = 0 or r.delivery <= c.skipped_until or r.cause ? 'skipped' then 'skipped'
           when c.skipped_until is null and (r.died_at >= c.opened_at) is not true then null
           when r.cause ->> 'reason' = 'circuit_open' then 'held'
           when r.died_at <= c.expired_until and (r.cause ->> 'expiresAt')::timestamptz <= c.expired_until then 'skipped'
           else 'failed'
       end as dead_kind,
       case when r.cause ->> 'reason' = 'circuit_open' then (r.cause ->> 'dueAt')::timestamptz end as due_at,
       case when r.cause ->> 'reason' = 'circuit_open' then (r.cause ->> 'expiresAt')::timestamptz end as expires_at
from leat.queue_runs r
join leat.channels q on q.id = r.channel_id
left join leat.circuits c on c.channel_id = r.channel_id and c.routing_key = r.routing_key
cross join lateral unnest(r.ids) with ordinality i (id, n)
where r.state = 3 and r.fifo;
comment on view leat.fifo_dead_letters is 'Each dead letter of a FIFO queue with its kind, and with its times if a circuit has held it.';
comment on column leat.fifo_dead_letters.dead_kind is 'failed, held or skipped; null if a circuit from before 1.8.0 has yet to infer it';
