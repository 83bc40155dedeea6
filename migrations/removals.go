package migrations

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// An object of the application that depends on a removed function would survive the upgrade, and fail when it is used.
// So the upgrade is refused before it begins. The check needs only the catalog and the text of this binary's SQL files,
// which lets a dry run make it too.

// dependency says that an object depends on a function of Leat, or on a view that a pending migration drops.
type dependency struct {
	Dependent string // such as "view public.report"
	Name      string // schema-qualified name of the function or view
	Arguments *int   // number of the function's input parameters; nil for a view
	Signature string
}

// dependenciesSQL takes the views to be dropped, the relations whose dependencies do not count, and the signatures of a
// legacy schema. A function that forwards to a newer signature (reattachDependents) stands for the function that it calls.
const dependenciesSQL = `-- migrations.dependencies
with own as (
    select p.oid, p.pronargs, p.proargtypes,
           coalesce(case when p.proname ~ '_\d+$' then substring(p.prosrc from '^select .* from ([\w.]+)\(.*\) f$') end,
               format('%s.%s', p.pronamespace::regnamespace, p.proname)) as name
    from pg_catalog.pg_proc p
    where (p.pronamespace = to_regnamespace('leat_core')
           or p.pronamespace = 'leat'::regnamespace
               and coalesce(to_jsonb($3::text[]), (select to_jsonb(s) -> 'signatures' from leat.sql_functions s)) ? p.oid::regprocedure::text)
      and not exists (select from pg_catalog.pg_depend e where e.classid = p.tableoid and e.objid = p.oid and e.deptype = 'e')
), used (classid, oid, name, arguments, signature) as (
    select 'pg_catalog.pg_proc'::regclass, f.oid, f.name, f.pronargs, format('%s(%s)', f.name, oidvectortypes(f.proargtypes))
    from own f
    union all
    select o.classid, o.oid, v.name, null, v.name
    from unnest($1::text[]) v (name)
    join pg_catalog.pg_class c on c.oid = to_regclass(v.name)
    cross join lateral (values ('pg_catalog.pg_class'::regclass, c.oid), ('pg_catalog.pg_type', c.reltype)) o (classid, oid)
)
select distinct coalesce(pg_describe_object('pg_catalog.pg_class'::regclass, r.ev_class, 0), pg_describe_object(d.classid, d.objid, d.objsubid), ''),
       u.name, u.arguments, u.signature
from used u
join pg_catalog.pg_depend d on d.refclassid = u.classid and d.refobjid = u.oid and d.deptype = 'n'
left join pg_catalog.pg_rewrite r on r.tableoid = d.classid and r.oid = d.objid
where not (d.classid = 'pg_catalog.pg_proc'::regclass and d.objid in (select oid from own))
  and not exists (
      select from pg_catalog.pg_depend part
      where part.classid = d.classid and part.objid = d.objid and part.deptype in ('a', 'i')
        and part.refclassid = 'pg_catalog.pg_class'::regclass
        and coalesce(pg_partition_root(part.refobjid), part.refobjid::regclass)::text = any ($2::text[]))
order by 1, 4`

// checkRemovals refuses an upgrade that removes a function or view on which an object of the application depends.
func checkRemovals(ctx context.Context, pool *pgxpool.Pool, have databaseState, want *targetSchema) error {
	all, err := readDependencies(ctx, pool, have, droppedViews(want.migrationsAfter(have.version)))
	if err != nil {
		return fmt.Errorf("look for objects that depend on Leat's: %w", err)
	}
	var broken []string
	for _, d := range all {
		if d.Arguments == nil || !want.acceptsCall(d.Name, *d.Arguments) {
			broken = append(broken, d.Dependent+" depends on "+d.Signature)
		}
	}
	if len(broken) == 0 {
		return nil
	}
	return fmt.Errorf("the upgrade would remove functions or views that are in use: %s. "+
		"The database is unchanged. Change or drop the dependent objects, and upgrade again", strings.Join(broken, "; "))
}

func readDependencies(ctx context.Context, pool *pgxpool.Pool, have databaseState, views []string) (all []dependency, err error) {
	var signatures []string
	relations := slices.Clone(views)
	if legacy := have.legacySchema; legacy != nil { // its own views and triggers use functions that are gone
		signatures = strings.FieldsFunc(legacy.functionSignatures, func(r rune) bool { return r == '\r' || r == '\n' })
		for line := range strings.Lines(legacy.fingerprint) {
			name, _, _ := strings.Cut(line, ":")
			relations = append(relations, "leat."+name)
		}
	}
	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `set local search_path = ''`); err != nil { // so that names are printed with their schema
			return err
		}
		rows, _ := tx.Query(ctx, dependenciesSQL, views, relations, signatures)
		all, err = pgx.CollectRows(rows, pgx.RowToStructByPos[dependency])
		return err
	})
	return all, err
}

var qualifiedNamePattern = regexp.MustCompile(`\bleat(?:_core)?\.\w+`)

func droppedViews(pending []migration) (names []string) {
	for _, m := range pending {
		for _, statement := range splitStatements(m.text) {
			if strings.HasPrefix(statement, "drop view ") {
				names = append(names, qualifiedNamePattern.FindAllString(statement, -1)...)
			}
		}
	}
	return names
}

// acceptsCall reports whether a migration or function file creates a function that can be called with so many arguments.
// It does not compare their types, and knows no aggregates, of which the public schema has none.
func (t *targetSchema) acceptsCall(name string, arguments int) bool {
	files := slices.Clone(t.functions)
	for _, m := range t.migrations {
		files = append(files, m.sqlFile)
	}
	head := "create function " + name + "("
	for _, f := range files {
		if !strings.Contains(f.text, head) {
			continue
		}
		for _, statement := range splitStatements(f.text) {
			if list, ok := strings.CutPrefix(statement, head); ok {
				if required, all := countInputParameters(list); required <= arguments && arguments <= all {
					return true
				}
			}
		}
	}
	return false
}

// innerBracketsPattern matches a pair of brackets without further ones in it, as in numeric(9, 2) or array[1, 2].
var innerBracketsPattern = regexp.MustCompile(`\([^()]*\)|\[[^\[\]]*\]`)

// countInputParameters reads a function's definition from just after the opening parenthesis.
func countInputParameters(list string) (required, all int) {
	for innerBracketsPattern.MatchString(list) {
		list = innerBracketsPattern.ReplaceAllString(list, " ")
	}
	list, _, _ = strings.Cut(list, ")")
	for parameter := range strings.SplitSeq(list, ",") {
		words := strings.Fields(parameter)
		if len(words) == 0 || words[0] == "out" {
			continue
		}
		all++
		if !slices.Contains(words, "default") {
			required++
		}
	}
	return required, all
}
