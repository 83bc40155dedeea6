-- +goose Up

create index points_parking on leat.points ((failures ->> 'parkIn')) where failures ->> 'parkIn' <> '';
comment on column leat.points.failures is 'the failure policy (maxAttempts, parkIn, holdKeys, retry), the last failure (offset, generation, attempts, retryAt), and in a group that of each partition';
