-- Takes note of the last message that a mirror has found at its target: place is its offset in a stream's epoch, or its
-- position if the mirror copies the log. If the log lacks that message, the database was restored, whatever PostgreSQL
-- says. Unless that is known already, the function reports it, and returns true.
create function leat_core.notice_mirrored(mirror text, epoch bigint, place bigint) returns boolean
language plpgsql set search_path = '' set lock_timeout = '5s' as $$
declare
    m        leat.mirrors := (select r from leat.mirrors r where r.name = mirror);
    home     leat.home;
    advance  jsonb; -- the first log.advanced event since the message was lost
    since    timestamptz; -- the message was lost before this time
    replaced boolean;
begin
    if epoch > extract(epoch from pg_postmaster_start_time()) * 1000000 and not exists (select from leat.epochs k where k.epoch >= notice_mirrored.epoch) then
        return false; -- a later copy has written it, which says nothing about this database
    elsif m.channel_id is null then
        if not leat_core.lacks_event(place) then
            return false;
        end if;
        advance := (select n.data from leat_core.log_notes('log.advanced', place, 1) n);
        since := (select h.restored_at from leat.home h where h.restored > place);
    else
        if not leat_core.lacks_offset(m.channel_id, epoch, place) then
            return false;
        end if;
        advance := (select n.data from leat_core.log_notes('log.advanced') n where (n.data ->> 'epoch')::bigint > epoch order by n.position limit 1);
        since := (select to_timestamp(min(k.epoch) / 1e6) from leat.epochs k where k.channel_id = m.channel_id and k.epoch > notice_mirrored.epoch);
    end if;
    since := coalesce(least(since, to_timestamp((advance ->> 'epoch')::bigint / 1e6)), pg_postmaster_start_time());
    lock table leat.home in share row exclusive mode;
    select h.* into home from leat.home h;
    replaced := coalesce(greatest(home.replaced_at, home.copied_at, home.taken_over_at) >= since, false);
    if home is null or m.mirrored_at >= since or replaced and home.restored_at >= since then
        return false;
    end if;
    -- A new epoch begins even after log.advanced, because that makes all running mirrors ask whether they may go on.
    perform leat_core.begin_epoch(case when advance is null and home.restored_at >= since is not true then since end,
        jsonb_strip_nulls(jsonb_build_object('mirror', mirror, 'lastPosition', advance -> 'lastPosition')), not replaced);
    return true;
end
$$;

-- Returns whether a stream lacks the message that had an offset in an epoch. An epoch that the stream does not know was
-- lost too, unless it is older than the stream, and so belongs to a deleted one.
create function leat_core.lacks_offset(channel integer, epoch bigint, place bigint) returns boolean
language sql stable set search_path = '' as $$
    select coalesce(
        (select place >= coalesce(p.same_below, e.next_offset)
         from leat.past_epochs p
         join leat.stream_ends e on e.channel_id = p.channel_id
         where p.channel_id = channel and p.epoch = lacks_offset.epoch),
        (select lacks_offset.epoch > extract(epoch from c.declared_at) * 1000000 from leat.channels c where c.id = channel))
$$;
