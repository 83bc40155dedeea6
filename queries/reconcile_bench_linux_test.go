package queries_test

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

// billedSQL writes the events of $1 orders, which are handled in batches of $2: each order is published, delivered and acked, and
// so is its invoice. With $3, the invoices name no cause. The broker would take many minutes to write the same events.
const billedSQL = `
with batches as (
    select 1000 + n * (2 * $2::integer + 4) as first from generate_series(0::bigint, $1::integer / $2 - 1) n
), channels as (
    select c.id, c.name = 'invoices' as invoices, case c.name when 'invoices' then $2 + 1 else 0 end as shift from leat.channels c
)
insert into leat.events (position, kind, channel_id, actor, routing_key, payload, data, message_ids)
select b.first + c.shift + i, 'message.published'::leat.event_kind, c.id, 'shop', 'customer-' || i, convert_to(repeat('x', 100), 'UTF8'),
    case when c.invoices and not $3 then jsonb_build_object('causedBy', array[b.first + i]) end, null
from batches b, channels c, generate_series(0, $2 - 1) i
union all
select b.first + e.place, e.kind::leat.event_kind, c.id, 'worker', null, null, null,
    array(select generate_series(b.first + c.shift, b.first + c.shift + $2 - 1))
from batches b, channels c,
    lateral (values ('message.delivered', case when c.invoices then 2 * $2 + 2 else $2 end), ('message.acked', 2 * $2 + 1 + 2 * c.invoices::integer)) e (kind, place)
order by 1`

// BenchmarkReconcile reports how many messages are checked in a CPU second of this process and PostgreSQL together.
func BenchmarkReconcile(b *testing.B) {
	orders := dbtest.Rounds(50_000, 1_000_000)
	for _, c := range []struct {
		name      string
		batch     int
		forgotten bool
	}{{"singly", 1, false}, {"batches", 100, false}, {"all missing", 100, true}} {
		b.Run(c.name, func(b *testing.B) {
			k := books{bench: setupOn(b, dbtest.NewYoung(b))}
			k.do(`select leat_core.declare_channel(n, 'queue', 'standard', '{}', 'test') from unnest('{orders,invoices}'::text[]) n`)
			k.do(billedSQL, orders, c.batch, c.forgotten)
			k.do(`select setval('leat.position_seq', max(position)) from leat.events`)
			(flows{b, k.pool, k.Queries}).project()
			k.do(`vacuum analyze leat.events, leat.message_causes`)
			ours, theirs := k.cpuTimes()
			for b.Loop() {
				var found int64
				for f, more := (queries.ReconcileFilter{Source: "orders", Target: "invoices"}), true; more; more = f.Cursor != "" {
					page, err := k.Reconcile(b.Context(), f)
					require.NoError(b, err)
					if f.Cursor = page.Next; c.forgotten {
						found += int64(len(page.Missing))
					} else {
						found += page.Matched
					}
				}
				require.EqualValues(b, orders, found)
			}
			oursAfter, theirsAfter := k.cpuTimes()
			ours, theirs = oursAfter-ours, theirsAfter-theirs
			messages := float64(b.N * orders)
			b.ReportMetric(messages/(ours+theirs).Seconds(), "messages/cpu-s")
			b.ReportMetric(float64(ours)/messages, "broker-ns/message")
			b.ReportMetric(float64(theirs)/messages, "postgres-ns/message")
		})
	}
}

// cpuTimes returns the CPU time used by this process and by the PostgreSQL backends of the test database.
func (b books) cpuTimes() (ours, theirs time.Duration) {
	b.t.Helper()
	rows, _ := b.pool.Query(b.t.Context(), `select pid from pg_stat_activity where datname = current_database() and backend_type = 'client backend'`)
	pids, err := pgx.CollectRows(rows, pgx.RowTo[int])
	require.NoError(b.t, err)
	for _, pid := range pids {
		var used int64
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		require.NoError(b.t, err)
		b.ok(fmt.Sscan(string(stat), &used))
		theirs += time.Duration(used)
	}
	var usage syscall.Rusage
	require.NoError(b.t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), theirs
}
