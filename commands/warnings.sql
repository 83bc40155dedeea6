-- These functions find requests that succeed, but probably do not do what the caller meant. A warning is '' if there is
-- nothing to say.

-- Returns the warning for closing a circuit without its dead letters. Retention has spared the held ones until then.
create function leat_core.skipping_warning(queue leat.channels) returns text
language sql stable as $$
    select case when queue.dead_letter_retention > '0'
        then format('The queue''s deadLetterRetention (%s) counts from when a message failed or was held, so it may remove the skipped ones at once.',
            justify_hours(queue.dead_letter_retention))
        else '' end
$$;

-- Returns the warning for switching off the circuits of a queue.
create function leat_core.open_circuits_warning(queue integer) returns text
language sql stable set search_path = '' set enable_seqscan = off as $$
    select case when exists (select from leat.circuits c where c.channel_id = queue and c.state <> 'closed')
        then 'Circuits are switched off, but some are still open, and keep blocking their keys. See leat circuit list and leat circuit close.'
        else '' end
$$;
