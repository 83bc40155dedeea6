-- A republish publishes again the messages that a channel held in a range of the past. It reads
-- these messages from the log alone. The transaction of each page also stores where the next page
-- begins.

-- Plans a republish without starting it, and returns the plan with id 0. source names a channel, or a deleted one if no
-- current channel has that name, or if the first of ids was its message.
-- Null bounds do not limit the range. The range ends no later than the last event
-- visible now, so that a republish never reads its own copies. Open transactions may still add events within the range,
-- so the caller must wait for them before starting. acked_by, ids, again and skip_recalled make it a recall. ids must be
-- ascending. again, skip_links and skip_recalled are null unless the caller has chosen: this function has their defaults.
create function leat_core.plan_republish(
    source        text,
    target        text,
    from_position bigint,
    to_position   bigint,
    from_offset   bigint,
    to_offset     bigint,
    since         timestamptz,
    until         timestamptz,
    pattern       text,
    rate          integer,
    actor         text,
    acked_by      text default null,
    ids           bigint[] default null,
    again         boolean default null,
    skip_links    boolean default null,
    skip_recalled boolean default null,
    newer         text default null
) returns leat.republishes
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
declare
    channel       leat.channels;
    plan          leat.republishes;
    last_assigned bigint := (select s.last_value from leat.position_seq s);
    range_end     bigint;
    unknown       bigint;
    own_queue     boolean; -- it is a recall of a queue into itself
begin
    select c.* into channel
    from leat.channels c
    where c.name = source
    order by c.deleted_at desc nulls first, c.id desc
    limit 1;
    if ids[1] <= last_assigned and found then
        channel := coalesce((select c from leat_core.arrivals(null, ids[:1]) a join leat.channels c on c.id = a.channel_id where c.name = source), channel);
    end if;
    if not found then
        raise exception 'There never was a channel %.', to_json(source) using errcode = 'LE002', column = 'source';
    elsif channel.kind <> 'stream' and num_nonnulls(from_offset, to_offset) > 0 then
        raise exception 'is for streams, which % is not', to_json(source)
            using errcode = 'LE003', column = case when from_offset is null then 'toOffset' else 'fromOffset' end;
    elsif channel.kind <> 'queue' and acked_by is not null then
        raise exception 'is for queues, which % is not: %', to_json(source), case channel.kind
                when 'stream' then 'to process a stream again, reset the replication point'
                else 'name the queue that the consumer reads' end
            using errcode = 'LE003', column = 'ackedBy';
    elsif from_position > last_assigned + 1 then
        raise exception 'The log has not come so far: its last position is %.', last_assigned using errcode = 'LE052', column = 'from';
    elsif since > clock_timestamp() then
        raise exception 'That time is still to come.' using errcode = 'LE052', column = 'since';
    end if;
    plan := row(0, channel.id, (leat_core.live_channel(target, 'target')).id, coalesce(from_position, (select b.first_position from leat.log_begin b), 1),
        least(to_position, (select e.position from leat_core.events_before(null, 1) e)), since, until, pattern, rate, actor,
        clock_timestamp(), 1, channel.kind = 'stream' and ids is null, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, clock_timestamp(), false, acked_by, cardinality(ids), nullif(again, false), nullif(skip_links, false),
        nullif(skip_recalled, false), null, null, null, null, null, newer, null);
    own_queue := leat_core.is_recall(plan) and channel.kind = 'queue' and channel.id = plan.target_id;
    if newer is not null and not (own_queue and channel.mode = 'fifo') then
        raise exception 'is only for a recall of a FIFO queue into itself' using errcode = 'LE003', column = 'newer';
    end if;
    if skip_links and (select c.kind from leat.channels c where c.id = plan.target_id) = 'exchange' then
        raise exception 'is not for an exchange, which has nothing but links: name one of its queues as the target' using errcode = 'LE003', column = 'skipLinks';
    end if;
    -- Nobody can tell what dropped or lost events held, so the plan says up to when the range lacks some.
    select max(later.at) into plan.gone_until
    from (
        -- Retention keeps all messages from a stream's first offset on, so only those before it can be missing.
        select 1, least(b.first_position, (select e.position from leat_core.stream_event(s.channel_id, s.first_offset) e
            join leat.stream_ends h on h.channel_id = s.channel_id and h.next_offset > s.first_offset)) - 1
        from leat.log_begin b
        left join leat.streams s on s.channel_id = channel.id and plan.by_offset
        where s.first_offset is distinct from 0
        union all
        select l.low, l.high from leat.log_gaps l
    ) g (low, high)
    cross join lateral leat_core.next_event(g.high + 1) later
    where from_offset is null and (ids is null or acked_by is not null and g.high > ids[1])
      and (to_position < from_position) is not true -- an empty range lacks nothing
      and g.high >= coalesce(from_position, 1) and g.low <= plan.to_position and later.at > greatest(since, channel.declared_at)
      and not exists (select from leat_core.events_before(g.low - 1, 1) earlier where earlier.at >= until);
    if ids <> '{}' then
        unknown := (
            select i.id from unnest(ids) i (id) where not (select coalesce(range_agg(int8range(l.low, l.high, '[]')), '{}') from leat.log_gaps l) @> i.id
            except
            select a.id from leat_core.arrivals(channel.id, ids[:width_bucket(last_assigned, ids)]) a
            order by 1 limit 1);
        if unknown < (select b.first_position from leat.log_begin b) then
            raise exception 'Message % has left the log.', unknown using errcode = 'LE053', detail = (select b.first_position from leat.log_begin b);
        elsif unknown is not null then
            raise exception 'has %, which is not a message of %', unknown, to_json(source) using errcode = 'LE003', column = 'ids';
        end if;
    end if;
    if own_queue then
        plan.skip_links := nullif(coalesce(skip_links, true), false); -- the linked channels have had their copies
        -- A list of messages that no consumer has finished undoes a purge. That runs nothing again.
        if ids is null or num_nonnulls(acked_by, plan.again, newer) > 0
            or exists (
                select from leat_core.endings(channel.id, ids) e
                where e.kind in ('message.acked', 'message.discarded')) -- kinds: ends - message.purged - message.redriven
        then
            plan.again := nullif(coalesce(again, true), false);
            plan.skip_recalled := nullif(coalesce(skip_recalled, true), false);
            plan.in_order := nullif(channel.mode = 'fifo', false);
        end if;
    end if;
    if ids is not null and acked_by is null then
        plan.next := coalesce(ids[1], 1);
        plan.last := coalesce(ids[cardinality(ids)], 0);
    elsif plan.by_offset then
        range_end := coalesce((select e.stream_offset + coalesce(cardinality(e.message_ids), 1) from leat_core.last_events(null, array[channel.id]) e), 0);
        if from_offset > range_end then
            raise exception 'Stream % ends before offset %; % is ahead.', to_json(source), range_end, from_offset
                using errcode = 'LE032', column = 'fromOffset', detail = leat_core.epoch_of(channel.id, channel.epoch) || ':' || range_end;
        end if;
        -- greatest and least ignore bounds that are null.
        plan.next := coalesce(
            greatest(from_offset, leat_core.offset_at(channel.id, since, 0, range_end), leat_core.offset_at(channel.id, 'infinity', 0, range_end, from_position)),
            leat_core.offset_at(channel.id, '-infinity', 0, range_end));
        if from_offset is null then -- start after the trimmed range, from which retention may have kept isolated messages
            plan.next := greatest(plan.next, least((select s.first_offset from leat.streams s where s.channel_id = channel.id),
                leat_core.offset_at(channel.id, 'infinity', 0, range_end, coalesce((select b.first_position from leat.log_begin b), 1))));
        end if;
        plan.last := least(to_offset + 1, leat_core.offset_at(channel.id, until, 0, range_end), leat_core.offset_at(channel.id, 'infinity', 0, range_end, to_position + 1), range_end) - 1;
        if from_position is null and plan.next <= plan.last then -- retention keeps a stream's messages from before the log's beginning
            plan.from_position := least(plan.from_position, (select e.position from leat_core.stream_event(channel.id, plan.next) e));
        end if;
    else
        plan.next := coalesce(leat_core.position_at(since - interval '1 minute', plan.from_position, plan.to_position + 1), plan.from_position);
        plan.last := coalesce(leat_core.position_at(until + interval '1 minute', plan.next, plan.to_position + 1) - 1, plan.to_position);
    end if;
    -- An empty range ends just before its start, so that a request can repeat it. The caller's own bound stays.
    if from_position is null then
        plan.from_position := least(plan.from_position, plan.to_position + 1);
    else
        plan.to_position := greatest(plan.to_position, from_position - 1);
    end if;
    plan.first := plan.next;
    perform from leat_core.republished(plan, plan.next, 1, ids); -- fails if a part of the range has left the log
    return plan;
end
$$;

-- Starts or resumes a republish. A new one (id 0) is stored and gets its id. An existing one is taken over, so whoever
-- was running it gets an error on their next page of messages. A finished republish is left unchanged.
create function leat_core.begin_republish(r leat.republishes, actor text, ids bigint[] default null) returns leat.republishes
language plpgsql set search_path = '' as $$
begin
    if r.id = 0 then
        r.id := leat_core.append('republish.started', r.target_id, actor, null, jsonb_strip_nulls(to_jsonb(r) || jsonb_build_object('ids', ids)) - 'id');
        insert into leat.republishes select r.*;
        return r;
    end if;
    update leat.republishes x
    set run = x.run + (not x.finished)::integer, changed_at = case when x.finished then x.changed_at else clock_timestamp() end
    where x.id = r.id
    returning x.* into r;
    if not r.finished then
        perform leat_core.append('republish.resumed', r.target_id, actor, null, jsonb_strip_nulls(to_jsonb(r)));
    end if;
    return r;
end
$$;

-- Publishes the next page of a republish, and stores the start of the following page in the same transaction. Returns
-- the republish with its new progress. If another transaction has locked one of the page's routing keys or streams,
-- nothing is published and the error is busy; a smaller page may then succeed. timeout_ms is how long to wait for a
-- stream. If it is null, this is a dry run that only counts the messages. A page of a recall also fails, with queue_full,
-- if a queue that evicts has no room for it. That room ends at 90 % of the limit, so that publishers evict nothing while
-- the recall keeps refilling the queue. In a queue that can take the whole rest of the recall, it ends at the limit.
create function leat_core.republish(
    inout r    leat.republishes,
    actor      text,
    size       integer,
    timeout_ms integer,
    ids        bigint[] default null, -- those of leat_core.plan_republish
    plan       jsonb default null,    -- for a recall: the rows of leat_core.plan_recall or plan_in_order for this page, by id
    listing    integer default null,  -- for the dry run of a recall: how many messages to describe
    rest       jsonb default null,    -- for a recall: the destinations of this page and all later ones, if known
    inout seen bigint default null,   -- for a recall: the position up to which plan knows the copies of other recalls
    inout destinations jsonb default null, -- for a recall: what each channel gets, by name; the page adds to it
    last_keys  text[] default null,   -- makes this the last page, with leat_core.plan_last_page in place of plan
    out queued    jsonb,              -- leat_core.queued_since the old value of seen
    out selected  bigint[],           -- with listing: the ids of the page's messages
    out described jsonb
)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
declare
    stored        leat.republishes;
    upto          bigint;
    entry         leat.channels;
    page          record;
    reach         record;
    times         record;
    queue         record;
    w             leat.written;
    recall_header jsonb := case when r.again then jsonb_build_object('leat-recall', r.id::text) else '{}' end;
begin
    if timeout_ms is not null then
        if leat_core.is_recall(r) then -- recalls take turns, so that each sees the copies of the others
            perform pg_advisory_xact_lock(leat_core.lock_class('recall'), 1);
            queued := leat_core.queued_since(r, seen);
        end if;
        perform pg_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1);
        select x.* into stored from leat.republishes x where x.id = r.id for update nowait;
        if not found then
            raise exception 'There is no republish %.', r.id using errcode = 'LE050';
        elsif stored.run <> r.run then
            raise exception 'Republish % was resumed by somebody else, and goes on there.', r.id using errcode = 'LE051';
        elsif stored.finished then
            r := stored;
            return;
        end if;
        r := stored;
    end if;
    upto := least(r.next + case when r.by_offset then greatest(size, 1000) else 100000 end - 1, r.last);
    if r.listed is not null and r.acked_by is null then
        upto := r.last;
    elsif not r.by_offset then -- measure the page from its first event, because a restore leaves a large gap in the positions
        upto := least((select e.position from leat_core.next_event(r.next) e) + 99999, r.last);
    end if;
    if timeout_ms is not null and not pg_try_advisory_xact_lock_shared(leat_core.lock_class('channel'), r.target_id) then -- keeps the routes valid
        raise exception 'the target or one of its links is being deleted' using errcode = '55P03';
    end if;
    select c.* into entry from leat.channels c where c.id = r.target_id;
    if entry.deleted_at is not null then
        raise exception 'The channel % that was republished into has been deleted.', to_json(entry.name) using errcode = 'LE002', column = 'target';
    end if;
    if last_keys is not null then
        plan := leat_core.plan_last_page(r, entry, last_keys, timeout_ms);
    end if;
    select count(*) as many, count(m.bytes) as kept, count(*) filter (where m.wanted and m.bytes is null) as gone, max(array[m.place, m.id]) as last,
        count(*) filter (where m.verdict = 'superseded') as superseded, count(*) filter (where m.verdict = 'waiting') as waiting,
        count(*) filter (where m.verdict = 'recalled' and (r.skip_recalled or m.bytes is not null)) as recalled,
        count(*) filter (where m.verdict = 'newer' and (r.newer is distinct from 'include' or m.bytes is not null)) as newer,
        array_agg(m.id) filter (where m.bytes is not null) as ids,
        array_agg(m.origin) filter (where m.bytes is not null) as origins,
        array_agg(m.key) filter (where m.bytes is not null) as keys,
        array_agg(nullif(coalesce(m.headers - 'leat-recall' || recall_header, recall_header), '{}')) filter (where m.bytes is not null) as headers,
        array_agg(m.priority) filter (where m.bytes is not null) as priorities,
        array_agg(m.due_at) filter (where m.bytes is not null) as due_ats,
        array_agg(m.expires_at) filter (where m.bytes is not null) as expires_ats,
        array_agg(m.waits_in) filter (where m.bytes is not null) as waits_in,
        array_agg(m.bytes) filter (where m.bytes is not null) as sizes,
        jsonb_agg(jsonb_build_object('id', m.id, 'routingKey', m.key, 'ackedBy', m.acked_by, 'ackedAt', m.acked_at,
                'recalled', m.verdict = 'recalled', 'newer', m.verdict = 'newer'))
            filter (where m.bytes is not null and m.n <= listing) as described
    into page
    from (
        with listed as materialized (
            select m.place, m.id, m.origin, m.key, m.headers, m.priority, m.due_at, m.expires_at, m.acked_by, m.acked_at, m.bytes,
                m.ordinality as turn, v.verdict, p.waits_in,
                m.wanted and (v.verdict is null or v.verdict = 'recalled' and r.skip_recalled is null or v.verdict = 'newer' and r.newer = 'include') as wanted
            from leat_core.republished(r, upto, size, ids, plan) with ordinality m
            cross join lateral (
                select x.planned ->> 'verdict', coalesce(x.planned -> 'waitsIn', '[]') || coalesce(queued -> (x.planned ->> 'firstRun'), '[]')
                from (select plan -> m.id::text offset 0) x (planned)
                offset 0
            ) p (verdict, waits_in)
            cross join lateral (
                select case when p.waits_in @> to_jsonb(entry.id) and coalesce(p.verdict, '') not in ('superseded', 'newer') then 'waiting' else p.verdict end
                offset 0
            ) v (verdict)
        ), unsized as materialized (
            select array_agg(l.turn) as turns, array_agg(l.origin) as origins from listed l where l.wanted and l.bytes is null
        ), sized as (
            select m.place, m.id, m.origin, m.key, m.headers, m.priority, m.due_at, m.expires_at, m.acked_by, m.acked_at, m.turn, m.wanted, m.verdict, m.waits_in,
                case when m.wanted then coalesce(m.bytes, o.bytes) end as bytes -- null for an erased message
            from listed m
            full join ( -- a full join prevents a nested loop plan
                select c.turn, octet_length(c.payload) from unsized u, rows from (unnest(u.turns), leat_core.contents_at(u.origins)) c (turn)
            ) o (turn, bytes) on o.turn = m.turn
        )
        select m.*, count(m.bytes) over (order by m.turn rows unbounded preceding) as n from sized m order by m.turn
    ) m;

    reach := leat_core.route_page(r, entry, page.keys, page.headers, page.origins, page.sizes, page.waits_in, destinations);
    destinations := reach.destinations;
    if timeout_ms is not null and page.kept > 0 then
        if leat_core.is_recall(r) and exists (
            select from leat_core.fill_levels(destinations) f left join leat_core.fill_levels(rest) whole on whole.name = f.name
            where f.evicts and f.level > case when whole.level <= 1 then 1 else 0.9 end)
        then
            raise exception 'The recall has found no room in %, or in a queue that is linked to it. It goes on only while consumers make room.', to_json(entry.name)
                using errcode = 'LE092';
        end if;
        times := leat_core.times_ahead(r, page.ids, page.due_ats, page.expires_ats);
        w := leat_core.write_messages(entry.id, false, page.keys, null, array_fill(r.actor, array[page.kept::integer]),
            leat_core.readdress_republished((select c from leat.channels c where c.id = r.source_id), entry, page.origins, page.keys, page.headers),
            priorities => page.priorities, due_ats => times.due_ats, expires_ats => times.expires_ats,
            requests => array_fill(1, array[page.kept::integer]), timeout_ms => timeout_ms,
            msg_indexes => reach.msg_indexes, channels => coalesce(reach.channels, '{}'), keys => reach.keys,
            cause => 'republish', source => r.source_id, parents => page.ids, origins => page.origins);
        if 'stored' <> any (w.statuses) then
            raise exception 'somebody publishes to where messages from % on go', page.ids[1] using errcode = '55P03';
        end if;
    end if;
    r.messages := r.messages + reach.messages;
    r.bytes := r.bytes + reach.bytes;
    r.copies := r.copies + reach.copies;
    r.unroutable := r.unroutable + page.kept - reach.messages - reach.held;
    r.dead := r.dead + coalesce(cardinality(array_positions(w.dead, true)), 0);
    r.gone := r.gone + page.gone;
    r.waiting := nullif(coalesce(r.waiting, 0) + page.waiting + reach.held, 0);
    r.superseded := nullif(coalesce(r.superseded, 0) + page.superseded, 0);
    r.recalled := nullif(coalesce(r.recalled, 0) + page.recalled, 0);
    r.newer_messages := nullif(coalesce(r.newer_messages, 0) + page.newer, 0);
    if r.in_order then -- an empty page ends it too, and until then next only shows the progress
        r.after_id := coalesce(page.last[1], r.after_id);
        r.next := case when last_keys is not null or page.many = 0 then r.last + 1 else greatest(r.next, least(r.after_id, r.last)) end;
    else
        r.next := coalesce(page.last[1], r.next);
        r.after_id := coalesce(page.last[2], r.after_id);
        if page.many < size or not exists (select from leat_core.republished(r, upto, 1, ids)) then
            r.next := upto + 1;
            r.after_id := 0;
        end if;
    end if;
    r.finished := r.next > r.last;
    r.changed_at := clock_timestamp();
    if timeout_ms is not null then
        perform leat_core.append(case when r.finished then 'republish.finished' else 'republish.advanced' end::leat.event_kind, r.target_id,
            actor, null, jsonb_strip_nulls(to_jsonb(r)));
        update leat.republishes x
        set next = r.next, after_id = r.after_id, messages = r.messages, bytes = r.bytes, copies = r.copies,
            dead = r.dead, unroutable = r.unroutable, gone = r.gone, waiting = r.waiting, superseded = r.superseded, recalled = r.recalled,
            newer_messages = r.newer_messages, changed_at = r.changed_at, finished = r.finished
        where x.id = r.id;
        seen := (select s.last_value from leat.position_seq s);
    elsif r.finished and leat_core.is_recall(r) then
        for queue in select * from leat_core.fill_levels(destinations) f where f.level > 1 loop
            destinations := jsonb_set(destinations, array[queue.name, 'full'], to_jsonb(case when queue.evicts then 'wait' else 'reject' end));
        end loop;
    end if;
    selected := case when listing is not null then page.ids end;
    described := page.described;
end
$$;

-- Takes the times with which messages came into their channel, and returns those that their copies keep: a due time that is still
-- ahead, as it was last rescheduled, and an expiry after it. Both arrays are null if every message is due.
create function leat_core.times_ahead(r leat.republishes, ids bigint[], inout due_ats timestamptz[], inout expires_ats timestamptz[])
language plpgsql as $$ -- runs under its callers' settings
declare
    now_  timestamptz := clock_timestamp();
    moved jsonb;
    ahead boolean;
begin
    if r.acked_by is not null and r.newer is distinct from 'include' then -- a message that was acked has been due
        due_ats := null;
    elsif exists (select from leat.channels c where c.id = r.source_id and c.kind = 'queue') then
        moved := leat_core.rescheduled(r.source_id, ids);
    end if;
    if moved is not null or now_ < any (due_ats) then
        select array_agg(m.due order by m.n), array_agg(case when m.expiry > m.due then m.expiry end order by m.n), count(m.due) > 0
        into due_ats, expires_ats, ahead
        from (
            select u.n, u.expiry, nullif(greatest(coalesce((moved ->> u.id::text)::timestamptz, u.due), now_), now_) as due
            from unnest(ids, due_ats, expires_ats) with ordinality u (id, due, expiry, n)
        ) m;
    end if;
    if ahead is not true then
        due_ats := null;
        expires_ats := null;
    end if;
end
$$;

-- Returns the last due time that leat_core.change_waiting has given to each of these messages, by id, or null if there is none. It may
-- add neighbouring messages. Such an event has one message and no data. Most messages leave their queue soon after they have come, so
-- it reads the events close to them first. Only for the others does it search the rest of the log, in the index events_late.
create function leat_core.rescheduled(queue integer, ids bigint[]) returns jsonb
language plpgsql stable as $$ -- runs under its callers' settings
declare
    nearby  constant integer := 16384;
    near    int8multirange := (select range_agg(int8range(i.id, i.id + nearby)) from unnest(ids) i (id));
    moved   jsonb;
    waiting bigint[];
begin
    with events as (
        select * from leat_core.walk(format($q$
            select e.kind = 'message.altered', e.message_ids, e.position, e.due_at
            from unnest($3) r (range)
            cross join lateral (
                select e.* from leat_core.events_in($1, $2) e
                where e.channel_id = %s and e.message_ids is not null and e.position > lower(r.range) and e.position < upper(r.range)
                offset 0
            ) e
            where e.kind = 'message.altered' and e.data is null
               or e.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.redriven')
        $q$, queue), leat_core.parts(lower(near), upper(near)), near) e (altered boolean, message_ids bigint[], position bigint, due_at timestamptz)
    )
    select (select jsonb_object_agg(e.message_ids[1], e.due_at order by e.position) from events e where e.altered),
        array(
            select unnest(ids)
            except
            select i.id from events e, unnest(e.message_ids) i (id) where not e.altered and e.position < i.id + nearby
            order by 1)
    into moved, waiting;
    if waiting = '{}' then
        return moved;
    end if;
    return (
        select coalesce(coalesce(moved, '{}') || jsonb_object_agg(e.id, e.due_at order by e.position), moved)
        from leat_core.walk(format($q$
            select e.message_ids[1], e.position, e.due_at
            from leat_core.events_in($1, $2) e
            where e.channel_id = %s and e.message_ids is not null and leat_core.spread(e.position, e.message_ids, e.message_ranges) = 0
              and e.message_ids[1] = any ($3) and e.kind = 'message.altered' and e.data is null
        $q$, queue), array(
            select p.part from unnest(leat_core.parts(waiting[1] + nearby - 1)) p (part)
            where not exists (select from leat.closed_partitions c where c.high = upper(p.part) and queue <> all (c.late))
        ), waiting) e (id bigint, position bigint, due_at timestamptz));
end
$$;

-- Decides where the messages of a page go. It follows the target's links, but not into the queues that waits_in lists for a
-- message.
create function leat_core.route_page(
    r leat.republishes, entry leat.channels, routing_keys text[], headers jsonb[], origins bigint[], sizes integer[], waits_in jsonb[],
    inout destinations jsonb,
    out msg_indexes integer[], out channels integer[], out keys text[], -- the routes for leat_core.write_messages
    out messages bigint, out bytes bigint, out copies bigint,
    out held bigint -- messages without a copy, because they wait in each queue that an exchange has for them
)
language plpgsql stable as $$ -- runs under its callers' settings
#variable_conflict use_variable
begin
    if entry.linked and r.skip_links is null and routing_keys is not null then
        select f.msg_indexes, f.channels, f.keys into msg_indexes, channels, keys from leat_core.route(entry.id, routing_keys, headers, origins) f;
    end if;
    with page as materialized (
        select p.* from unnest(sizes, waits_in) with ordinality p (size, waits_in, n)
    ), routes as materialized (
        select p.n, entry.id as channel, null as key, null::bigint as turn, p.size, false as waits from page p where entry.kind <> 'exchange'
        union all
        select l.n, l.channel, l.key, l.turn, p.size, p.waits_in @> to_jsonb(l.channel)
        from unnest(msg_indexes, channels, keys) with ordinality l (n, channel, key, turn)
        full join page p on p.n = l.n -- a full join prevents a nested loop plan
        where coalesce(l.n, 0) > 0
    )
    select l.*, m.*, coalesce(destinations, '{}') || coalesce(d.totals, '{}') into msg_indexes, channels, keys, messages, bytes, copies, held, destinations
    from (
        select array_agg(x.n order by x.turn), array_agg(x.channel order by x.turn), array_agg(x.key order by x.turn) from routes x where x.turn > 0 and not x.waits
    ) l, (
        select count(*) filter (where x.made > 0), coalesce(sum(x.size) filter (where x.made > 0), 0), coalesce(sum(x.made), 0), count(*) filter (where x.made = 0)
        from (select x.size, count(*) filter (where not x.waits) as made from routes x group by x.n, x.size) x
    ) m, (
        select jsonb_object_agg(c.name, to_jsonb(t)) as totals
        from (
            select x.channel, count(*) filter (where not x.waits) as copies, sum(x.size) filter (where not x.waits) as bytes, count(*) filter (where x.waits) as waiting
            from routes x
            group by 1
        ) x
        join leat.channels c on c.id = x.channel
        cross join lateral (
            select x.copies + coalesce((destinations -> c.name -> 'copies')::bigint, 0) as copies,
                coalesce(x.bytes, 0) + coalesce((destinations -> c.name -> 'bytes')::bigint, 0) as bytes,
                x.waiting + coalesce((destinations -> c.name -> 'waiting')::bigint, 0) as waiting
        ) t
    ) d;
end
$$;

-- Returns the next messages to republish, in order. The parameter most limits their number, and the parameter upto is
-- where the search stops. upto and the result column place are stream offsets if the republish reads by offset, and log
-- positions otherwise. A row that is not wanted only advances the search. bytes is null where it takes another lookup.
-- A recall with in_order passes its page as plan.
create function leat_core.republished(r leat.republishes, upto bigint, most integer, ids bigint[], plan jsonb default null)
returns table (place bigint, id bigint, origin bigint, key text, headers jsonb, priority smallint, acked_by text, acked_at timestamptz, bytes integer,
    due_at timestamptz, expires_at timestamptz, wanted boolean)
language plpgsql stable set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    regex  text := leat_core.pattern_regex(r.pattern);
    begins bigint := r.next;
    gap    record;
begin
    if r.by_offset then
        begins := coalesce((select e.position from leat_core.stream_event(r.source_id, r.next) e), 0);
    end if;
    select g.low, g.high into gap
    from (
        select 0, b.first_position - 1 from leat.log_begin b
        where case when r.by_offset and begins < b.first_position then upto - r.next + 1 > ( -- history dropped by retention is a gap only if this page lacks messages
            select count(*) from leat_core.stream_contents(r.source_id, r.next, (upto - r.next + 1)::integer) m) else true end
        union all
        select l.low, l.high from leat.log_gaps l where r.by_offset or not leat_core.is_recall(r) -- a recall reports gone_until instead
    ) g (low, high)
    where r.next <= r.last and g.high >= begins and g.low <= r.to_position
    order by g.low
    limit 1;
    if found then
        raise exception 'Positions % to % have left the log.', gap.low, gap.high using errcode = 'LE053', detail = gap.high + 1;
    end if;

    if r.in_order and plan is not null then
        return query select * from leat_core.planned_page(r, plan);
    elsif r.acked_by is not null or r.listed is not null then
        return query select * from leat_core.recalled(r, upto, most, ids);
    elsif r.by_offset then
        return query
        select m.stream_offset, m.message_id, m.origin_id, m.routing_key, m.headers, null::smallint, null::text, null::timestamptz, null::integer,
            null::timestamptz, null::timestamptz, true
        from leat_core.stream_messages(r.source_id, r.next, (upto - r.next + 1)::integer) m
        where (m.stream_offset > r.next or m.message_id > r.after_id)
          and (regex is null or coalesce('.' || nullif(m.routing_key, ''), '') ~ regex)
        order by m.stream_offset
        limit most;
    else
        return query
        select e.position, m.id, m.origin, m.key, m.headers, e.priority, null::text, null::timestamptz, octet_length(e.payload), e.due_at, e.expires_at, true
        from leat.events e
        cross join lateral (
            select e.position as id, e.position as origin, e.routing_key as key, null::jsonb as headers
            where e.kind = 'message.published'
            union all
            select i.id, i.origin, coalesce(e.routing_key, i.key), e.headers
            from rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys')) i (id, origin, key)
            where e.kind = 'message.copied'
        ) m
        where e.position between r.next and upto
          and e.channel_id = r.source_id
          and (e.position > r.next or m.id > r.after_id)
          and (r.since is null or e.at >= r.since)
          and (r.until is null or e.at < r.until)
          and (regex is null or coalesce('.' || nullif(m.key, ''), '') ~ regex)
        order by e.position, m.id
        limit most;
    end if;
end
$$;

-- Returns a pattern of routing keys as a regular expression, or null for null. The expression for
-- each word begins with a dot. So compare it with '.' || key, or with '' if the key is empty.
create function leat_core.pattern_regex(pattern text) returns text
language sql immutable as $$
    select '^' || coalesce(string_agg(
        case w.word
            when '*' then '\.[^.]*'
            when '#' then '(?:\.[^.]*)*'
            else '\.' || regexp_replace(w.word, '([][(){}.*+?^$|\\])', '\\\1', 'g')
        end, '' order by w.n), '') || '$'
    from string_to_array(pattern, '.') words, unnest(words) with ordinality w (word, n)
    where (w.word, words[w.n - 1]) is distinct from ('#', '#') -- consecutive # words equal a single one, and would take cubic time to compile
    having pattern is not null
$$;
