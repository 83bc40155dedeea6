-- A handler can run again hours or days after its first attempt, long after the dedup window. So an id that the program has
-- chosen also gets a row in leat.lasting_dedup for each of its scopes (eventstore/dedup_scopes.sql): for each cause, and in a
-- versioned stream for the key. These rows keep no event from retention. Once their message is gone they decide nothing, and
-- leat_core.prune_lasting deletes them.
--
-- A write looks for such rows before it takes the ids in leat.dedup, which serializes concurrent publishers, and adds its own
-- at the end. These helpers of leat_core.write_messages inherit its search path and planner settings.

-- Reports whether a client has generated a dedup id. Such an id serves only the retries of one call.
create function leat_core.is_generated(dedup_id text) returns boolean
language sql immutable as $$
    select starts_with(dedup_id, 'leat:')
$$;

-- Reports whether a message's dedup id outlasts the window. The planner inlines this function, like the two around it.
create function leat_core.id_lasts(versioned boolean, dedup_id text, headers jsonb, extras jsonb) returns boolean
language sql immutable as $$
    select not leat_core.is_generated(dedup_id) and (versioned or extras ? 'causedBy' or headers ? 'leat-foreign-causes')
$$;

-- Reports whether any of the ids is not generated, without a loop. The character ; follows : in ASCII.
create function leat_core.any_id_is_chosen(dedup_ids text[]) returns boolean
language sql immutable as $$
    select 'leat:' collate "C" > any (dedup_ids) or 'leat;' collate "C" <= any (dedup_ids)
$$;

-- Finds the scopes of the dedup ids that last, and adds them to the further data of their messages' events. Returns a claim for each
-- scope, in the parallel arrays claimants (the message's index), scopes and digests. They are null if no id lasts. contested
-- says whether an earlier message has made any of them. The first three arrays have an element for each channel of the write, and
-- starts has the index of its first message.
create function leat_core.claim_lasting(
    channels integer[], starts integer[], versioned boolean[], dedup_ids text[], keys text[], headers jsonb[], statuses leat.write_status[],
    inout extras jsonb[], out claimants integer[], out scopes text[], out digests uuid[], out contested boolean
)
language plpgsql as $$
declare
    causes bigint[];
    copies jsonb; -- the scopes of those causes that are copies, by their ids
    own    text[];
    scope  text;
    g      integer;
    erased boolean;
begin
    if extras is not null then
        causes := array(
            select c.id
            from (
                select distinct unnest(leat_core.cause_ids(extras[n] -> 'causedBy')) from generate_subscripts(dedup_ids, 1) n
                where not leat_core.is_generated(dedup_ids[n]) and coalesce(statuses[n], 'stored') = 'stored'
            ) c (id)
            where (select true from leat_core.active_events() e where e.position = c.id limit 1) is null);
        if causes <> '{}' then
            copies := leat_core.scopes_of_copies(causes);
        end if;
    end if;
    for n in 1 .. cardinality(dedup_ids) loop
        g := width_bucket(n, starts);
        continue when leat_core.id_lasts(versioned[g], dedup_ids[n], headers[n], extras[n]) is not true;
        own := case when versioned[g] then '{key}'::text[] else '{}' end;
        if extras[n] ? 'causedBy' then
            foreach scope in array leat_core.cause_ids(extras[n] -> 'causedBy')::text[] loop
                own := array_remove(own, coalesce(copies ->> scope, scope)) || coalesce(copies ->> scope, scope);
            end loop;
        elsif headers[n] ? 'leat-foreign-causes' then
            own := own || leat_core.foreign_scopes(headers[n] ->> 'leat-foreign-causes');
            continue when own = '{}';
        end if;
        extras[n] := jsonb_set(coalesce(extras[n], '{}'), '{dedupScopes}', to_jsonb(own));
        foreach scope in array own loop
            claimants := claimants || n;
            scopes := scopes || scope;
            digests := digests || leat_core.lasting_digest(channels[g], scope, case when versioned[g] then keys[n] end, dedup_ids[n]);
        end loop;
    end loop;
    select exists (select from leat.lasting_dedup l where l.digest = any (digests)),
        exists (select from leat.lasting_dedup l where l.erased_in = any (channels))
    into contested, erased;
    if erased and not contested then
        contested := exists (select from leat.lasting_dedup l where l.digest = any (array(select leat_core.digest_pseudonym(unnest(digests)))));
    end if;
end
$$;

-- Returns the rows that a digest has in a channel: its own, or its pseudonym. One statement reads both, so an erasure needs
-- no lock to rename a row. The planner inlines this function.
create function leat_core.lasting_rows(channel integer, wanted uuid) returns setof leat.lasting_dedup
language sql stable rows 1 as $$
    select l.*
    from leat.lasting_dedup l
    where l.digest = any (array[wanted, case
        when exists (select from leat.lasting_dedup x where x.erased_in = channel) then leat_core.digest_pseudonym(wanted) end])
$$;

-- Reports whether a stream still has the message with an offset. Keys keep their messages from before a gap of the log.
create function leat_core.stream_keeps(channel integer, place bigint) returns boolean
language sql stable as $$
    select place >= (select s.first_offset from leat.streams s where s.channel_id = channel)
        or exists (select from leat.stream_keys k where k.channel_id = channel and k.stream_offset = place)
$$;

-- Finds the messages whose lasting ids an earlier message holds, and gives them its id. Other content is a dedup_conflict as
-- in leat_core.deduplicate, except for the same cause after the window: that would fail each later attempt of the handler, so
-- it is a duplicate, and altered lists its index. lapsed has the earlier messages whose rows no longer count: those that are gone,
-- and those that this transaction has cancelled in order to replace them. A broker's transaction that cancels recognizes its own retry.
create function leat_core.find_lasting(
    channel integer, now_ timestamptz, claimants integer[], scopes text[], digests uuid[], dedup_ids text[], keys text[], payloads bytea[],
    content_types text[], headers jsonb[], inout ids bigint[], inout statuses leat.write_status[], out altered integer[], out lapsed bigint[]
)
language plpgsql as $$
#variable_conflict use_variable
declare
    hit      record;
    original record;
    previous integer; -- the last message that was decided
    replaced int8multirange;
begin
    if current_setting('leat.cancelled', true) <> '' then
        replaced := leat_core.id_set(array(
            select leat_core.cancelled_here(array(select l.message_id from unnest(digests) d, leat_core.lasting_rows(channel, d) l))));
    end if;
    for hit in
        select c.n, c.scope = 'key' as by_key, l.message_id
        from unnest(claimants, scopes, digests) c (n, scope, digest)
        cross join lateral (select * from leat_core.lasting_rows(channel, c.digest) offset 0) l
        where coalesce(statuses[c.n], 'stored') = 'stored'
        order by 1, 2, 3
    loop
        continue when hit.n = previous;
        select leat_core.content(e.routing_key, e.content_type, e.headers, e.payload) -- an erased original matches any content
                <> leat_core.content(keys[hit.n], content_types[hit.n], headers[hit.n], payloads[hit.n]) as differs
        into original
        from leat_core.event(hit.message_id) e
        where case when hit.by_key then leat_core.stream_keeps(channel, e.stream_offset)
            else (replaced @> e.position) is not true or e.data ? 'withCancel' end;
        if not found then
            lapsed := lapsed || hit.message_id;
            continue;
        end if;
        previous := hit.n;
        statuses := coalesce(statuses, leat_core.statuses(cardinality(ids)));
        statuses[hit.n] := 'duplicate';
        ids[hit.n] := hit.message_id;
        continue when original.differs is not true;
        if hit.by_key or exists (
            select from leat.dedup d
            where d.channel_id = channel and d.dedup_id = dedup_ids[hit.n] and d.message_id = hit.message_id and coalesce(d.expires_at > now_, false))
        then
            statuses[hit.n] := 'dedup_conflict';
        else
            altered := altered || hit.n;
        end if;
    end loop;
end
$$;

-- Does what leat_core.store_lasting does, for a write in which some messages may not be stored, or have a result to remember. It leaves
-- out those that were refused, are duplicates, or were taken by no link, and replaces the rows of the messages in lapsed.
create function leat_core.settle_lasting(
    channel integer, claimants integer[], digests uuid[], lapsed bigint[], dedup_ids text[], extras jsonb[], ids bigint[], statuses leat.write_status[]
) returns void
language plpgsql as $$
#variable_conflict use_variable
declare
    answers jsonb[];
    done    text;
begin
    select array_agg(c.n), array_agg(c.digest), array_agg((select d.answer from leat.dedup d where d.channel_id = channel and d.dedup_id = dedup_ids[c.n]))
    into claimants, digests, answers
    from unnest(claimants, digests) c (n, digest)
    where coalesce(statuses[c.n], 'stored') = 'stored' and not extras[c.n] ? 'unroutable';
    if lapsed is not null then
        delete from leat.lasting_dedup l where l.digest = any (digests) and (l.message_id in (select unnest(lapsed))) is true;
    end if;
    done := leat_core.store_lasting(claimants, digests, ids, answers);
end
$$;

-- Stores the claims of the messages that have an id. answers has an element for each claim.
--
-- A row can have appeared since leat_core.claim_lasting only if its transaction was open for longer than the dedup window.
-- The message has been appended by now, so the write has to be repeated.
create function leat_core.store_lasting(claimants integer[], digests uuid[], ids bigint[], answers jsonb[]) returns void
language plpgsql as $$
declare
    stored integer;
begin
    insert into leat.lasting_dedup (message_id, digest, answer)
    select ids[claimants[c]], digests[c], answers[c] from generate_subscripts(digests, 1) c where ids[claimants[c]] is not null
    on conflict do nothing;
    get diagnostics stored = row_count;
    if stored = cardinality(digests) then
        return;
    elsif stored < (select count(ids[n]) from unnest(claimants) n) then
        raise exception 'Another transaction has just published a message with the same dedupId. Try again.' using errcode = 'lock_not_available';
    end if;
end
$$;
