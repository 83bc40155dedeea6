package cli

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/queries"
)

// messagesPerOrder counts an order, its three copies and its invoice.
const messagesPerOrder = 5

// shopSQL writes the events of $1 orders. An exchange copies each to three queues, which ack singly. Billing publishes an invoice,
// and shipping lags by 200 orders. The broker would take many minutes to write the same events.
const shopSQL = `
insert into leat.events (position, at, kind, channel_id, actor, delivery, due_at, routing_key, headers, payload, message_ids, origin_ids, data)
select o.id + e.place, t.at, e.kind::leat.event_kind, c.id, e.channel || '@host-1',
    case e.kind when 'message.delivered' then o.id + e.place when 'message.acked' then o.id + e.place - 1 end,
    case e.kind when 'message.delivered' then t.at + interval '30 s' end,
    case when e.kind in ('message.published', 'message.copied') then 'customer-' || n % 1000 end,
    case e.kind when 'message.published' then jsonb_build_object('type', e.channel, 'traceparent', '00-' || md5(n::text) || '-00') end,
    case e.kind when 'message.published' then convert_to(jsonb_build_object('order', n, 'note', repeat(md5(n::text), 7))::text, 'UTF8') end,
    case when e.message is not null then array[o.id + e.message] end,
    case e.kind when 'message.copied' then array[o.id] end,
    e.data
from generate_series(0, $1::integer - 1) n, lateral (select 1000 + 17 * n::bigint as id) o, lateral (values
    (0, 'message.published', 'shop', null, jsonb_build_object('dedupId', 'order-' || n)),
    (4, 'message.routed', 'shop', 0, jsonb_build_object('to', array[o.id + 5, o.id + 6, o.id + 7], 'cause', 'link')),
    (5, 'message.copied', 'billing', 1, jsonb_build_object('from', o.id + 4)),
    (6, 'message.copied', 'shipping', 2, jsonb_build_object('from', o.id + 4)),
    (7, 'message.copied', 'mail', 3, jsonb_build_object('from', o.id + 4)),
    (8, 'message.delivered', 'billing', 1, null), (9, 'message.acked', 'billing', 1, null),
    (10, 'message.published', 'invoices', null, jsonb_build_object('causedBy', array[o.id + 1])),
    (11, 'message.delivered', 'mail', 3, null), (12, 'message.acked', 'mail', 3, null),
    (13, 'message.delivered', 'invoices', 10, null), (14, 'message.acked', 'invoices', 10, null),
    (15 + 17 * 200, 'message.delivered', 'shipping', 2, null), (16 + 17 * 200, 'message.acked', 'shipping', 2, null)
) e (place, kind, channel, message, data)
join leat.channels c on c.name = e.channel,
lateral (select now() + (o.id + e.place) * interval '2300 microseconds' as at) t
order by 1`

// BenchmarkExport reports how many rows leat find exports in a CPU second of the CLI, the broker's handlers and PostgreSQL together.
// As a yardstick, it also reports how many times as much CPU that takes as leat log needs to print all events of the log.
func BenchmarkExport(b *testing.B) {
	for _, messages := range []int{30_000, 300_000} {
		b.Run(fmt.Sprint("messages=", messages), func(b *testing.B) {
			orders := messages / messagesPerOrder
			pool := shopLog(b, orders)
			broker := httptest.NewServer(httpapi.New(httpapi.Config{Queries: queries.New(pool), Logger: slog.New(slog.DiscardHandler)}))
			defer broker.Close()
			leat := func(args string) func(io.Writer) {
				return func(to io.Writer) {
					require.Zero(b, Run(b.Context(), strings.Fields(args+" --from 1 --url "+broker.URL), strings.NewReader(""), to, os.Stderr))
				}
			}
			console := func(to io.Writer) {
				postForCSV(b, to, broker.URL+"/v1/find", `{"channels":"billing","all":true,"from":1}`)
			}
			yardstick, _ := cpuOfExport(b, pool, leat("log"))
			for _, c := range []struct {
				name        string
				export      func(io.Writer)
				rows, lines int
			}{
				{"queue as CSV", leat("find billing --all -o csv"), orders, orders + 1},
				{"queue as JSON", leat("find billing --all --full -o json"), orders, 1},
				{"all channels", leat("find # --all -o csv"), messages, messages + 1},
				{"ended acked", leat("find billing --ended acked -o csv"), orders, orders + 1},
				{"console", console, orders, orders + 1},
			} {
				b.Run(c.name, func(b *testing.B) {
					var total time.Duration
					for b.Loop() {
						cpu, lines := cpuOfExport(b, pool, c.export)
						require.Equal(b, c.lines, lines)
						total += cpu
					}
					b.ReportMetric(float64(b.N*c.rows)/total.Seconds(), "rows/cpu-s")
					b.ReportMetric(float64(total)/float64(b.N)/float64(yardstick), "cpu/log")
				})
			}
		})
	}
}

func shopLog(b *testing.B, orders int) *pgxpool.Pool {
	b.Helper()
	pool, url := dbtest.NewURL(b)
	clitest.InDatabase(b, url, `select leat_core.declare_channel('shop', 'exchange', 'fanout', '{}', 'test');
		select leat_core.declare_channel(n, 'queue', 'standard', '{}', 'test') from unnest('{billing,shipping,mail,invoices}'::text[]) n`)
	_, err := pool.Exec(b.Context(), shopSQL, orders)
	require.NoError(b, err)
	clitest.InDatabase(b, url, `select setval('leat.position_seq', max(position)) from leat.events`)
	clitest.InDatabase(b, url, `vacuum analyze leat.events`)
	return pool
}

func postForCSV(b *testing.B, to io.Writer, url, body string) {
	b.Helper()
	request, err := http.NewRequestWithContext(b.Context(), http.MethodPost, url, strings.NewReader(body))
	require.NoError(b, err)
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Accept", "text/csv")
	response, err := http.DefaultClient.Do(request)
	require.NoError(b, err)
	defer response.Body.Close()
	_, err = io.Copy(to, response.Body)
	require.NoError(b, err)
}

// cpuOfExport returns the CPU time that this process and PostgreSQL spend on an export, and the number of its lines.
func cpuOfExport(b *testing.B, pool *pgxpool.Pool, export func(io.Writer)) (cpu time.Duration, lines int) {
	b.Helper()
	out := &lineCounter{Writer: io.Discard}
	backends, process := backendsCPU(b, pool), processCPU(b)
	export(out)
	cpu = processCPU(b) - process
	for pid, used := range backendsCPU(b, pool) {
		cpu += used - backends[pid]
	}
	return cpu, out.lines
}

// backendsCPU returns the CPU time of each PostgreSQL backend of a database.
func backendsCPU(b *testing.B, pool *pgxpool.Pool) map[int]time.Duration {
	b.Helper()
	rows, _ := pool.Query(b.Context(), `select pid from pg_stat_activity where datname = current_database() and backend_type = 'client backend'`)
	pids, err := pgx.CollectRows(rows, pgx.RowTo[int])
	require.NoError(b, err)
	times := map[int]time.Duration{}
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid))
		if err != nil { // it has just ended
			continue
		}
		var used time.Duration
		_, err = fmt.Sscan(string(stat), &used)
		require.NoError(b, err)
		times[pid] = used
	}
	return times
}
