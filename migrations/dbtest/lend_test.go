package dbtest_test

import (
	"os"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// loan is what a test finds in a borrowed database.
type loan struct {
	database string
	session  int
	content  string // the rows of every table, the sequences, and the state of the session
}

const contentSQL = `
select concat_ws(' ',
    (select string_agg(query_to_xml(format('select t::text from only %s t order by 1', c.oid::regclass), false, true, '')::text, '' order by c.oid)
     from pg_class c where c.relkind = 'r' and c.oid >= 16384),
    (select string_agg(coalesce(last_value, 0)::text, ',' order by sequencename) from pg_sequences),
    (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()),
    (select count(*) from pg_listening_channels()),
    current_setting('work_mem'), leat.answer())`

// borrow runs statements in a subtest that has borrowed a database, and returns what it found there before.
func borrow(t *testing.T, statements string) (found loan) {
	t.Helper()
	t.Run("loan", func(t *testing.T) {
		pool := dbtest.Borrow(t)
		require.NoError(t, pool.QueryRow(t.Context(), "select current_database(), pg_backend_pid(), ("+contentSQL+")").
			Scan(&found.database, &found.session, &found.content))
		_, err := pool.Exec(t.Context(), statements)
		require.NoError(t, err)
	})
	return found
}

func requireLending(t *testing.T) {
	t.Helper()
	if os.Getenv(dbtest.URLEnv) != "" || os.Getenv(dbtest.HostileEnv) != "" {
		dbtest.Missing(t, "lending, which needs the tests' own server")
	}
}

func TestBorrowedDatabaseIsResetAndKeepsItsSession(t *testing.T) {
	requireLending(t)
	first := borrow(t, `
		select nextval('leat.position_seq'), pg_advisory_lock(7), set_config('work_mem', '77MB', false);
		listen news;
		update leat.home set cluster = 7;
		delete from leat.schema_versions`)
	require.Equal(t, first, borrow(t, ""))
}

func TestChangedDatabaseIsNotLentAgain(t *testing.T) {
	requireLending(t)
	for _, change := range []string{
		"create table leat.mine (id int)",
		"create or replace function leat.answer() returns int language sql as 'select 43'",
		"grant select on leat.home to public",
		"analyze leat.home",
		"do $$ begin execute format('alter database %I set work_mem = 777', current_database()); end $$",
	} {
		changed, next := borrow(t, change), borrow(t, "")
		require.NotEqual(t, changed.database, next.database, change)
		require.Equal(t, changed.content, next.content, change)
	}
}

func TestLoanEndsTheConnectionsThatATestLeaves(t *testing.T) {
	requireLending(t)
	var left *pgx.Conn
	var address string
	t.Run("loan", func(t *testing.T) {
		var err error
		_, address = dbtest.BorrowURL(t)
		left, err = pgx.Connect(t.Context(), address)
		require.NoError(t, err)
		_, err = left.Exec(t.Context(), "begin; lock table leat.home; update leat.home set cluster = 7")
		require.NoError(t, err)
	})
	defer left.Close(t.Context())
	_, err := left.Exec(t.Context(), "commit")
	require.Error(t, err)
	_, err = pgx.Connect(t.Context(), address)
	require.Error(t, err)
	borrow(t, "begin; lock table leat.home nowait; commit")
}
