package migrations

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// ownFunctionsSQL finds the functions in Leat's schemas. A function is kept if any object
// except such a function depends on it. A kept function also keeps the functions on which
// it depends.
const ownFunctionsSQL = `-- migrations.ownFunctions
with recursive present as (
    select p.oid,
           p.pronamespace = 'leat'::pg_catalog.regnamespace
               and exists (select from leat.sql_functions s where p.oid::pg_catalog.regprocedure::text <> all (s.signatures)) as applications
    from pg_catalog.pg_proc p
    where p.pronamespace in ('leat'::pg_catalog.regnamespace, 'leat_core'::pg_catalog.regnamespace)
      and not exists (
          select from pg_catalog.pg_depend e
          where e.classid = 'pg_catalog.pg_proc'::pg_catalog.regclass
            and e.objid = p.oid
            and e.deptype = 'e')
), own as (
    select oid from present where not applications
), uses as (
    select d.refobjid as used,
           case when d.classid = d.refclassid then d.objid end as by_function
    from pg_catalog.pg_depend d
    where d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
), kept as (
    select u.used as oid
    from uses u
    where u.by_function is null
       or u.by_function not in (select oid from own)
    union
    select u.used
    from kept k
    join uses u on u.by_function = k.oid
)
select p.oid::pg_catalog.regprocedure::text as signature,
       pg_catalog.format('%s.%s', p.pronamespace::pg_catalog.regnamespace, p.proname) as name,
       array(
           select case when a.grantee = 0 then 'public' else a.grantee::pg_catalog.regrole::text end
               || case when a.is_grantable then ' with grant option' else '' end
           from pg_catalog.aclexplode(coalesce(p.proacl, case when applications then pg_catalog.acldefault('f', p.proowner) end)) a
           where a.grantee <> p.proowner) as grantees,
       applications or p.oid in (select oid from kept) as kept,
       applications
from present
join pg_catalog.pg_proc p using (oid)
order by 1`

// hardenFunctionsSQL runs after the SQL function files are installed. It revokes EXECUTE on the functions from PUBLIC.
//
// It also gives the functions the planner settings with which their plans are tested. With PostgreSQL's defaults, the
// same statements read several times as many pages, or spend 50 ms on JIT compilation to run for 1 ms, because a
// disabled sequential scan counts as extremely expensive.
//
// The search path pg_temp means pg_catalog first, and then the session's temporary objects. With an empty path,
// PostgreSQL would look for tables and types among the temporary objects first. A caller could put a type named text
// there, whose check would run with the owner's privileges.
//
// Functions without a SET clause are left alone: other functions call them, and PostgreSQL may inline them. So are
// functions that set only this search path, because each further setting costs time on every call.
const hardenFunctionsSQL = `-- migrations.hardenFunctions
revoke execute on all routines in schema leat, leat_core from public;
do $$
declare
    made regprocedure;
begin
    for made in
        select p.oid
        from pg_catalog.pg_proc p
        where p.pronamespace in ('leat'::pg_catalog.regnamespace, 'leat_core'::pg_catalog.regnamespace)
          and p.xmin = pg_catalog.pg_current_xact_id()::pg_catalog.xid
          and p.proconfig <> '{search_path=pg_temp}'
    loop
        execute pg_catalog.format('alter routine %s set search_path = pg_temp set jit = off set random_page_cost = 1.1', made);
    end loop;
end
$$`

// installedFunction describes a SQL function that already exists in the database.
type installedFunction struct {
	Signature string
	Name      string   // schema-qualified name
	Grantees  []string // as they follow "grant execute ... to"
	Kept      bool     // the function must not be dropped, for example because another object depends on it

	Applications bool // the function belongs to the application, not to Leat
}

const recordFunctionsSQL = `-- migrations.recordFunctions
insert into leat.sql_functions (digest, signatures)
values ($1, array(
    select p.oid::regprocedure::text from pg_catalog.pg_proc p where p.pronamespace = 'leat'::regnamespace
    except
    select unnest($2::text[])))
on conflict (singleton) do update
set digest = excluded.digest,
    signatures = excluded.signatures,
    at = clock_timestamp()`

// replaceFunctions replaces the functions, and records their digest.
func replaceFunctions(ctx context.Context, tx pgx.Tx, want targetSchema) error {
	// Skip body checks, because a function may call one from a later file. The empty search path makes a file fail
	// unless it schema-qualifies its names.
	if _, err := tx.Exec(ctx, `set local check_function_bodies = off; set local search_path = ''`); err != nil {
		return err
	}
	before, err := ownFunctions(ctx, tx)
	if err != nil {
		return err
	}
	if err := dropFunctions(ctx, tx, before); err != nil {
		return err
	}
	applications := []string{}
	for _, f := range before {
		if f.Applications {
			applications = append(applications, f.Signature)
		}
	}
	aside, err := renameReferencedFunctions(ctx, tx, want.functions, applications)
	if err != nil {
		return err
	}
	for _, f := range want.functions {
		if _, err := tx.Exec(ctx, f.text); err != nil {
			return fmt.Errorf("%s: %w", errorLocation(f, err), err)
		}
	}
	if err := reattachDependents(ctx, tx, aside); err != nil {
		return err
	}
	if err := restoreGrants(ctx, tx, before); err != nil {
		return err
	}
	if err := grantRights(ctx, tx); err != nil {
		return err
	}
	_, err = tx.Exec(ctx, recordFunctionsSQL, want.functionsDigest, applications)
	return err
}

func ownFunctions(ctx context.Context, tx pgx.Tx) ([]installedFunction, error) {
	rows, err := tx.Query(ctx, ownFunctionsSQL)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByName[installedFunction])
}

// dropFunctions drops the functions in one statement, so that their order does not matter.
func dropFunctions(ctx context.Context, tx pgx.Tx, own []installedFunction) error {
	var signatures []string
	for _, f := range own {
		if !f.Kept {
			signatures = append(signatures, f.Signature)
		}
	}
	if len(signatures) == 0 {
		return nil
	}
	_, err := tx.Exec(ctx, "drop routine "+strings.Join(signatures, ", "))
	return err
}

// restoreGrants gives each function its old privileges. One with a new signature inherits those of
// the functions that had its name.
func restoreGrants(ctx context.Context, tx pgx.Tx, before []installedFunction) error {
	now, err := ownFunctions(ctx, tx)
	if err != nil {
		return err
	}
	bySignature := map[string][]string{}
	byName := map[string][]string{}
	for _, f := range before {
		bySignature[f.Signature] = f.Grantees
		if !f.Applications {
			byName[f.Name] = append(byName[f.Name], f.Grantees...)
		}
	}
	var script strings.Builder
	for _, f := range now {
		grantees, existed := bySignature[f.Signature]
		if !existed {
			grantees = byName[f.Name]
		}
		for _, grantee := range grantees {
			fmt.Fprintf(&script, "grant execute on routine %s to %s;\n", f.Signature, grantee)
		}
	}
	if _, err := tx.Exec(ctx, script.String()); err != nil {
		return fmt.Errorf("restore privileges: %w", err)
	}
	return nil
}

// errorLocation returns where in a file the server found an error: "name:line".
func errorLocation(f sqlFile, err error) string {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || pg.Position == 0 {
		return f.name
	}
	// The position counts characters, from 1.
	runes := []rune(f.text)
	before := runes[:min(int(pg.Position)-1, len(runes))]
	return fmt.Sprintf("%s:%d", f.name, strings.Count(string(before), "\n")+1)
}
