package dbtest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
)

// HostileEnv names the environment variable that, if not empty, applies MakeHostile to every test database.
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
	"standard_conforming_strings":         "off",
	"statement_timeout":                   "1s",
	"synchronous_commit":                  "off",
	"timezone":                            "Pacific/Chatham",
	"transform_null_equals":               "on",
}

// MakeHostile gives the pool's database HostileSettings and a publication for all tables, and resets the pool.
func MakeHostile(t testing.TB, pool *pgxpool.Pool) {
	t.Helper()
	statements := []string{"drop publication if exists neighbour", "create publication neighbour for all tables"}
	for name, value := range HostileSettings {
		statements = append(statements, fmt.Sprintf("alter database %s set %s = '%s'", pool.Config().ConnConfig.Database, name, value))
	}
	_, err := pool.Exec(t.Context(), strings.Join(statements, "; "))
	require.NoError(t, err)
	pool.Reset()
}

func hostile() bool { return os.Getenv(HostileEnv) != "" }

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
