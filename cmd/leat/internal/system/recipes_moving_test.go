package system

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/parquet-go/parquet-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

const movingGuide = "../guides/moving.md"

// mover follows the guide "Moving in and out".
type mover struct {
	*operator
	old, database string // URLs of the old system's database and of Leat's
}

func newMover(t *testing.T) mover {
	t.Helper()
	m := mover{operator: newOperator(t), old: dbtest.URL(dbtest.NewEmpty(t))}
	_, m.database = dbtest.NewURL(t)
	m.export("OLD="+m.old, "DATABASE="+m.database)
	m.serve(`leat serve --projections=false --database-url "$DATABASE"`)
	return m
}

// peer returns the folder with the SQL files of another project.
func (m mover) peer(name string) string {
	m.Helper()
	cmd := exec.CommandContext(m.Context(), "../../../../.ci/peers", name)
	cmd.Stderr = os.Stderr
	folder, err := cmd.Output()
	if err != nil {
		dbtest.Missing(m, "moving from %s, because it could not be installed: %v", name, err)
	}
	return filepath.Join(strings.TrimSpace(string(folder)), name)
}

// interrupt runs commands, presses Ctrl-C when a query of the CLI has this result, and returns what they have printed on stderr.
func (m mover) interrupt(commands, query, result string) string {
	m.Helper()
	clitest.WriteFile(m, m.path("interrupted.sh"), commands)
	running := m.start("timeout 1h bash interrupted.sh") // timeout passes the signal on to all processes, as a terminal does
	require.Eventually(m, func() bool {
		got, _ := m.paste(query)
		return got == result
	}, timeout, 50*time.Millisecond, "%v", sight(running.Log))
	running.Stop(os.Interrupt)
	return running.Log()
}

// outlastDedupWindow returns when a channel has forgotten the dedupIds of all its messages.
func (m mover) outlastDedupWindow(channel string) {
	m.Helper()
	m.run("leat channel declare probe --dedup-window 1s; leat publish probe 1 --dedup-id probe")
	require.Eventually(m, func() bool {
		duplicate, _ := m.paste("leat publish probe 1 --dedup-id probe --field duplicate")
		return duplicate == "false"
	}, timeout, 200*time.Millisecond)
	require.Equal(m, "1s", m.run("leat channel show "+channel+" --field policy.dedupWindow"))
}

func TestRecipeMoveEvents(t *testing.T) {
	t.Parallel()
	m := newMover(t)
	m.run(`cat '` + m.peer("message-db") + `'/{schema,types,tables,functions,indexes}/*.sql | psql "$OLD" -Xq -v ON_ERROR_STOP=1`)
	clitest.InDatabase(t, m.old, `set search_path = message_store;
		select write_message(gen_random_uuid()::text, case when n % 11 = 0 then 'account:command-' else 'account-' end || n % 7 || '-x', 'Deposited',
			case when n > 1 then jsonb_build_object('type', 'cash', 'cents', n * 1e15 + 0.5, 'note', E'a\\b\n"é"') end,
			case when n % 2 = 0 then '{"id": "of the metadata"}'::jsonb end)
		from generate_series(1, 2420) n;
		update messages set time = timestamp '2019-03-30 12:00:00.123456' + global_position * interval '1 minute'`)
	clitest.WriteFile(t, m.path("events.sql"), recipe(t, movingGuide, "-- events.sql"))
	move := recipe(t, movingGuide, "--ndjson")
	m.export("PGTZ=Europe/Berlin")
	m.run("leat channel declare accounts --kind stream --versioned --dedup-window 1s")

	const stalls = "psql() { command psql \"$@\" | head -n 1500 >part; exec tail -n +1 -f part; }\n"
	said := m.interrupt(stalls+move, "leat channel show accounts --field stream.end", "1000")
	require.Contains(t, said, "leat: interrupted: ")
	m.outlastDedupWindow("accounts")
	require.Contains(t, m.run(move), "published 1200 messages")
	require.Contains(t, m.run(move), "the input has no lines")
	require.Contains(t, m.fails(strings.Replace(move, `"$MOVED"`, "2100", 1)), "version_conflict")

	// What comes out again equals Message DB's table, row by row.
	m.run(recipe(t, movingGuide, ">accounts.ndjson"))
	m.run(`psql "$OLD" -Xq -c 'create table exported (line jsonb)' -c "\copy exported from accounts.ndjson (format csv, quote e'\x01', delimiter e'\x02')"`)
	require.Equal(t, "2200 2200", clitest.InDatabase(t, m.old, `
		select count(*) || ' ' || count(m.id)
		from exported
		left join message_store.messages m on m.id = (line #>> '{headers,id}')::uuid
			and m.stream_name = 'account-' || (line ->> 'routingKey')
			and m.position + 1 = (line -> 'version')::bigint
			and m.time = (line #>> '{headers,occurredAt}')::timestamptz at time zone 'UTC'
			and m.type = line #>> '{payload,type}'
			and coalesce(m.data, 'null') = line #> '{payload,data}'
			and coalesce(m.metadata, 'null') = line #> '{headers,metadata}'`))

	m.run(recipe(t, movingGuide, "--format parquet"))
	var payloads []string
	for line := range strings.Lines(clitest.ReadFile(t, m.path("accounts.ndjson"))) {
		payloads = append(payloads, string(clitest.Decode[api.StreamMessage](t, []byte(line)).Bytes()))
	}
	require.Equal(t, payloads, publishedInParquet(t, m.path("export"), "accounts"))
}

// publishedInParquet reads the payloads of a channel from an archive, without Leat's own reader.
func publishedInParquet(t *testing.T, dir, channel string) (payloads []string) {
	t.Helper()
	type row struct {
		Kind    string `parquet:"kind"`
		Channel string `parquet:"channel,optional"`
		Payload []byte `parquet:"payload,optional"`
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.parquet"))
	require.NoError(t, err)
	for _, file := range files {
		rows, err := parquet.ReadFile[row](file)
		require.NoError(t, err)
		for _, r := range rows {
			if r.Channel == channel && r.Kind == "message.published" {
				payloads = append(payloads, string(r.Payload))
			}
		}
	}
	return payloads
}

// Of the jobs 1 to 1500, the first 1200 are overdue by up to seven weeks, and the others are due in the future.
const jobDueTimeSQL = `date_trunc('hour', now()) + (n - case when n <= 1200 then 1200 else 1198 end) * interval '1 hour'`

const riverJobsSQL = `
insert into river_job (id, kind, args, max_attempts, priority, state, scheduled_at)
select n, 'mail', jsonb_build_object('n', n), 25, 1 + n % 4,
       case when n % 5 = 0 then 'retryable' when n > 1200 then 'scheduled' else 'available' end::river_job_state, ` + jobDueTimeSQL + `
from generate_series(1, 1500) n;
insert into river_job (id, kind, args, max_attempts, state, finalized_at, queue)
values (2001, 'mail', '{}', 25, 'completed', now(), 'default'), (2002, 'mail', '{}', 25, 'cancelled', now(), 'default'),
       (2003, 'mail', '{}', 25, 'discarded', now(), 'default'), (2004, 'mail', '{}', 25, 'running', null, 'default'),
       (2005, 'mail', '{}', 25, 'pending', null, 'default'), (2006, 'mail', '{}', 25, 'available', null, 'other')`

// No package registry has pgmq's SQL, so this table has the columns that pgmq.create gives a queue.
const pgmqJobsSQL = `
create schema pgmq;
create table pgmq.q_jobs (msg_id bigint primary key, read_ct int, enqueued_at timestamptz, vt timestamptz not null, message jsonb, headers jsonb);
insert into pgmq.q_jobs (msg_id, vt, message, headers)
select n, ` + jobDueTimeSQL + `, jsonb_build_object('n', n), case when n % 2 = 0 then '{"kind": "mail"}'::jsonb end
from generate_series(1, 1500) n`

func TestRecipeMoveJobs(t *testing.T) {
	t.Parallel()
	fillRiver := func(m mover, database string) {
		m.run(`sed 's|/\* TEMPLATE: schema \*/||g' '` + m.peer("river") + `'/*.up.sql | psql -Xq -v ON_ERROR_STOP=1 '` + database + `'`)
		clitest.InDatabase(m, database, riverJobsSQL)
	}
	river := recipe(t, movingGuide, "-- river.sql")
	statement := regexp.MustCompile(`(?s)with moved.*batch;`)

	t.Run("River", func(t *testing.T) {
		t.Parallel()
		m := newMover(t)
		fillRiver(m, m.database)
		jobs := m.moveJobs(river, "select id, scheduled_at from river_job")
		require.Equal(t, "6", clitest.InDatabase(t, m.database, "select count(*) from river_job"))
		require.Equal(t, []string{"3", "0"}, []string{jobs[4]["priority"], jobs[3]["priority"]})
	})
	t.Run("River in another database", func(t *testing.T) {
		t.Parallel()
		m := newMover(t)
		fillRiver(m, m.old)
		copyTable := recipe(t, movingGuide, "river.tsv")
		m.run(copyTable)
		m.moveJobs(river, "select id, scheduled_at from river_job")
		clitest.InDatabase(t, m.old, `insert into river_job (id, kind, args, max_attempts) values (2007, 'too late for the copy', '{}', 25)`)
		require.Contains(t, m.fails(copyTable), "already exists")
		require.Equal(t, "6", clitest.InDatabase(t, m.database, "select count(*) from river_job"))

		deleteMoved := recipe(t, movingGuide, "moved.tsv")
		m.run(deleteMoved)
		m.run(deleteMoved)
		require.Equal(t, "2001 2002 2003 2004 2005 2006 2007", clitest.InDatabase(t, m.old, "select string_agg(id::text, ' ' order by id) from river_job"))
	})
	t.Run("pgmq", func(t *testing.T) {
		t.Parallel()
		m := newMover(t)
		clitest.InDatabase(t, m.database, pgmqJobsSQL)
		script := statement.ReplaceAllLiteralString(river, recipe(t, movingGuide, "pgmq.q_jobs"))
		m.moveJobs(script, "select msg_id, vt from pgmq.q_jobs")
	})
	t.Run("pgmq with groups", func(t *testing.T) {
		t.Parallel()
		m := newMover(t)
		// Jobs n and n + 1000 share a group, which is the default one for job 1. Of the first batch, only job 2 is due.
		clitest.InDatabase(t, m.database, pgmqJobsSQL+`;
			update pgmq.q_jobs
			set headers = case when msg_id % 1000 <> 1 then jsonb_build_object('x-pgmq-group', msg_id % 1000) end,
			    vt = case when msg_id = 2 or msg_id > 1000 then now() else now() + interval '1 hour' end`)
		clitest.WriteFile(t, m.path("river.sql"), statement.ReplaceAllLiteralString(river, recipe(t, movingGuide, "x-pgmq-group")))
		m.run(recipe(t, movingGuide, "--mode fifo"))
		require.Equal(t, "2\n1002", m.run("leat poll jobs -n 10 --field headers.oldId"))
	})
}

// moveJobs runs a script that is interrupted in its second batch, and then twice more. It checks that the jobs 1 to 1500 come
// out of Leat once each, with the due times that a query of the old table has listed, and returns their rows by old ID.
func (m mover) moveJobs(script, dueTimesSQL string) map[int]map[string]string {
	conn, err := pgx.Connect(m.Context(), m.database)
	require.NoError(m, err)
	defer conn.Close(m.Context())
	type job struct {
		ID  int
		Due time.Time
	}
	rows, _ := conn.Query(m.Context(), dueTimesSQL+" order by 1 limit 1500")
	before, err := pgx.CollectRows(rows, pgx.RowToStructByPos[job])
	require.NoError(m, err)

	clitest.WriteFile(m, m.path("river.sql"), script)
	move := recipe(m.T, movingGuide, "-f river.sql")
	m.run("leat channel declare jobs --dedup-window 1s")
	_, err = conn.Exec(m.Context(), "begin; select from ("+dueTimesSQL+") j (id) where id = 1100 for update")
	require.NoError(m, err)
	const waitsSQL = `select count(*) from pg_stat_activity where datname = current_database() and application_name = 'psql' and wait_event_type = 'Lock'`
	m.interrupt(move, `psql "$DATABASE" -XAtc "`+waitsSQL+`"`, "1")
	_, err = conn.Exec(m.Context(), "rollback")
	require.NoError(m, err)
	require.Equal(m, "1000", clitest.InDatabase(m, m.database, "select count(*) from leat.queue_messages where channel = 'jobs'"))
	m.outlastDedupWindow("jobs")
	m.run(move + move)

	after := m.exportJobs()
	require.Len(m, after, len(before))
	for _, j := range before {
		row := after[j.ID]
		require.JSONEq(m, fmt.Sprintf(`{"n": %d}`, j.ID), row["payload"])
		if j.ID <= 1200 {
			require.Equal(m, "ready", row["state"], j.ID)
		} else {
			require.Equal(m, "delayed "+j.Due.UTC().Format("2006-01-02T15:04:05.000000Z"), row["state"]+" "+row["dueAt"])
		}
	}
	return after
}

// exportJobs returns the cells of the guide's CSV export, by the job's old ID and the column.
func (m mover) exportJobs() map[int]map[string]string {
	m.run(recipe(m.T, movingGuide, ">jobs.csv"))
	table, err := csv.NewReader(strings.NewReader(strings.TrimPrefix(clitest.ReadFile(m, m.path("jobs.csv")), "\ufeff"))).ReadAll()
	require.NoError(m, err)
	jobs := map[int]map[string]string{}
	for _, cells := range table[1:] {
		row := map[string]string{}
		for i, column := range table[0] {
			row[column] = cells[i]
		}
		var headers struct{ OldID int }
		require.NoError(m, json.Unmarshal([]byte(row["headers"]), &headers))
		require.Nil(m, jobs[headers.OldID], "job %d has arrived twice", headers.OldID)
		jobs[headers.OldID] = row
	}
	return jobs
}
