-- +goose Up

create table leat.outboxes (
    channel_id      integer primary key,
    reported_at     timestamptz not null,
    forwarded_until timestamptz,
    report          jsonb not null
) with (fillfactor = 50);
comment on table leat.outboxes is 'ephemeral: The last report of each outbox in an application''s database. Its forwarders replace it every few seconds.';
comment on column leat.outboxes.channel_id is 'the stream in which its forwarders record their batches; the row counts only until that is deleted';
comment on column leat.outboxes.forwarded_until is 'every row that was written before this time has left the outbox; null: no forwarder could tell yet';
