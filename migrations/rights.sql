-- The rights of Leat's roles. Only this file says what they may do: the migrator runs it each time
-- that it makes the functions anew, and after a restore that has left the rights out. Grants to other
-- roles survive, but further grants to these roles do not.
--
--   leat_publisher  publishes messages
--   leat_consumer   polls and settles messages
--   leat_operator   lists messages, recovers dead letters, and changes circuits and links
--   leat_auditor    reads the log with all payloads
--   leat_broker     runs leat serve: it changes all data, but no table, function or right
do $$
declare
    role    text;
    roles   text[] := '{}'; -- those that exist
    granted text;
begin
    foreach role in array '{leat_publisher,leat_consumer,leat_operator,leat_auditor,leat_broker}'::text[] loop
        if to_regrole(role) is null then
            begin
                execute format('create role %I nologin', role);
            exception
                when insufficient_privilege then continue; -- migrations.Result names the role
                -- Roles belong to the server. Another database has made the role at the same moment.
                when duplicate_object or unique_violation then null;
            end;
        end if;
        roles := roles || role;
    end loop;
    if roles = '{}' then
        return;
    end if;
    execute format('revoke all on all routines in schema leat, leat_core from %s', array_to_string(roles, ', '));
    execute format('revoke all on all tables in schema leat from %s', array_to_string(roles, ', '));
    execute format('revoke all on all sequences in schema leat from %s', array_to_string(roles, ', '));
    execute format('grant usage on schema leat to %s', array_to_string(roles, ', '));

    for granted in
        select format('execute on routine %s to %I', p.oid::regprocedure, g.role)
        from (values
            ('leat_publisher', '{publish,publish_batch}'::text[]),
            ('leat_consumer', '{poll,ack,nack,extend,release}'),
            ('leat_operator', '{recover,recover_all,redrive,redrive_all,open_circuit,close_circuit,declare_link,alter_link,delete_link,sweep,make_partitions}')
        ) g (role, names)
        join pg_catalog.pg_proc p on p.proname = any (g.names) and p.pronamespace = 'leat'::regnamespace
        where g.role = any (roles)
        union all
        select format('select on leat.%I to %I', c.relname, g.role)
        from (values
            ('leat_operator', '{queue_messages,dead_letters,circuits,channels,links}'::text[]),
            ('leat_auditor', '{queue_messages,dead_letters,circuits,channels,links,events,partitions,log_gaps,streams,points,republishes}')
        ) g (role, names)
        join pg_catalog.pg_class c on c.relname = any (g.names) and c.relnamespace = 'leat'::regnamespace
        where g.role = any (roles)
        union all
        select format('%s on leat.%I to leat_broker', case
                when c.relkind = 'S' and c.relname = 'rebuild_seq' then 'usage, select, update'
                when c.relkind = 'S' then 'usage, select'
                when c.relkind = 'v' or c.relname in ('schema_versions', 'sql_functions') then 'select'
                when c.relname = 'events' then 'select, insert'
                else 'select, insert, update, delete'
            end, c.relname)
        from pg_catalog.pg_class c
        where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'p', 'v', 'S') and not c.relispartition
          and 'leat_broker' = any (roles)
        union all
        select unnest(array['usage on schema leat_core to leat_broker', 'execute on all routines in schema leat, leat_core to leat_broker'])
        where 'leat_broker' = any (roles)
    loop
        execute 'grant ' || granted;
    end loop;
end
$$;
