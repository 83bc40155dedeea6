package outbox

import (
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

func texts(t *testing.T, db *pgxpool.Pool, sql string) []string {
	t.Helper()
	rows, _ := db.Query(t.Context(), sql)
	all, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	return all
}

// errorOf runs a statement in a transaction that is rolled back.
func errorOf(t *testing.T, db *pgxpool.Pool, sql string) *pgconn.PgError {
	t.Helper()
	tx, err := db.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), sql)
	require.NoError(t, tx.Rollback(t.Context()))
	refusal, ok := errors.AsType[*pgconn.PgError](err)
	require.True(t, ok, "%s: %v", sql, err)
	return refusal
}

func TestFunctionsAreLikeTheBrokers(t *testing.T) {
	t.Parallel()
	a, broker := newApp(t, dbtest.NewEmpty(t), ""), dbtest.Borrow(t)
	const signaturesSQL = `select concat_ws(' ', proname, pg_get_function_arguments(oid), pg_get_function_result(oid))
		from pg_proc where pronamespace = 'leat'::regnamespace and proname <> 'outbox_send'`
	signatures := texts(t, a.db, signaturesSQL)
	require.Len(t, signatures, 5)
	require.Subset(t, texts(t, broker, signaturesSQL), signatures)

	for _, call := range []string{
		`publish('q', null::text)`, `publish('q', '{}'::jsonb)`, `publish('q', 1)`, `publish('q', '\x00 ff')`,
		`publish('q', '1', repeat('ä', 128))`, `publish('q', '1', content_type => '')`, `publish('q', '1', dedup_id => repeat('x', 256))`,
		`publish('q', '1', headers => '[]')`, `publish('q', '1', headers => jsonb_build_object('a', repeat('x', 32768)))`,
		`publish('q', '1', headers => (repeat('{"a":', 33) || '1' || repeat('}', 33))::jsonb)`,
		`publish('q', '1', priority => 256::smallint)`, `publish('q', '1', deliver_at => 'infinity')`,
		`publish('q', '1', deliver_at => now() - interval '25h')`, `publish('q', '1', expires_at => now())`,
		`publish('q', '1', deliver_at => now() + interval '2h', expires_at => now() + interval '1h')`,
		`publish('q', '1', caused_by => '{0}')`, `publish('q', '1', caused_by => '{1,null}')`,
		`publish('q', '1', caused_by => array_fill(1::bigint, '{101}'))`,
		`publish_batch('q', '{}'::text[])`, `publish_batch('q', '{1}'::text[], '{a,b}')`, `publish_batch('q', '{{1}}'::text[])`,
		`publish_batch('q', '{1}'::jsonb[])`, `publish_batch('q', '{1}'::text[], actor => E'a\nb')`,
		`publish('q', '1') from set_config('leat.client', repeat('x', 256), true)`,
	} {
		got := errorOf(t, a.db, "select leat."+call)
		want := errorOf(t, broker, `select leat_core.declare_channel('q', 'exchange', 'fanout', '{}', 'test'); select leat.`+call)
		assert.Equal(t, []string{want.Code, want.ColumnName}, []string{got.Code, got.ColumnName}, call)
		assert.Contains(t, want.Message, got.Message, call)
	}

	// The HTTP API is stricter than the broker's SQL function, and the function has no channels to look up.
	for call, field := range map[string]string{
		`publish('q', repeat('x', 1048577))`: "payload", `publish('q', '1', headers => '{"a":[1e309]}')`: "headers",
		`publish('q', '1', headers => '{"a":1e-330}')`: "headers", `publish(null, '1')`: "channel", `publish(' q', '1')`: "channel",
		`publish(E'a\nb', '1')`: "channel", `publish(repeat('q', 256), '1')`: "channel", `publish('leat-outbox.shop', '1')`: "channel",
	} {
		got := errorOf(t, a.db, "select leat."+call)
		assert.Equal(t, []string{"LE003", field}, []string{got.Code, got.ColumnName}, call)
	}
	for _, call := range []string{`cancel('q', 'k')`, `append_message('s', 'k', '1', 0)`, `append_messages('s', 'k', '{1}'::text[])`} {
		got := errorOf(t, a.db, "select leat."+call)
		assert.Equal(t, "0A000", got.Code, call)
		assert.Contains(t, got.Message, "An outbox cannot", call)
	}
}

func TestMigration(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), "")
	a.publish("q", "1")
	publishing := a.begin()
	a.publishIn(publishing, "q", "2")
	a.exec("set local lock_timeout = '10s';" + SQL)
	require.NoError(t, publishing.Commit(t.Context()))
	require.EqualValues(t, 2, a.status().Waiting, "applying it again keeps the rows, and waits for no publisher")

	require.Equal(t, []string{
		"outbox: id bigint, channel text, xid xid8, created_at timestamp with time zone, size integer, payload bytea, routing_key text, " +
			"headers jsonb, content_type text, priority smallint, deliver_at timestamp with time zone, expires_at timestamp with time zone, " +
			"dedup_id text, caused_by bigint[], client text",
		"outbox_progress: number bigint, name text, version bigint, last_token text, forwarded bigint, expired bigint, token text, parts json, " +
			"written_at timestamp with time zone",
		"outbox_refusals: channel text, id bigint, error text, attempts integer, refused_at timestamp with time zone, retry_at timestamp with time zone",
		"outbox_set_aside: id bigint, channel text, xid xid8, created_at timestamp with time zone, size integer, payload bytea, routing_key text, " +
			"headers jsonb, content_type text, priority smallint, deliver_at timestamp with time zone, expires_at timestamp with time zone, " +
			"dedup_id text, caused_by bigint[], client text",
		"outbox_state: format integer, failing boolean, error text, failed_at timestamp with time zone, duplicates bigint, unroutable bigint",
	}, texts(t, a.db, `select c.relname || ': ' || string_agg(a.attname || ' ' || a.atttypid::regtype, ', ' order by a.attnum)
		from pg_class c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0
		where c.relnamespace = 'leat'::regnamespace and c.relkind = 'r' group by c.relname order by c.relname`),
		"applications have these tables: a change needs a step that upgrades them")

	a.exec(`update leat.outbox_state set format = format + 1`)
	require.Contains(t, errorOf(t, a.db, SQL).Message, "newer release")
	_, err := ReadStatus(t.Context(), dbtest.URL(a.db))
	require.ErrorContains(t, err, "upgrade leat")

	a.exec(`drop schema leat cascade`)
	require.ErrorContains(t, Run(t.Context(), Config{From: dbtest.URL(a.db)}), "has no outbox: apply the migration")
}

func TestMigrationChangesNothingInTheBrokersDatabase(t *testing.T) {
	t.Parallel()
	_, url := dbtest.BorrowURL(t)
	config, err := pgx.ParseConfig(url)
	require.NoError(t, err)
	var notice string
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { notice = n.Message }
	conn, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), "begin read only;"+SQL+"commit")
	require.NoError(t, err)
	require.Contains(t, notice, "Nothing was changed")
	require.ErrorContains(t, Run(t.Context(), Config{From: url}), "needs no outbox and no forwarder")
}

func TestUpgradeOfAnOutboxLetsPublishersPass(t *testing.T) {
	t.Parallel()
	a := newApp(t, dbtest.NewEmpty(t), "")
	a.exec(`drop table leat.outbox_set_aside`)
	open := a.begin()
	a.publishIn(open, "q", "1")
	migrated := make(chan error, 1)
	go func() {
		_, err := a.db.Exec(t.Context(), SQL)
		migrated <- err
	}()
	require.Eventually(t, func() bool {
		return len(texts(t, a.db, `select mode from pg_locks l join pg_database d on d.oid = l.database
			where d.datname = current_database() and l.relation = 'leat.outbox'::regclass and not l.granted`)) > 0
	}, timeout, 5*time.Millisecond)
	a.publish("q", "2")
	require.NoError(t, open.Commit(t.Context()))
	require.NoError(t, <-migrated)
	require.EqualValues(t, 2, a.status().Waiting)
}
