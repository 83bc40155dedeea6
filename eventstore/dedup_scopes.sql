-- A dedup id that a program has chosen can outlast its window (projections/publish/dedup_lasting.sql). The array dedupScopes in
-- the data of its message.published event then says for what it holds:
--
--   key                         the message's routing key, in a versioned stream
--   17                          the cause 17, and its copies in the channel that it was published to
--   17@billing                  the copies of 17 in the channel billing
--   17@errors/0123456789abcdef  one failure of 17 that was forwarded to the queue errors
--   17#40, 17@billing#40        any of these, as the recall 40 has brought it back
--   3f9a1c07be52d846:17         the cause 17 of another log

-- Returns the digest of a dedup id for one scope. The key is null unless the channel is a versioned stream, in which a cause may
-- use one id for several keys. The planner inlines this function.
create function leat_core.lasting_digest(channel integer, scope text, key text, dedup_id text) returns uuid
language sql stable as $$
    select encode(substr(sha256(convert_to(
        concat(channel, ' ', length(scope), ' ', scope, length(key), ' ', key, dedup_id), 'UTF8')), 1, 16), 'hex')::uuid
$$;

-- Returns the digests of a logged message, in the order of its scopes. The planner inlines this function.
create function leat_core.logged_digests(channel integer, key text, dedup_id text, scopes jsonb) returns setof uuid
language sql stable rows 1 as $$
    select leat_core.lasting_digest(channel, s.scope, case when scopes ? 'key' then key end, dedup_id)
    from jsonb_array_elements_text(scopes) s (scope)
$$;

-- Returns the keyed hash that replaces a digest when its message is erased. The digest itself could confirm a guess.
create function leat_core.digest_pseudonym(digest uuid) returns uuid
language sql stable as $$
    select right(leat_core.pseudonym(digest::text), 32)::uuid
$$;

-- Returns the pseudonyms of a message's digests, in the order of its scopes, or null if its dedup id does not last. An erasure
-- removes the id from the log, so it records these for a rebuild.
create function leat_core.lasting_pseudonyms(channel integer, key text, data jsonb) returns jsonb
language sql stable as $$
    select jsonb_agg(leat_core.digest_pseudonym(d.digest))
    from leat_core.logged_digests(channel, key, data ->> 'dedupId', data -> 'dedupScopes') d (digest)
$$;
