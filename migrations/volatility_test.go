package migrations_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

// callsSQL pairs each function with the names that its body calls, outside comments and strings. A name has the lowest
// volatility of its overloads, and the letters i, s and v sort from immutable to volatile.
const callsSQL = `
with functions as (
    select p.*, regexp_replace(p.prosrc, '--[^\n]*|''[^'']*''', '', 'g') as body
    from pg_proc p
    where p.pronamespace in ('leat'::regnamespace, 'leat_core'::regnamespace)
), names as (
    select p.proname as name, min(p.provolatile::text) as volatility, bool_and(p.pronamespace <> 'pg_catalog'::regnamespace) as own
    from pg_proc p
    group by 1
), calls as (
    select f.*, n.*
    from functions f
    cross join regexp_matches(f.body, '(\w+)\(', 'g') m
    join names n on n.name = m[1]
)`

// Many built-in functions, such as format, are stable only because of argument types that immutable functions here do not pass.
const understatedSQL = callsSQL + `
select string_agg(distinct c.proname || ': ' || c.name, ', ')
from calls c
where c.volatility > c.provolatile::text and (c.volatility = 'v' or c.own or c.name in ('current_setting', 'now'))`

const immutableReadersSQL = callsSQL + `
select string_agg(f.proname, ', ' order by f.proname) from functions f where f.provolatile = 'i' and f.body ~ '(from|join) leat\.\w+\M(?!\()'`

// The planner inlines an SQL function that is a single expression, unless it has settings or another user's rights.
const inlinedEffectsSQL = callsSQL + `
select string_agg(distinct c.proname, ', ')
from calls c
join pg_language l on l.oid = c.prolang
where l.lanname = 'sql' and c.proconfig is null and not c.prosecdef and c.body ~ '^\s*select' and c.body !~ '\mfrom\M' and c.volatility = 'v'
  and c.name !~ '^(random|clock_timestamp|pg_stat_get_.*|(claim_)?dead_entries)$' -- these change nothing`

// The planner may drop, repeat or move a call that it takes to have no side effect, and any part of an inlined function that the
// result does not depend on. A function belongs on one of these lists only if no guarantee suffers from that.
func TestPlannerKnowsOfSideEffects(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewEmpty(t)
	_, err := migrations.Run(t.Context(), pool, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL)
	require.NoError(t, err)
	// These are stable so that all their statements share a snapshot. The only side effect is the progress counter of a rebuild.
	require.Equal(t, "dedup_differences: clock_timestamp, fold: nextval, sample_views: need_views, sample_views: pg_relation_size, sample_views: random, "+
		"tally: clock_timestamp, tally: pg_sequence_last_value", text(t, pool, understatedSQL), "functions that call something more volatile than themselves")
	// Its comment says why a stale result is harmless.
	require.Equal(t, "active_from", text(t, pool, immutableReadersSQL), "immutable functions that read a table")
	// Each one's result is computed from the results of its volatile calls. TestNoSideEffectInANullTest checks their callers.
	require.Equal(t, "after_migration_32, fence, room_for_locks, try_append_lock", text(t, pool, inlinedEffectsSQL), "inlined side effects")
}
