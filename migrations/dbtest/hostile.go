package dbtest

import (
	"context"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
)

// HostileEnv names the environment variable that, if not empty, applies MakeHostile and HostileQueues to every test database.
// Those on the shared server then also behave as a hosted one: their owner is no superuser, and RefuseFunctions applies.
const HostileEnv = "LEAT_TEST_HOSTILE"

// HostileSettings are defaults that a server may have for another application, and that Leat must not inherit.
var HostileSettings = map[string]string{
	"array_nulls":                         "off",
	"backslash_quote":                     "off",
	"bytea_output":                        "escape",
	"client_encoding":                     "LATIN1",
	"client_min_messages":                 "error",
	"datestyle":                           "German, DMY",
	"default_transaction_isolation":       "repeatable read",
	"exit_on_error":                       "on",
	"extra_float_digits":                  "-10",
	"gin_fuzzy_search_limit":              "1",
	"idle_in_transaction_session_timeout": "2s",
	"idle_session_timeout":                "10s",
	"intervalstyle":                       "iso_8601",
	"lock_timeout":                        "1ms",
	"plan_cache_mode":                     "force_custom_plan",
	"quote_all_identifiers":               "on",
	"statement_timeout":                   "1s",
	"synchronous_commit":                  "off",
	"timezone":                            "Pacific/Chatham",
	"transform_null_equals":               "on",
}

// HostileSettingsOf returns HostileSettings, and one more if the pool's server is older than PostgreSQL 19, which refuses it.
func HostileSettingsOf(t testing.TB, pool *pgxpool.Pool) map[string]string {
	t.Helper()
	var older bool
	require.NoError(t, pool.QueryRow(t.Context(), `select current_setting('server_version_num')::integer < 190000`).Scan(&older))
	settings := maps.Clone(HostileSettings)
	if older {
		settings["standard_conforming_strings"] = "off"
	}
	return settings
}

// MakeHostile gives the pool's database HostileSettings and a publication for all tables, and resets the pool.
func MakeHostile(t testing.TB, pool *pgxpool.Pool) {
	t.Helper()
	statements := []string{"drop publication if exists neighbour", "create publication neighbour for all tables"}
	for name, value := range HostileSettingsOf(t, pool) {
		statements = append(statements, fmt.Sprintf("alter database %s set %s = '%s'", pool.Config().ConnConfig.Database, name, value))
	}
	_, err := pool.Exec(t.Context(), strings.Join(statements, "; "))
	require.NoError(t, err)
	pool.Reset()
}

// denyFunctionsSQL refuses some functions as Aurora does, and others as an administrator can.
const denyFunctionsSQL = `
do $$
declare
    f record;
begin
    for f in
        select p.oid::regprocedure as signature, p.proname as name, p.prorettype::regtype as result
        from pg_proc p
        where p.proname in ('pg_current_wal_lsn', 'pg_last_xact_replay_timestamp', 'pg_last_wal_receive_lsn', 'pg_control_system', 'pg_logical_emit_message')
    loop
        if f.name in ('pg_control_system', 'pg_logical_emit_message') then
            execute format('revoke execute on function %s from public', f.signature);
        else
            execute format('alter function %s rename to %I', f.signature, 'hidden_' || f.name);
            execute format('create function pg_catalog.%I() returns %s language plpgsql as %L', f.name, f.result, 'begin raise feature_not_supported; end');
        end if;
    end loop;
end
$$`

// RefuseFunctions makes those functions of PostgreSQL fail in the pool's database that a hosted service may refuse. The
// pool's role must be a superuser, who can still call some of them.
func RefuseFunctions(ctx context.Context, pool *pgxpool.Pool) error {
	_, err := pool.Exec(ctx, denyFunctionsSQL)
	return err
}

// hostedOwnerRole owns the test databases under HostileEnv. It has the rights that hosted services give to their customers.
const hostedOwnerRole = "hosted_owner"

// hostedOwnerSQL also grants session_replication_role, with which tests edit the log.
const hostedOwnerSQL = `
do $$
begin
    create role hosted_owner login createrole replication password 'hosted_owner' in role pg_read_all_stats;
exception when duplicate_object or unique_violation then -- the server of URLEnv has it from another test binary
end
$$;
grant set on parameter session_replication_role to hosted_owner`

// asSuperuser calls do with a superuser's pool for another database of the admin pool's server.
func asSuperuser(ctx context.Context, admin *pgxpool.Pool, database string, do func(*pgxpool.Pool) error) error {
	config := admin.Config()
	config.ConnConfig.Database = database
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return err
	}
	defer pool.Close()
	return do(pool)
}

func simulatesHostedService() bool { return os.Getenv(HostileEnv) != "" }

// PoolConfig is pgxpool.ParseConfig for tests. The pool enforces the same session settings as a broker's, except that
// idle transactions do not time out, and that application_name defaults to dbtest.
func PoolConfig(url string) (*pgxpool.Config, error) {
	config, err := pgsession.Parse(url)
	if err != nil {
		return nil, err
	}
	config.Set("idle_in_transaction_session_timeout", "0")
	if !strings.Contains(url, "application_name") {
		config.Pool.ConnConfig.RuntimeParams["application_name"] = "dbtest"
	}
	return config.Pool, nil
}

// Connect opens a test pool that enforces Leat's session settings; see PoolConfig.
func Connect(ctx context.Context, url string) (*pgxpool.Pool, error) {
	config, err := PoolConfig(url)
	if err != nil {
		return nil, err
	}
	return pgxpool.NewWithConfig(ctx, config)
}
