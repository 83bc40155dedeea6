-- +goose Up

-- What leat_core.write_messages did with a message. All statuses after duplicate refuse it.
create type leat.write_status as enum (
    'stored',
    'duplicate',
    'dedup_conflict',       -- its dedup id was used for other content
    'busy',                 -- another transaction holds its channel or key
    'no_channel',
    'refused_with_request', -- because of another message
    'queue_full',
    'over_limit',           -- its request is larger than the queue's limit
    'producer_refused',
    'version_conflict',
    'not_versioned',        -- it expects a version, but the channel has none
    'unknown_cause'
);
alter type leat.written alter attribute statuses type leat.write_status[];

-- Where the messages of a write go. An arrival is a message, or a copy of it, in a queue or stream.
create type leat.routing as (
    ns         integer[],       -- of each arrival: the index of its message,
    channels   integer[],       -- its queue or stream,
    keys       text[],          -- and its routing key there
    targets    leat.channels[], -- the channels of the arrivals, in their order
    fifos      integer[],       -- the targets that are FIFO queues,
    streams    integer[],       -- streams,
    versioned  integer[],       -- versioned streams,
    limited    integer[],       -- queues with a limit,
    linked     integer[],       -- and reached through links
    names      text[],          -- of linked
    stale      boolean          -- the caller's routes were outdated
);
