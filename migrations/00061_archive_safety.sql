-- +goose Up

alter table leat.home add column copied bigint;
comment on column leat.home.copied is 'the position of the last log.restored event that was not a failover: the original may still run';

alter table leat.archiver
    add column owned_since    bigint not null default 0,
    add column needs_takeover boolean not null default false,
    add column wanted_to      bigint,
    add column checked_to     bigint not null default 0,
    add column checked_at     timestamptz not null default '-infinity',
    add column wanted_kept    int8multirange not null default '{}',
    add column checked_kept   int8multirange not null default '{}',
    add column kept_by        bigint not null default 0,
    add column scrubbed_from  bigint not null default 0,
    add column scrubbed_at    timestamptz not null default now(),
    add column damaged        text[] not null default '{}';
comment on column leat.archiver.owned_since is 'leat.home.copied when this database began the archive or took it over';
comment on column leat.archiver.needs_takeover is 'the archive belongs to the database of which this one is a copy';
comment on column leat.archiver.wanted_to is 'retention waits for a check of the files up to this position';
comment on column leat.archiver.checked_to is 'the files of the complete log up to this position were intact at checked_at';
comment on column leat.archiver.wanted_kept is 'retention waits for a check of the files at these positions, to drop events that compaction has kept';
comment on column leat.archiver.checked_kept is 'the positions whose files have passed that check';
comment on column leat.archiver.kept_by is 'checked_kept is valid while this is the position of the last log.dropped event';
comment on column leat.archiver.scrubbed_from is 'the background check goes from new files to old ones, and has reached this position; 0 between two passes';
comment on column leat.archiver.scrubbed_at is 'when the pause before its next file begins';
comment on column leat.archiver.damaged is 'the files that are missing or differ from the manifest';

alter table leat.archive_erasures add column selected bigint[] not null default '{}';
comment on column leat.archive_erasures.selected is 'the messages before the beginning of the complete log that the erasure has found in the log';
