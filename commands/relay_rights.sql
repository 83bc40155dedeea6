-- A statement on an application's table can run the application's code: triggers, views, policies and index expressions. If the
-- broker is a superuser, a relay therefore runs it with the rights of the table's owner.
--
-- It does so in a SECURITY DEFINER function of that role. Unlike after SET ROLE, no code in there can change the role back.

-- Returns the role as which a superuser's relay has to use a table, or null if it needs none. A superuser's own table or view needs
-- one only if it leads to the code of another role.
create function leat_core.outbox_role(source regclass, deletes boolean, out role regrole)
language plpgsql set search_path = '' as $$
declare
    relation record;
begin
    if not current_setting('is_superuser')::boolean then
        return;
    end if;
    select c.relowner, c.relkind, r.rolsuper into relation from pg_class c join pg_roles r on r.oid = c.relowner where c.oid = source;
    if not relation.rolsuper then
        role := relation.relowner;
        return;
    elsif relation.relkind in ('r', 'p', 'v') then -- or the statement would wait for a new trigger that the search has not seen
        execute format('lock table %s in %s mode', source, case when deletes then 'row exclusive' else 'access share' end);
    end if;
    role := leat_core.code_owner(source, deletes);
    if not has_table_privilege(role, source, 'select') or deletes and not has_table_privilege(role, source, 'delete') then
        raise exception '% leads to a trigger, view or function of the role %, which must not run as a superuser. Let the relay use that role: grant % on % to %',
            source, role, case when deletes then 'select, update, delete' else 'select' end, source, role
            using errcode = 'LE003', column = 'table';
    end if;
end
$$;

-- Returns a role, other than a superuser, whose code a statement on a relation can run, or null. It follows views, child tables and
-- foreign keys, but cannot see what the body of a function uses. Triggers and rules count only if the statement deletes.
create function leat_core.code_owner(source regclass, deletes boolean) returns regrole
language plpgsql stable set search_path = '' set plan_cache_mode = force_generic_plan set enable_seqscan = off set jit = off as $$
begin
    return (
        with recursive reached (class, id) as (
            select 'pg_class'::regclass::oid, source::oid
            union
            select n.class, n.id
            from reached r
            cross join lateral (
                select d.classid, d.objid -- its parts, such as triggers and indexes, its child tables, and the foreign keys that pass a delete on
                from pg_depend d
                where d.refclassid = r.class and d.refobjid = r.id
                  and (d.deptype in ('a', 'i') or d.classid = 'pg_class'::regclass
                      or deletes and d.classid = 'pg_constraint'::regclass and (select k.confdeltype in ('c', 'n', 'd') from pg_constraint k where k.oid = d.objid))
                union all
                select d.refclassid, d.refobjid -- what it uses, apart from its parent and the target of a foreign key
                from pg_depend d
                where d.classid = r.class and d.objid = r.id and d.refclassid not in ('pg_namespace'::regclass, 'pg_extension'::regclass)
                  and not exists (select from pg_inherits i where d.classid = 'pg_class'::regclass and i.inhrelid = d.objid and i.inhparent = d.refobjid)
                  and (d.classid, d.refclassid, d.deptype) <> ('pg_constraint'::regclass, 'pg_class'::regclass, 'n')
            ) n (class, id)
            where case n.class
                when 'pg_trigger'::regclass then deletes and (select t.tgtype & 24 <> 0 from pg_trigger t where t.oid = n.id) -- on delete or update
                when 'pg_rewrite'::regclass then (select deletes or w.ev_type = '1' from pg_rewrite w where w.oid = n.id) -- 1 is the query of a view
                else n.class not in ('pg_attrdef'::regclass, 'pg_policy'::regclass) -- neither applies to a superuser's select or delete
            end
        )
        select o.owner
        from reached r
        cross join lateral (
            select p.proowner from pg_proc p where r.class = 'pg_proc'::regclass and p.oid = r.id
            union all
            select c.relowner from pg_rewrite w join pg_class c on c.oid = w.ev_class where r.class = 'pg_rewrite'::regclass and w.oid = r.id
            union all
            select c.relowner from pg_trigger t join pg_class c on c.oid = t.tgrelid where r.class = 'pg_trigger'::regclass and t.oid = r.id and not t.tgisinternal
        ) o (owner)
        where not (select a.rolsuper from pg_roles a where a.oid = o.owner)
        order by has_table_privilege(o.owner, source, 'select') desc, o.owner
        limit 1);
end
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

-- Runs a statement on an application's table. columns is the definition list of its result, or null if it deletes.
--
-- The application's code must leave nothing behind that would run later, with the broker's rights: no deferred trigger, held
-- cursor, prepared statement or search path.
create function leat_core.query_outbox(source text, columns text, statement text) returns setof record
language plpgsql set search_path = '' as $$
declare
    role     regrole := leat_core.outbox_role(source::regclass, columns is null);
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
