package migrations

import (
	"context"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/pgsession"
)

// embeddedName names the superuser of the embedded server, and the database that its broker serves.
const embeddedName = "leat"

// The login's privilege on the database marks it as shared. No dump restores that privilege into another database.
const applicationStateSQL = `-- migrations.applicationState
select d.datname::text,
       exists (select from aclexplode(d.datacl) a where a.grantee = r.oid and a.privilege_type = 'CREATE'),
       pg_has_role(r.oid, session_user, 'member'),
       coalesce(has_schema_privilege(r.oid, to_regnamespace('leat')::oid, 'usage'), false)
from pg_catalog.pg_database d, pg_catalog.pg_roles r
where d.datname = current_database() and r.rolname = $1 and session_user = $2 and current_setting('leat.embedded', true) = 'on'`

// ShareWithApplications gives the embedded server's login for applications its rights in a migrated database: Leat's roles for
// SQL clients, the right to create schemas, and the ownership of the superuser's objects that are not Leat's. It does so once,
// so whatever an operator creates or revokes later stays as it is. It does nothing on other servers, or in a further Leat
// database that has roles of its own.
//
// Up to 1.14.0, that login acted as the superuser. It loses this right here, and not before the upgrade has committed, because
// an upgrade that fails has to leave a folder that the earlier release can serve.
func ShareWithApplications(ctx context.Context, pool *pgxpool.Pool) error {
	type state struct {
		Database                     string
		Shared, Superuser, UsesRoles bool
	}
	rows, _ := pool.Query(ctx, applicationStateSQL, pgsession.ApplicationRole, embeddedName) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowToStructByPos[state])
	if err != nil || len(found) == 0 {
		return err
	}
	now := found[0]
	if now.Database == embeddedName && now.Superuser {
		return demoteApplications(ctx, pool)
	} else if now.Shared {
		return nil
	}
	prefix, _, err := rolePrefix(ctx, pool)
	if err != nil || now.Database != embeddedName && prefix != DefaultRolePrefix && !now.UsesRoles {
		return err
	}
	return handOver(ctx, pool, now.Database, true)
}

const (
	// A session keeps the role that it has taken, and its locks would hold up the change of owners.
	endApplicationSessionsSQL = `-- migrations.endApplicationSessions
select pg_terminate_backend(a.pid) from pg_catalog.pg_stat_activity a where a.usename = '` + pgsession.ApplicationRole + `'`

	superusersDatabasesSQL = `-- migrations.superusersDatabases
select array(
    select d.datname::text from pg_catalog.pg_database d
    where d.datdba = to_regrole(session_user::text) and d.datallowconn and d.datconnlimit <> -2 and d.datname not in ('postgres', 'template1'))`

	demoteApplicationsSQL = `-- migrations.demoteApplications
revoke ` + embeddedName + ` from ` + pgsession.ApplicationRole + `;
alter role ` + pgsession.ApplicationRole + ` reset role;
alter role ` + pgsession.ApplicationRole + ` login createdb nosuperuser nocreaterole noreplication nobypassrls`
)

// demoteApplications replaces the login's membership in the superuser by the ownership of what it may have created, in all
// databases. If it is interrupted, the login stays disabled until the next call.
func demoteApplications(ctx context.Context, pool *pgxpool.Pool) error {
	for _, statement := range []string{"alter role " + pgsession.ApplicationRole + " nologin", endApplicationSessionsSQL} {
		if _, err := pool.Exec(ctx, statement); err != nil {
			return err
		}
	}
	var databases []string
	if err := pool.QueryRow(ctx, superusersDatabasesSQL).Scan(&databases); err != nil {
		return err
	}
	for _, database := range databases {
		if err := handOver(ctx, pool, database, database == embeddedName); err != nil {
			return err
		}
	}
	_, err := pool.Exec(ctx, demoteApplicationsSQL)
	return err
}

// handOverSQL returns the statements that give the role $1 the superuser's objects. In the schema leat, those are the
// relations and types that $2 does not list, and the functions that $3 does not list. If these are null, there are none.
//
// It leaves out what belongs to an extension or to another object, and functions through which their owner would get the
// superuser's rights: those in an untrusted language, and those that an event trigger or a trigger on Leat's tables calls.
const handOverSQL = `-- migrations.handOver
with relations as (
    select c.oid, c.relnamespace as namespace, c.relowner as owner,
           c.relnamespace is not distinct from to_regnamespace('leat')::oid and (c.relname <> all ($2::name[])) is not true
               or (pg_partition_root(c.oid) = to_regclass('leat.events')) is true
               or exists (select from pg_trigger t where t.tgrelid = c.oid and t.tgname = 'append_only_truncate') as leats
    from pg_class c
    where c.relkind in ('r', 'p', 'v', 'm', 'f', 'S')
      and not (c.relkind = 'S' and exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'a'))
), objects (class, id, namespace, owner, kind) as (
    select 'pg_class'::regclass, r.oid, r.namespace, r.owner, null from relations r where not r.leats
    union all
    select 'pg_type', t.oid, t.typnamespace, t.typowner, 'type'
    from pg_type t
    where t.typisdefined and (t.typnamespace is distinct from to_regnamespace('leat')::oid or t.typname <> all ($2::name[]))
    union all
    select 'pg_proc', p.oid, p.pronamespace, p.proowner, 'routine'
    from pg_proc p
    join pg_language l on l.oid = p.prolang
    where (l.lanpltrusted or p.prokind = 'a')
      and (p.pronamespace is distinct from to_regnamespace('leat')::oid or p.oid::regprocedure::text <> all ($3::text[]))
      and p.oid not in (select e.evtfoid from pg_event_trigger e)
      and p.oid not in (select t.tgfoid from pg_trigger t join relations r on r.oid = t.tgrelid where r.leats)
    union all
    select 'pg_namespace', n.oid, n.oid, case when n.nspowner = 'pg_database_owner'::regrole then d.datdba else n.nspowner end, null
    from pg_namespace n, pg_database d
    where n.nspname <> 'leat' and d.datname = current_database()
    union all
    select 'pg_collation', oid, collnamespace, collowner, null from pg_collation
    union all
    select 'pg_conversion', oid, connamespace, conowner, null from pg_conversion
    union all
    select 'pg_operator', oid, oprnamespace, oprowner, null from pg_operator
    union all
    select 'pg_opclass', oid, opcnamespace, opcowner, null from pg_opclass
    union all
    select 'pg_opfamily', oid, opfnamespace, opfowner, null from pg_opfamily
    union all
    select 'pg_statistic_ext', s.oid, s.stxnamespace, s.stxowner, 'statistics' from pg_statistic_ext s join relations r on r.oid = s.stxrelid where not r.leats
    union all
    select 'pg_ts_config', oid, cfgnamespace, cfgowner, null from pg_ts_config
    union all
    select 'pg_ts_dict', oid, dictnamespace, dictowner, null from pg_ts_dict
    union all
    select 'pg_largeobject', oid, null, lomowner, null from pg_largeobject_metadata
    union all
    select 'pg_publication', p.oid, null, p.pubowner, null
    from pg_publication p
    where not p.puballtables and p.pubname <> 'leat_streams'
      and not exists (select from pg_publication_namespace s where s.pnpubid = p.oid)
      and not exists (select from pg_publication_rel t join relations r on r.oid = t.prrelid where t.prpubid = p.oid and r.leats)
)
select format('alter %s %s owner to %I', coalesce(o.kind, i.type), i.identity, $1::text)
from objects o
left join pg_namespace n on n.oid = o.namespace
cross join lateral pg_identify_object(o.class, o.id, 0) i
where o.owner = session_user::text::regrole
  and (n.nspname ~ '^(pg_.*|information_schema|leat_core)$') is not true
  and not exists (select from pg_depend d where d.classid = o.class and d.objid = o.id and d.objsubid = 0 and d.deptype in ('e', 'i'))`

// handOverExtensionsSQL leaves the catalog as it would be if the login had created the trusted extensions, whose members belong
// to the superuser in either case. PostgreSQL has no ALTER EXTENSION ... OWNER. Leat's functions need plpgsql.
const handOverExtensionsSQL = `-- migrations.handOverExtensions
with changed as (
    update pg_extension e
    set extowner = '` + pgsession.ApplicationRole + `'::regrole
    where e.extowner = session_user::text::regrole and e.extname <> 'plpgsql'
      and (e.extname, e.extversion) in (select v.name, v.version from pg_available_extension_versions v where v.trusted)
    returning e.oid, e.extowner
)
insert into pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
select d.oid, 'pg_extension'::regclass, c.oid, 0, 'pg_authid'::regclass, c.extowner, 'o'
from changed c, pg_database d
where d.datname = current_database()`

// copyDefaultPrivilegesSQL returns the statements that let other roles use the login's future objects as they would the
// superuser's. The login has set these defaults for the superuser if it has acted as that.
//
// An entry for the whole database replaces PostgreSQL's own defaults, so those that it lacks were revoked.
const copyDefaultPrivilegesSQL = `-- migrations.copyDefaultPrivileges
select array(
    select format('alter default privileges for role %I %s %s', $1::text, 'in schema ' || nullif(d.defaclnamespace, 0)::regnamespace, c.change)
    from pg_default_acl d
    join (values ('r', 'tables'), ('S', 'sequences'), ('f', 'functions'), ('T', 'types'), ('n', 'schemas')) k (kind, objects)
        on k.kind = d.defaclobjtype::text
    cross join lateral (
        select format('grant %s on %s to %s %s', a.privilege_type, k.objects,
            coalesce(nullif(a.grantee, 0)::regrole::text, 'public'), case when a.is_grantable then 'with grant option' end)
        from aclexplode(d.defaclacl) a
        where a.grantee not in (d.defaclrole, to_regrole($1::text))
        union all
        select format('revoke all on %s from public', k.objects)
        where d.defaclnamespace = 0 and k.kind in ('f', 'T') and not exists (select from aclexplode(d.defaclacl) a where a.grantee = 0)
    ) c (change)
    where d.defaclrole = session_user::text::regrole)`

const (
	isApplicationsDatabaseSQL = `-- migrations.isApplicationsDatabase
select to_regnamespace('leat') is null`

	ownSignaturesSQL = `-- migrations.ownSignatures
select s.signatures from leat.sql_functions s`

	missingMembershipsSQL = `-- migrations.missingMemberships
select array(
    select format('grant %I to %I', r.rolname, $1::text)
    from pg_roles r
    where r.rolname = any ($2::name[]) and not exists (select from pg_auth_members m where m.roleid = r.oid and m.member = to_regrole($1::text)))`

	// handOverBatch is the number of statements in a transaction, which has to fit into PostgreSQL's lock table.
	handOverBatch = 100
)

// handOver makes the login for applications the owner of their objects in a database of the pool's server. Only if that
// is migrated can it tell them from Leat's in the schema leat.
func handOver(ctx context.Context, pool *pgxpool.Pool, database string, migrated bool) error {
	config := pool.Config().ConnConfig.Copy()
	config.Database = database
	config.Tracer = nil
	config.RuntimeParams["search_path"] = "pg_temp" // signatures are recorded with their schemas
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	statements, err := handOverStatements(ctx, conn, database, migrated)
	if err != nil {
		return fmt.Errorf("list the objects of the database %s: %w", database, err)
	}
	for batch := range slices.Chunk(statements, handOverBatch) {
		if _, err := conn.Exec(ctx, strings.Join(batch, ";\n")); err != nil {
			return fmt.Errorf("change the owners in the database %s: %w", database, err)
		}
	}
	return nil
}

func handOverStatements(ctx context.Context, conn *pgx.Conn, database string, migrated bool) ([]string, error) {
	var (
		names, signatures, memberships, defaults []string
		isApplications                           bool
	)
	if err := conn.QueryRow(ctx, isApplicationsDatabaseSQL).Scan(&isApplications); err != nil {
		return nil, err
	}
	if err := conn.QueryRow(ctx, copyDefaultPrivilegesSQL, pgsession.ApplicationRole).Scan(&defaults); err != nil {
		return nil, err
	}
	if migrated {
		var err error
		if names, err = ownRelationsAndTypes(); err != nil {
			return nil, err
		}
		if err := conn.QueryRow(ctx, ownSignaturesSQL).Scan(&signatures); err != nil {
			return nil, err
		}
		prefix, _, err := rolePrefix(ctx, conn)
		if err != nil {
			return nil, err
		}
		roles := slices.DeleteFunc(roleNames(prefix), func(role string) bool { return role == prefix+"_broker" })
		if err := conn.QueryRow(ctx, missingMembershipsSQL, pgsession.ApplicationRole, roles).Scan(&memberships); err != nil {
			return nil, err
		}
	}
	rows, _ := conn.Query(ctx, handOverSQL, pgsession.ApplicationRole, names, signatures) // CollectRows returns the error
	statements, err := pgx.CollectRows(rows, pgx.RowTo[string])
	statements = slices.Concat(statements, []string{handOverExtensionsSQL}, defaults, memberships)
	switch name := (pgx.Identifier{database}).Sanitize(); {
	case migrated: // its owner could drop it, and set parameters for Leat's sessions
		statements = append(statements, "grant create on database "+name+" to "+pgsession.ApplicationRole)
	case isApplications:
		statements = append(statements, "alter database "+name+" owner to "+pgsession.ApplicationRole)
	}
	return statements, err
}

var relationOrTypePattern = regexp.MustCompile(`(?:table|view|sequence|type|domain)(?: if not exists)? leat\.(\w+)`)

// ownRelationsAndTypes returns the names that the migrations have given to Leat's relations and types. The tables' comments
// are no proof, because a dump can lack them.
func ownRelationsAndTypes() ([]string, error) {
	files, err := fs.Glob(migrationFiles, "*.sql")
	if err != nil {
		return nil, err
	}
	var names []string
	for _, file := range files {
		text, err := migrationFiles.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for _, match := range relationOrTypePattern.FindAllSubmatch(text, -1) {
			names = append(names, string(match[1]))
		}
	}
	return names, nil
}
