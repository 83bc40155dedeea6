package migrations_test

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"leat/migrations"
	"leat/migrations/dbtest"
)

// withMigration returns the test's numbered migration files, plus one with the given name.
func withMigration(name string) fs.FS {
	files := maps.Clone(numbered.(fstest.MapFS))
	files[name] = &fstest.MapFile{Data: []byte("select 1")}
	return files
}

func TestReleasedMigrationsAreFrozen(t *testing.T) {
	t.Parallel()
	list, err := os.ReadFile("releases/frozen.sha256")
	require.NoError(t, err)
	require.NotEmpty(t, list)
	for line := range strings.Lines(string(list)) {
		checksum, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		file, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, checksum, fmt.Sprintf("%x", sha256.Sum256(file)), "%s is released: add a new migration instead", name)
	}
}

func TestUnknownSchemaIsRefused(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewEmpty(t)
	_, err := run(t, pool, sqlFiles("00001_a.sql", "select 1", "00007_b.sql", "select 7"))
	require.NoError(t, err)
	refused := func(files fs.FS, reason string) {
		t.Helper()
		_, err := run(t, pool, files, functions)
		require.ErrorAs(t, err, new(*migrations.UnknownSchemaError))
		require.ErrorContains(t, err, reason)
		require.Equal(t, "true", text(t, pool, "select (to_regproc('leat.first_word') is null)::text"))
	}
	refused(sqlFiles("00001_a.sql", "select 'edited'", "00007_b.sql", "select 7"), "00001_a.sql")
	refused(sqlFiles("00001_a.sql", "select 1", "00002_late.sql", "select 2", "00007_b.sql", "select 7"), "00002_late.sql")
	refused(sqlFiles("00007_b.sql", "select 7"), "a migration that this leat lacks")

	do(t, pool, "alter table leat.schema_versions drop checksum")
	refused(os.DirFS("."), "it lacks")
	do(t, pool, "insert into leat.schema_versions (version_id, is_applied) values (999, true)")
	refused(os.DirFS("."), "no release has these migrations")
}

func TestMigrationUsesItsEnumValueAndTheNewFunctions(t *testing.T) {
	t.Parallel()
	const first = "create type leat.mood as enum ('calm'); create table leat.moods (mood leat.mood);"
	next := sqlFiles("00001_a.sql", first, "00002_b.sql", "alter type leat.mood add value 'glad';\ninsert into leat.moods values ('glad');")
	hook := sqlFiles("f.sql", "create function leat_core.after_migration_2() returns void language sql as $$insert into leat.moods values ('calm')$$;")
	const moods = "select string_agg(mood::text, ',' order by mood) from leat.moods"

	used, fresh := dbtest.NewEmpty(t), dbtest.NewEmpty(t)
	_, err := run(t, used, sqlFiles("00001_a.sql", first))
	require.NoError(t, err)
	_, err = run(t, used, next, hook)
	require.NoError(t, err)
	require.Equal(t, "calm,glad", text(t, used, moods))
	_, err = run(t, fresh, next, hook)
	require.NoError(t, err)
	require.Equal(t, "glad", text(t, fresh, moods))
}

func TestDependentsFollowTheNewFunctions(t *testing.T) {
	t.Parallel()
	pool := setup(t, "create function leat.ack(n int) returns table (a int) language sql as 'select n';")
	do(t, pool, `create function public.mine() returns int begin atomic select a from leat.ack(1); end;
		grant execute on function leat.ack to pg_monitor`)
	const result = "select format('%s %s', public.mine(), has_function_privilege('pg_monitor', 'leat.ack'::regproc, 'execute'))"

	replace(t, pool, "create function leat.ack(n int) returns table (a int) language sql as 'select 2 * n';")
	require.Equal(t, "2 t", text(t, pool, result), "a new body")
	const wider = "create function leat.ack(n int, m int default %d) returns table (b text, a int) language sql as 'select null, m * n';"
	replace(t, pool, fmt.Sprintf(wider, 3))
	require.Equal(t, "3 t", text(t, pool, result), "a new signature")
	replace(t, pool, fmt.Sprintf(wider, 4))
	require.Equal(t, "4 t", text(t, pool, result), "the release after that")

	prefix, _, err := migrations.RolePrefix(t.Context(), pool)
	require.NoError(t, err)
	require.Equal(t, "{"+prefix+"_broker,"+prefix+"_consumer}", text(t, pool, `select array_agg(r order by r)::text
		from pg_proc p, unnest('{_broker,_consumer,_publisher}'::text[]) s, concat('`+prefix+`', s) r
		where p.proname ~ '^ack_[0-9]+$' and has_function_privilege(r, p.oid, 'execute')`), "the roles that may call the old signature")
}

type writerFunc func(line string)

func (f writerFunc) Write(line []byte) (int, error) {
	f(string(line))
	return len(line), nil
}

func TestLongUpgradeLogsProgress(t *testing.T) {
	t.Parallel()
	const wait = "set local lock_timeout = '1min'; select pg_advisory_xact_lock(42)"
	for message, isNew := range map[string]bool{"creating the schema": true, "upgrade in progress": false} {
		t.Run(message, func(t *testing.T) {
			t.Parallel()
			pool := dbtest.NewEmpty(t)
			if !isNew {
				_, err := migrations.UpgradeFiles(t.Context(), pool, slog.New(slog.DiscardHandler), sqlFiles("00001_short.sql", "select"), nil)
				require.NoError(t, err)
			}
			blocker, err := pool.Begin(t.Context())
			require.NoError(t, err)
			defer func() { _ = blocker.Rollback(t.Context()) }()
			_, err = blocker.Exec(t.Context(), wait)
			require.NoError(t, err)
			// The migration stays blocked until this logger sees its progress message.
			logger := slog.New(slog.NewTextHandler(writerFunc(func(line string) {
				if strings.Contains(line, `msg="`+message+`" step="apply migration 00002_long.sql" elapsed=`) {
					_ = blocker.Rollback(t.Context())
				}
			}), nil))
			_, err = migrations.UpgradeFiles(t.Context(), pool, logger, sqlFiles("00001_short.sql", "select", "00002_long.sql", wait), nil)
			require.NoError(t, err)
		})
	}
}
