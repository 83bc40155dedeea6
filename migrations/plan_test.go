package migrations_test

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"leat/migrations"
	"leat/migrations/dbtest"
)

func TestPlanComesFromTheMigrations(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewEmpty(t)
	plan := func(files fs.FS) migrations.Plan {
		plan, err := migrations.ReadPlanOfFiles(t.Context(), pool, files, []fs.FS{functions})
		require.NoError(t, err)
		return plan
	}
	fresh := plan(numbered)
	require.Len(t, fresh.Steps, 2)
	require.Empty(t, fresh.Locks)
	require.Equal(t, "0", text(t, pool, `select count(*)::text from pg_namespace where nspname = 'leat'`))
	_, err := run(t, pool, numbered, functions)
	require.NoError(t, err)
	require.Equal(t, migrations.Plan{Result: migrations.Result{From: 2, To: 2}}, plan(numbered))

	reading := map[string]bool{
		`create table leat.more (n integer); create index on leat.more (n)`:                      false,
		`alter table leat.words add n integer not null default 0, add type text`:                 false,
		`alter table leat.words add constraint short check (length(word) < 9) not valid`:         false,
		`comment on table leat.words is 'it''s; update leat.words' -- delete from leat.words`:    false,
		`create function leat.f() returns void as $f$ select 1; delete from leat.words $f$`:      false,
		`create view leat.v as select * from leat.words`:                                         false,
		`/* a; b */ CREATE UNIQUE INDEX one ON leat.words (word)`:                                true,
		`create index on leat.words (word)`:                                                      true,
		`alter table leat.words alter word type varchar(9)`:                                      true,
		`alter table leat.words add constraint short check (length(word) < 9)`:                   true,
		`alter table leat.words set unlogged`:                                                    true,
		`update leat.words set lang = 'en'`:                                                      true,
		`create table leat.copy as select * from leat.words`:                                     true,
		"do $$ begin -- that's all\n perform 1; delete from leat.words where lang = ';'; end $$": true,
	}
	files, scripts := maps.Clone(numbered.(fstest.MapFS)), slices.Sorted(maps.Keys(reading))
	for i, script := range scripts {
		files[fmt.Sprintf("%05d_next.sql", i+3)] = &fstest.MapFile{Data: []byte(script)}
	}
	writer, err := pool.Begin(t.Context()) // an open writer, which would block ReadPlan if it took the upgrade's locks
	require.NoError(t, err)
	defer func() { require.NoError(t, writer.Rollback(t.Context())) }()
	_, err = writer.Exec(t.Context(), `insert into leat.words values ('water')`)
	require.NoError(t, err)
	next := plan(files)
	require.ElementsMatch(t, []string{"leat.schema_versions", "leat.sql_functions", "leat.words"}, next.Locks)
	require.Len(t, next.Steps, len(scripts))
	for i, step := range next.Steps {
		require.Equal(t, reading[scripts[i]], step.Reads["leat.words"] > 0, scripts[i])
		if strings.HasPrefix(scripts[i], "create table leat.more") {
			require.Equal(t, []string{"create table leat.more", "create index on leat.more"}, step.Changes)
			require.Empty(t, step.Reads)
		}
	}
}

// Brokers wait while a migration runs. Work on the tables that grow with the log or the backlog belongs in a background task.
func TestNewMigrationsReadNoLargeTable(t *testing.T) {
	t.Parallel()
	frozen, err := os.ReadFile("releases/frozen.sha256")
	require.NoError(t, err)
	names, err := fs.Glob(os.DirFS("."), "0*.sql")
	require.NoError(t, err)
	released := fstest.MapFS{}
	for _, name := range names {
		if strings.Contains(string(frozen), name) {
			data, err := os.ReadFile(name)
			require.NoError(t, err)
			released[name] = &fstest.MapFile{Data: data}
		}
	}
	pool := dbtest.NewEmpty(t)
	_, err = run(t, pool, released)
	require.NoError(t, err)
	plan, err := migrations.ReadPlan(t.Context(), pool)
	require.NoError(t, err)
	require.Len(t, plan.Steps, len(names)-len(released))
	for large := range strings.FieldsSeq(`events dedup queue_runs lanes circuits checkpoint_runs stream_keys spent_versions message_causes
		pending_messages tree_segments stream_spans`) {
		require.Equal(t, "true", text(t, pool, `select (to_regclass('leat.`+large+`') is not null)::text`), large)
		for _, step := range plan.Steps {
			require.NotContains(t, step.Reads, "leat."+large, step.Name)
		}
	}
}
