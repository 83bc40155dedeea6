-- +goose Up

alter table leat.circuits
    add skipped_until bigint,
    add places jsonb,
    add admissions jsonb,
    add probe_repeats boolean not null default true,
    add inferred boolean not null default false;
comment on column leat.circuits.skipped_until is 'the circuit ignores dead letters that died at or before this position; null: not yet inferred';
comment on column leat.circuits.places is 'for the ID of each correction, the ID whose place it has in the order of the key';
comment on column leat.circuits.admissions is 'for each admitted message that a user has recovered, the position at that time';
comment on column leat.circuits.probe_repeats is 'half-open: the probe has failed before, so it gets one attempt and is not forwarded again';
comment on column leat.circuits.inferred is 'the circuit was opened before 1.8.0, or recreated from the log';
