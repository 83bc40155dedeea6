-- +goose Up

-- Both tables begin empty. Brokers fill them in the background (eventstore/key_index.sql).
create table leat.key_spans (
    low       bigint primary key,
    high      bigint not null,
    pruned_at bigint not null,
    size      integer not null
);
comment on table leat.key_spans is 'read model: The ranges of positions that leat.key_pages covers: from low, below high. Readers scan the rest of the log.';
comment on column leat.key_spans.pruned_at is 'the latest log.dropped event that the span has followed; 0: none';
comment on column leat.key_spans.size is 'the number of its entries when it was written';

create table leat.key_pages (
    span    bigint not null,
    last    bigint not null,
    entries bigint[] not null,
    primary key (span, last)
);
comment on table leat.key_pages is 'read model: The key index: where the log has the events of each routing key, dedup id and channel, and the copies and failures of messages.';
comment on column leat.key_pages.span is 'its low in leat.key_spans';
comment on column leat.key_pages.last is 'the greatest of the entries';
comment on column leat.key_pages.entries is 'in ascending order; see leat_core.key_entry';

-- PostgreSQL's statistics would keep the hashes of some keys after an erasure.
alter table leat.key_pages alter last set statistics 0, alter entries set statistics 0;
