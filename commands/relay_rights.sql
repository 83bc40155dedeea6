-- A statement on an application's table can run the application's code: triggers, views, policies and index expressions. If the
-- broker is a superuser, a relay therefore runs it with the rights of the table's owner.
--
-- It does so in a SECURITY DEFINER function of that role. Unlike after SET ROLE, no code in there can change the role back.

-- Returns the role as which a superuser's relay has to use a table, or null if it needs none. A superuser's own table needs one only
-- if another role has put a trigger on it.
create function leat_core.outbox_role(source regclass) returns regrole
language sql stable set search_path = '' as $$
    select r.oid::regrole
    from (
        select 0::oid, c.relowner from pg_class c where c.oid = source
        union all
        select t.oid, p.proowner from pg_trigger t join pg_proc p on p.oid = t.tgfoid where t.tgrelid = source
    ) o (place, owner)
    join pg_roles r on r.oid = o.owner
    where not r.rolsuper and current_setting('is_superuser')::boolean
    order by o.place
    limit 1
$$;

-- Returns the name of a function that runs a statement as a role, and creates it if necessary. The role cannot alter it, because it
-- may not use the schema. An upgrade drops it, and a restore may give it to another owner, so it checks whom it serves.
create function leat_core.role_runner(role regrole, out runner text)
language plpgsql set search_path = '' as $$
begin
    runner := format('leat_core.%I', 'run_as_role' || role::oid);
    if exists (select from pg_proc p where p.oid = to_regprocedure(runner || '(text, boolean)') and p.proowner = role and p.prosecdef) then
        return;
    end if;
    begin
        execute format($make$
            create or replace function %1$s(statement text, has_rows boolean) returns setof record
            language plpgsql security definer set search_path = pg_temp
            set row_security = off -- fail, rather than pass over the rows that a policy hides
            as $body$
            begin
                if (select array_agg(r.rolname) from pg_roles r where r.rolsuper and r.rolname in (session_user, current_user))
                    is distinct from array[session_user] or session_user = current_user
                then
                    raise insufficient_privilege;
                elsif has_rows then
                    return query execute statement;
                else
                    execute statement;
                end if;
            end
            $body$;
            revoke all on function %1$s from public;
            alter function %1$s owner to %2$s $make$, runner, role);
    exception when unique_violation then
        null; -- another session has just created it
    end;
end
$$;

-- Counts this transaction and those of its open subtransactions that have written something.
create function leat_core.writing_levels() returns bigint
language sql set search_path = '' as $$
    select count(*) from pg_locks l where l.pid = pg_backend_pid() and l.locktype = 'transactionid' and l.mode = 'ExclusiveLock'
$$;

-- Drops the statements that were prepared in SQL, which could have replaced the broker's own. A rollback keeps them.
create function leat_core.drop_prepared() returns void
language plpgsql set search_path = '' as $$
declare
    prepared text;
begin
    for prepared in select s.name from pg_prepared_statements s where s.from_sql loop
        execute format('deallocate %I', prepared);
    end loop;
end
$$;

-- Runs a statement on an application's table. columns is the definition list of its result, or null if it has none.
--
-- The application's code must leave nothing behind that would run later, with the broker's rights: no deferred trigger, held
-- cursor, prepared statement or search path.
create function leat_core.query_outbox(source text, columns text, statement text) returns setof record
language plpgsql set search_path = '' as $$
declare
    role     regrole := leat_core.outbox_role(source::regclass);
    call     text;
    levels   bigint;
    has_rows boolean := columns is not null;
    wrote    boolean;
    flushed  boolean := false;
begin
    if role is null and has_rows then
        return query execute statement;
        return;
    elsif role is null then
        execute statement;
        return;
    end if;
    call := format('select * from %s($1, $2) q (%s)', leat_core.role_runner(role), coalesce(columns, 'nothing boolean'));
    levels := leat_core.writing_levels();
    loop -- Each write may have deferred a trigger, and that trigger may defer another.
        begin
            return query execute call using statement, has_rows;
            set search_path = pg_temp;
            wrote := leat_core.writing_levels() > levels;
        exception when others or query_canceled then
            perform leat_core.drop_prepared();
            raise;
        end;
        perform leat_core.drop_prepared();
        exit when not wrote;
        levels := leat_core.writing_levels();
        statement := 'set constraints all immediate';
        has_rows := false;
        flushed := true;
    end loop;
    if flushed then
        set constraints all deferred;
    end if;
    if exists (select from pg_cursors c where c.is_holdable) then
        raise exception 'A trigger or view of % has opened a cursor WITH HOLD, which would run with the rights of the broker.', source
            using errcode = 'LE003', column = 'table';
    end if;
end
$$;
