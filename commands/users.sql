-- Commands that change users and tokens. They run under the row lock on leat.access that leat_core.change_catalog
-- takes. Password and token hashes are stored in leat.passwords and leat.token_secrets, never in an event.

-- Refuses a state in which no administrator could log in.
create function leat_core.require_admin() returns void
language plpgsql set search_path = '' as $$
begin
    perform from leat.users u
    where u.role = 'admin' and not u.disabled and (
        exists (select from leat.passwords p where p.user_name = u.name)
        or exists (
            select from leat.tokens t
            join leat.token_secrets s on s.id = t.id
            where t.user_name = u.name and t.revoked_at is null and (t.expires_at is null or t.expires_at > clock_timestamp())));
    if not found then
        raise exception 'The change would lock out every administrator: first give another user the role admin, with a password or a token.'
            using errcode = 'LE103';
    end if;
end
$$;

create function leat_core.find_user(name text) returns leat.users
language plpgsql set search_path = '' as $$
declare
    user_ leat.users;
begin
    select u.* into user_ from leat.users u where u.name = find_user.name;
    if not found then
        raise exception 'There is no user %.', to_json(name) using errcode = 'LE100';
    end if;
    return user_;
end
$$;

-- Stores the hash of a password, or removes it if hash is empty. Ends the user's sessions and tickets.
create function leat_core.set_password(name text, hash text) returns void
language sql set search_path = '' as $$
    delete from leat.tickets t where t.user_name = name;
    delete from leat.sessions s where s.user_name = name;
    delete from leat.passwords p where p.user_name = name;
    insert into leat.passwords (user_name, hash) select name, hash where hash <> '';
$$;

-- Returns the payload of user.created and user.altered.
create function leat_core.user_data(u leat.users, permissions jsonb) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_build_object('user', u.name, 'role', u.role, 'disabled', u.disabled, 'password', u.has_password, 'claims', u.claims,
        'permissions', coalesce(jsonb_agg(jsonb_build_object('channels', p.channels, 'rights', p.rights) order by p.channels), '[]'))
    from jsonb_to_recordset(permissions) p (channels text, rights text[])
$$;

create function leat_core.create_user(name text, spec jsonb, actor text) returns timestamptz
language plpgsql set search_path = '' as $$
declare
    user_ leat.users := jsonb_populate_record(null::leat.users, '{"claims": [], "disabled": false}' || jsonb_strip_nulls(spec));
begin
    if exists (select from leat.users u where u.name = create_user.name) then
        raise exception 'There is a user % already.', name using errcode = 'LE101';
    elsif not exists (select from leat.users) then
        update leat.access set had_users = true;
        -- If leat.users was emptied by hand, record those deletions as events, so that a rebuild does not bring the
        -- users back.
        perform leat_core.record_catalog('user.deleted', null, actor, jsonb_build_object('user', f.state -> 'name'))
        from leat_core.fold_catalog('users') f;
        delete from leat.passwords;
        delete from leat.token_secrets;
    end if;
    user_.has_password := coalesce(spec ->> 'hash', '') <> '';
    perform leat_core.set_password(name, spec ->> 'hash');
    perform leat_core.record_catalog('user.created', null, actor, leat_core.user_data(user_, nullif(spec -> 'permissions', 'null')));
    return (leat_core.find_user(name)).created_at;
end
$$;

-- Applies a JSON patch object to a user. Fields that are null in the patch are left unchanged.
create function leat_core.alter_user(name text, patch jsonb, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    given jsonb := jsonb_strip_nulls(patch);
    user_ leat.users := jsonb_populate_record(leat_core.find_user(name), given);
begin
    if given ? 'hash' then
        user_.has_password := given ->> 'hash' <> '';
        perform leat_core.set_password(name, given ->> 'hash');
    end if;
    perform leat_core.record_catalog('user.altered', null, actor, jsonb_build_object('new_password', given ? 'hash') || leat_core.user_data(
        user_, coalesce(given -> 'permissions', (select jsonb_agg(p) from leat.permissions p where p.user_name = name))));
end
$$;

create function leat_core.delete_user(name text, actor text) returns void
language sql set search_path = '' as $$
    select leat_core.find_user(name), leat_core.set_password(name, ''), leat_core.leave_vhosts(name, actor);
    delete from leat.token_secrets s using leat.tokens t where t.id = s.id and t.user_name = name;
    select leat_core.record_catalog('user.deleted', null, actor, jsonb_build_object('user', name));
$$;

create function leat_core.create_token(token text, owner text, digest bytea, label text, ttl interval, actor text) returns leat.tokens
language sql set search_path = '' as $$
    select leat_core.find_user(owner);
    insert into leat.token_secrets (id, digest) values (token, digest);
    select leat_core.record_catalog('token.created', null, actor,
        jsonb_strip_nulls(jsonb_build_object('token', token, 'user', owner, 'label', label, 'expires_at', clock_timestamp() + ttl)));
    select t.* from leat.tokens t where t.id = token;
$$;

create function leat_core.revoke_token(id text, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    revoked leat.tokens;
begin
    select t.* into revoked from leat.tokens t where t.id = revoke_token.id;
    if not found then
        raise exception 'There is no token %.', to_json(id) using errcode = 'LE102';
    elsif revoked.revoked_at is null then
        delete from leat.sessions s where s.token = revoked.id;
        perform leat_core.record_catalog('token.revoked', null, actor,
            jsonb_build_object('token', revoked.id, 'user', revoked.user_name, 'label', revoked.label));
    end if;
end
$$;
