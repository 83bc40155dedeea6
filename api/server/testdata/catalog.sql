-- One portion of the catalog: channels, links and points. :n counts the portions.
select leat_core.declare_channel(c.name, c.kind, c.mode, c.policy::jsonb, 'test')
from (values
    ('busy', 'queue', 'standard', '{"max_priority": 9, "limit_bytes": 1000000000}'),
    ('busy-fifo', 'queue', 'fifo', '{"circuit_threshold": 3}'),
    ('busy-fair', 'queue', 'standard', '{"key_concurrency": 2}'),
    ('busy-stream', 'stream', 'stream', '{"versioned": true, "retention_age": "1000:00:00"}'),
    ('orders', 'queue', 'standard', '{}'),
    ('invoices', 'queue', 'fifo', '{}'),
    ('mails', 'stream', 'stream', '{}'),
    ('accounts', 'stream', 'stream', '{"versioned": true}'),
    ('copies', 'stream', 'stream', '{}'),
    ('waiting', 'queue', 'standard', '{}'),
    ('quiet', 'queue', 'standard', '{}')
) c (name, kind, mode, policy)
where :n = 1;
select leat.declare_link('invoices', 'copies'), leat.publish('quiet', 'x') where :n = 1;

select leat_core.declare_channel(format('idle-%s-%s', :n, i), 'queue', 'fifo', '{}', 'test'),
    leat_core.declare_channel(format('empty-%s-%s', :n, i), 'stream', 'stream', '{}', 'test')
from generate_series(1, 12) i;
select leat.declare_link(format('idle-%s-%s', :n, i), format('empty-%s-%s', :n, i)),
    leat.publish(format('idle-%s-%s', :n, i), 'x'),
    leat.create_point(format('empty-%s-%s', :n, i), 'p')
from generate_series(1, 12) i;
