-- +goose Up

-- The table begins empty: the dedup ids of earlier messages last only for their window.
create table leat.lasting_dedup (
    message_id bigint not null,
    digest     uuid primary key,
    erased_in  integer,
    answer     jsonb
);
comment on table leat.lasting_dedup is 'read model: The dedup ids that outlast their window, with a row for each cause or key for which they hold.';
comment on column leat.lasting_dedup.message_id is 'one row has 0 here, and shows that the table has not been lost';
comment on column leat.lasting_dedup.digest is 'of the channel, the scope and the id (leat_core.lasting_digest); after an erasure, the pseudonym of that';
comment on column leat.lasting_dedup.erased_in is 'the channel of an erased message; null: the digest is no pseudonym';
comment on column leat.lasting_dedup.answer is 'as in leat.dedup';

insert into leat.lasting_dedup (message_id, digest) values (0, '00000000-0000-0000-0000-000000000000');

create index lasting_dedup_message on leat.lasting_dedup (message_id);
create index lasting_dedup_erased on leat.lasting_dedup (erased_in) where erased_in is not null;

-- PostgreSQL's statistics would keep some digests after an erasure.
alter table leat.lasting_dedup alter digest set statistics 0;
