package migrations_test

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations"
	"leat/migrations/dbtest"
)

func TestUpgradeRefusesToRemoveWhatIsInUse(t *testing.T) {
	t.Parallel()
	const (
		first = `create function leat_core.one() returns int language sql as 'select 1';
			create view leat.sizes as select leat_core.one() as n; create view leat.sums as select sum(n) from leat.sizes;`
		staying = `create function leat.overloaded() returns int language sql as 'select 1';
			create function leat.wider(n numeric(9, 2), -- a comment, with commas
				m int[] default array[1, 2], out a int) language sql as 'select 1';`
		leaving = `create function leat.gone(n int) returns int language sql immutable as 'select n';
			create function leat.caller() returns int begin atomic select leat.gone(1); end;
			create function leat.overloaded(n bigint) returns int language sql as 'select 1';`
	)
	pool := dbtest.NewEmpty(t)
	_, err := run(t, pool, sqlFiles("00001_a.sql", first), sqlFiles("f.sql", `
		create function leat.overloaded() returns int language sql as 'select 1';
		create function leat.wider(n numeric, out a int) language sql as 'select 1';
		create function leat.forwarded() returns int language sql as 'select 1';`))
	require.NoError(t, err)
	do(t, pool, `create view public.harmless as select leat.overloaded(), leat.wider(1), leat_core.one();
		create view public.early as select leat.forwarded()`)
	_, err = run(t, pool, sqlFiles("00001_a.sql", first),
		sqlFiles("f.sql", staying+leaving+`create function leat.forwarded(n int default 1) returns int language sql as 'select n';`))
	require.NoError(t, err)

	next, functions := sqlFiles("00001_a.sql", first, "00002_b.sql", "drop view leat.sums, leat.sizes;"), sqlFiles("f.sql", staying)
	refused := func(reason string) {
		t.Helper()
		_, err := migrations.ReadPlanOfFiles(t.Context(), pool, next, []fs.FS{functions})
		require.ErrorContains(t, err, "in use: "+reason+". ", "the dry run")
		_, err = run(t, pool, next, functions)
		require.ErrorContains(t, err, "in use: "+reason+". ")
		require.Equal(t, "1", text(t, pool, "select leat.gone(n)::text from leat.sizes"))
	}
	refused("view public.early depends on leat.forwarded()")
	do(t, pool, "drop view public.early")
	for _, c := range []struct{ create, drop, reason string }{
		{"view public.v as select leat.gone(1)", "view public.v", "view public.v depends on leat.gone(integer)"},
		{"view leat.v as select leat.overloaded(1)", "view leat.v", "view leat.v depends on leat.overloaded(bigint)"},
		{"function leat.mine() returns int return leat.gone(1)", "function leat.mine", "function leat.mine() depends on leat.gone(integer)"},
		{"table public.t (n int default leat.gone(1))", "table public.t", "default value for column n of table public.t depends on leat.gone(integer)"},
		{"materialized view public.m as table leat.sizes", "materialized view public.m", "materialized view public.m depends on leat.sizes"},
		{"function public.f(leat.sizes) returns int return 1", "function public.f", "function public.f(leat.sizes) depends on leat.sizes"},
	} {
		do(t, pool, "create "+c.create)
		refused(c.reason)
		do(t, pool, "drop "+c.drop)
	}
	_, err = run(t, pool, next, functions)
	require.NoError(t, err)
	require.Equal(t, "(1,1,1)", text(t, pool, "select h::text from public.harmless h"))
}
