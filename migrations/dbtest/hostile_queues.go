package dbtest

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// The settings that HostileEnv gives to queues. No test reaches them.
const (
	hostileLimit = `{"limit_messages": 100000000, "limit_bytes": 100000000000}`
	hostileTTL   = `{"message_ttl": "1000 hours"}`
)

// newChannelSQL takes a limit and a TTL. What a declaration sets has precedence, also if it is 0.
const newChannelSQL = `
create schema if not exists dbtest;
grant usage on schema dbtest to public;
create or replace function dbtest.new_channel(name text, kind text, mode text, policy jsonb) returns leat.channels
language sql stable as $$
    select leat_core.new_channel(name, kind, mode, case
        when kind <> 'queue' then policy
        when policy ?| '{limit_messages,limit_bytes}' then '%[2]s' || policy
        else '%[1]s'::jsonb || '%[2]s' || policy end)
$$;
grant execute on function dbtest.new_channel to public`

// redirectDeclarationsSQL changes the one function that declares channels, so it covers every API.
const redirectDeclarationsSQL = `
do $$
begin
    execute replace(pg_get_functiondef('leat_core.declare_channel'::regproc), 'leat_core.new_channel(', 'dbtest.new_channel(');
end
$$`

// HostileQueues gives a limit and a TTL to each queue that is declared without them from now on, if HostileEnv is set. The
// databases of this package have that already, so call it only for one that a broker has created.
func HostileQueues(t testing.TB, url string) {
	t.Helper()
	if !simulatesHostedService() {
		return
	}
	pool, err := Connect(t.Context(), url)
	require.NoError(t, err)
	defer pool.Close()
	var declares bool
	require.NoError(t, pool.QueryRow(t.Context(), `select to_regproc('leat_core.declare_channel') is not null`).Scan(&declares))
	if !declares { // the database is empty, or the package's tests need no commands
		return
	}
	limit := hostileLimit
	if _, exempt := withoutLimit.Load(topLevelName(t.Name())); exempt {
		limit = "{}"
	}
	_, err = pool.Exec(t.Context(), fmt.Sprintf(newChannelSQL, limit, hostileTTL)+";"+redirectDeclarationsSQL)
	require.NoError(t, err)
}

// withoutLimit has the names of the tests that have called NoHostileLimit.
var withoutLimit sync.Map

// NoHostileLimit exempts a test from the limit of HostileQueues. Call it before the test gets its database. It is only for tests
// that need two open transactions on one queue, or a publish that ends during a rebuild: with a limit, those wait.
func NoHostileLimit(t testing.TB) {
	t.Helper()
	withoutLimit.Store(topLevelName(t.Name()), true)
}

func topLevelName(test string) string {
	name, _, _ := strings.Cut(test, "/")
	return name
}
