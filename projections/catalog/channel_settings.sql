-- Lists the settings of a channel's policy. Each is a column of leat.channels and a key in the data of channel events.
-- The scope column says which kinds of channel have the setting (see leat_core.why_inapplicable).
--
-- Never change a default once it is released: events that omit a setting are read as having its default. To give new
-- channels another one, add it to leat_core.declaration_defaults.
create function leat_core.channel_settings() returns table (name text, scope text, "default" jsonb)
language sql immutable as $$
    values
        ('audited', 'all', 'false'::jsonb),
        ('dedup_window', 'all', '"00:10:00"'),
        ('producers', 'all', '[]'),
        ('publish_rate', 'all', '0'),
        ('expected_alerts', 'all', '[]'),
        ('delete_after', 'storing', '"00:00:00"'),
        ('expected_wait', 'storing', '"00:00:00"'),
        ('lease', 'queue', '"00:00:30"'),
        ('max_deliveries', 'queue', '5'),
        ('retry_strategy', 'queue', '"exponential"'),
        ('base_delay', 'queue', '"00:00:01"'),
        ('max_delay', 'queue', '"00:00:30"'),
        ('jitter', 'queue', '0.2'),
        ('non_retryable', 'queue', '[]'),
        ('dead_letter_expired', 'queue', 'false'),
        ('dead_letter_to', 'queue', 'null'),
        ('dead_letter_key', 'queue', 'null'),
        ('dead_letter_keep', 'queue', 'true'),
        ('dead_letter_retention', 'queue', '"00:00:00"'),
        ('priority_ageing', 'queue', '"00:00:00"'),
        ('max_priority', 'queue', '9'),
        ('message_ttl', 'queue', '"00:00:00"'),
        ('paused', 'queue', '""'),
        ('limit_messages', 'queue', '0'),
        ('limit_bytes', 'queue', '0'),
        ('overflow', 'queue', '"reject"'),
        ('delivery_rate', 'queue', '0'),
        ('processing_timeout', 'queue', '"00:00:00"'),
        ('key_concurrency', 'standard', '0'),
        ('circuit', 'fifo', 'true'),
        ('circuit_cool_down', 'fifo', '"00:05:00"'),
        ('circuit_threshold', 'fifo', '1'),
        ('circuit_skip_expired', 'fifo', 'false'),
        ('retention_age', 'stream', '"00:00:00"'),
        ('retention_bytes', 'stream', '0'),
        ('retention_messages', 'stream', '0'),
        ('versioned', 'stream', 'false')
$$;

-- Returns the value of each column of leat.channels that an event may leave out.
create function leat_core.channel_defaults() returns jsonb
language sql immutable as $$
    select jsonb_object_agg(s.name, s.default) || '{"amqp": null, "durable_stream": null, "deleted_at": null}'
    from leat_core.channel_settings() s
$$;

-- Returns the defaults of a new channel. amqp has its AMQP attributes, if any. A queue with such attributes follows
-- RabbitMQ, whose clients expect a quick redelivery, so it does not get the retries that outlast an outage.
create function leat_core.declaration_defaults(kind text, amqp jsonb) returns jsonb
language sql immutable as $$
    select leat_core.channel_defaults() || case
        when kind = 'queue' and nullif(amqp, 'null') is null then '{"max_deliveries": 20, "max_delay": "01:00:00"}'::jsonb
        else '{}' end
$$;

-- Completes a policy that names base_delay but no max_delay, so that the maximum in effect does not cut the base delay.
-- spec.Catalog.WithDefaults does the same for the channels of a configuration.
create function leat_core.with_room_for_base_delay(policy jsonb, max_delay interval) returns jsonb
language sql stable as $$
    select case when (policy ->> 'base_delay')::interval > max_delay
        then jsonb_build_object('max_delay', policy -> 'base_delay') || policy
        else policy end
$$;

-- Returns a new channel. It has the default of each setting that the policy leaves out.
create function leat_core.new_channel(name text, kind text, mode text, policy jsonb default '{}') returns leat.channels
language sql stable as $$
    select jsonb_populate_record(null::leat.channels,
        defaults || leat_core.with_room_for_base_delay(policy, (defaults ->> 'max_delay')::interval)
            || jsonb_build_object('name', name, 'kind', kind, 'mode', mode, 'linked', false))
    from leat_core.declaration_defaults(kind, policy -> 'amqp') defaults
$$;
