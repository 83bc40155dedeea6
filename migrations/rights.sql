-- The rights of Leat's roles. Only this file says what they may do: the migrator runs it each time
-- that it makes the functions anew, and after a restore that has left the rights out. Grants to other
-- roles survive, but further grants to these roles do not.
--
--   leat_publisher  publishes messages
--   leat_consumer   polls and settles messages, and reads streams
--   leat_operator   lists and cancels messages, recovers dead letters, and changes circuits and links
--   leat_auditor    reads the log with all payloads
--   leat_broker     runs leat serve: it changes all data, but no table, function or right
--
-- These are the default names. The migrator passes this database's prefix, see roles.go.
do $$
declare
    prefix  text := current_setting('leat.role_prefix');
    role    regrole;
    granted text;
begin
    for role in select to_regrole(r) from unnest(current_setting('leat.revoked_roles')::text[]) r loop
        continue when role is null;
        execute format('revoke all on all routines in schema leat, leat_core from %s', role);
        execute format('revoke all on all tables in schema leat from %s', role);
        execute format('revoke all on all sequences in schema leat from %s', role);
        execute format('revoke all on schema leat, leat_core from %s', role);
    end loop;

    for role, granted in
        select to_regrole(prefix || r), 'usage on schema leat'
        from unnest('{_publisher,_consumer,_operator,_auditor,_broker}'::text[]) r
        union all
        select to_regrole(prefix || g.role), format('execute on routine %s', p.oid::regprocedure)
        from (values
            ('_publisher', '{log_id,publish,publish_batch,append_message,append_messages,check_versions,key_version,key_offset,wait_for_point,point_outcome}'::text[]),
            ('_consumer', '{log_id,poll,ack,nack,extend,release,key_version,key_offset,read_key,create_point,read_point,commit_point,fail_point,skip_point,wait_for_point,point_outcome}'),
            ('_operator', '{log_id,cancel,recover,recover_all,open_circuit,close_circuit,close_circuits,recover_circuit,declare_link,alter_link,delete_link,sweep,make_partitions}'),
            ('_auditor', '{log_id,settled_position}')
        ) g (role, names)
        join pg_catalog.pg_proc p on p.proname = any (g.names) and p.pronamespace = 'leat'::regnamespace
            -- An application's object calls a function whose signature has changed through a forwarder, see reattachDependents.
            or substring(p.proname from '^(.*)_[0-9]+$') = any (g.names) and p.pronamespace = 'leat_core'::regnamespace
        union all
        select to_regrole(prefix || g.role), format('select on leat.%I', c.relname)
        from (values
            ('_operator', '{queue_messages,dead_letters,fifo_dead_letters,circuits,channels,links}'::text[]),
            ('_auditor', '{queue_messages,dead_letters,fifo_dead_letters,circuits,channels,links,events,partitions,log_gaps,streams,points,republishes,settled}')
        ) g (role, names)
        join pg_catalog.pg_class c on c.relname = any (g.names) and c.relnamespace = 'leat'::regnamespace
        union all
        select to_regrole(prefix || '_broker'), format('%s on leat.%I', case
                when c.relkind = 'S' and c.relname = 'rebuild_seq' then 'usage, select, update'
                when c.relkind = 'S' then 'usage, select'
                when c.relkind = 'v' or c.relname in ('schema_versions', 'sql_functions') then 'select'
                when c.relname = 'events' then 'select, insert'
                else 'select, insert, update, delete'
            end, c.relname)
        from pg_catalog.pg_class c
        where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'p', 'v', 'S') and not c.relispartition
        union all
        select to_regrole(prefix || '_broker'), unnest(array['usage on schema leat_core', 'execute on all routines in schema leat, leat_core'])
    loop
        continue when role is null; -- migrations.Result reports the missing role
        execute format('grant %s to %s', granted, role);
    end loop;
end
$$;
