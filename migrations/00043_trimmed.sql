-- +goose Up

-- Brokers look for streams to trim every second, among any number of channels.
create index channels_trimmed on leat.channels (id)
    where deleted_at is null and (retention_messages > 0 or retention_bytes > 0 or retention_age > '0');
