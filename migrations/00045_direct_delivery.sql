-- +goose Up

-- More results of leat_core.write_messages.
alter type leat.written
    add attribute copies bigint[], -- of each message: its copy in the sole target; null: see ns and channels
    -- The others are null unless the messages were delivered at once.
    add attribute delivery bigint,
    add attribute delivered_at timestamptz,
    add attribute lease_until timestamptz,
    add attribute priority smallint,
    add attribute headers text[]; -- as a claim returns them
