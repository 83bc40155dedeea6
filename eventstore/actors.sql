-- Reports whether a name selects an event's actor, which has the form client or user/client. A plain name selects a
-- user with all its clients, or the whole actor. A pattern, in which * is any text, also selects a client of any user,
-- and so does a plain name with any_user. eventstore.IsActor has the same rule. The planner inlines this function.
create function leat_core.is_actor(actor text, name text, any_user boolean default false) returns boolean
language sql immutable as $$
    select '/' || actor || '/' like case when any_user or strpos(name, '*') > 0 then '%/' else '/' end
        || translate(regexp_replace(name, '([%_\\])', '\\\1', 'g'), '*', '%') || '/%'
$$;
