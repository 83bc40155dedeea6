-- Looks up a stream by name, and the offset at which a reader starts (next_offset). The parameter kind is latest,
-- earliest, offset or time. If hold is true, the stream cannot be deleted until this transaction ends.
--
-- Rather than silently moving the reader, it rejects an offset outside the stream, and an epoch (generation of the
-- stream's history) other than the current one. As an exception, after a database restore the earlier epoch stays valid
-- for offsets up to the stream's end at the restore. A null known_epoch allows any epoch. A null start_offset means an
-- unknown offset, for which only the current epoch is valid.
create function leat_core.find_start(
    stream       text,
    kind         text default 'latest',
    start_offset bigint default null,
    start_time   timestamptz default null,
    known_epoch  bigint default null,
    hold         boolean default false,
    out channel_id   integer,
    out epoch        bigint,
    out first_offset bigint,
    out end_offset   bigint,
    out next_offset  bigint,
    out audited      boolean
)
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    channel leat.channels;
    same    bigint;
begin
    if hold then
        perform from leat.channels c where c.name = stream and c.deleted_at is null for key share;
    end if;
    channel := leat_core.live_channel(stream, kind => 'stream');
    channel_id := channel.id;
    audited := channel.audited;
    epoch := leat_core.epoch_of(channel.id, channel.epoch);
    first_offset := coalesce((select s.first_offset from leat.streams s where s.channel_id = find_start.channel_id), 0);
    end_offset := (select e.next_offset from leat.stream_ends e where e.channel_id = channel.id);
    next_offset := case kind
        when 'latest' then end_offset
        when 'earliest' then first_offset
        when 'offset' then start_offset
        when 'time' then leat_core.offset_at(channel_id, start_time, first_offset, end_offset)
    end;
    if known_epoch <> epoch then
        same := (select p.same_below from leat.past_epochs p where p.channel_id = channel.id and p.epoch = known_epoch);
        if same is null then
            raise exception 'Stream % was deleted and declared again: its epoch is %, not %.', stream, epoch, known_epoch
                using errcode = 'LE030', detail = epoch || ':' || first_offset;
        elsif next_offset is null or next_offset > same then
            raise exception 'The database of stream % was restored: its epoch is %, not %, and messages from offset % on are others than they were.',
                stream, epoch, known_epoch, same
                using errcode = 'LE030', detail = epoch || ':' || greatest(same, first_offset);
        end if;
    end if;
    if next_offset < first_offset then
        raise exception 'Stream % keeps messages from offset % on; % is gone.', stream, first_offset, next_offset
            using errcode = 'LE031', detail = epoch || ':' || first_offset;
    elsif next_offset > end_offset then
        raise exception 'Stream % ends before offset %; % is ahead.', stream, end_offset, next_offset
            using errcode = 'LE032', detail = epoch || ':' || end_offset;
    end if;
end
$$;

-- Returns the current epoch (generation of offsets) of a channel. declared is the epoch of its declaration, which is
-- valid until the first restore of the database.
create function leat_core.epoch_of(channel integer, declared bigint) returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    return coalesce((select max(k.epoch) from leat.epochs k where k.channel_id = channel), declared);
end
$$;

-- Returns the first offset in [low, high) whose message was published at or after moment, or whose event is at or after
-- the position place. Returns high if there is none. Times and positions increase with offsets, so this is a binary
-- search.
create function leat_core.offset_at(
    channel  integer,
    moment   timestamptz,
    low      bigint,
    high     bigint,
    place    bigint default 9223372036854775807
) returns bigint
language plpgsql stable strict set search_path = '' set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
declare
    middle bigint;
    found_ record;
begin
    while low < high loop
        middle := low + (high - low) / 2;
        select e.at, e.position into found_ from leat_core.stream_event(channel, middle) e;
        if found_.at >= moment or found_.position >= place then
            high := middle;
        else
            low := middle + 1;
        end if;
    end loop;
    return low;
end
$$;

-- Reports whether the readers of a point form a consumer group, whose members hold leases.
create function leat_core.is_group(p leat.points) returns boolean
language sql immutable as $$
    select p.partitions > 1 or p.single_active
$$;

-- Returns when the lease on a replication point's partition ends. An offset commit renews the lease of its own
-- partition. An idle reader's lease lasts as long as its broker's heartbeat instead, so that one write renews all idle
-- leases. The planner inlines this.
create function leat_core.lease_end(owner leat.reader, leased_until timestamptz) returns table (until timestamptz)
language sql stable rows 1 as $$
    select case when isfinite(leased_until) then leased_until else coalesce((
        select h.until from leat.lease_heartbeats h where h.broker = (owner).broker and h.since <= (owner).joined), 'epoch') end
$$;

-- Ends the leases of a point that the caller has locked, and whose new generation has begun at a position. p is the point
-- as it was before.
--
-- A member of a group may still be handling messages, so its partitions stay reserved for its name for the length of a
-- lease. It gets them back when it joins again. The owner has a new number, so that the old subscription does not release
-- them. A further generation does not extend the reservation of a member that has not come back.
create function leat_core.revoke_leases(p leat.points, began bigint) returns void
language sql set search_path = '' as $$
    update leat.point_cursors c
    set successor = null, lease = began, (owner, leased_until) = (
        select case when l.held then row((c.owner).member, (c.owner).broker, began)::leat.reader end,
               case
                   when l.held is not true then clock_timestamp()
                   when (c.owner).joined = p.generation then c.leased_until
                   else clock_timestamp() + interval '10s'
               end
        from (
            select leat_core.is_group(t) and (c.owner).member is not null and e.until > clock_timestamp()
            from leat_core.lease_end(c.owner, c.leased_until) e
        ) l (held))
    from leat.points t
    where t.channel_id = p.channel_id and t.name = p.name and c.channel_id = p.channel_id and c.name = p.name;
$$;
