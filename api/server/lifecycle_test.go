package server_test

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/url"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api/access"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/archive"
	"leat/eventstore/evidence"
	"leat/migrations/dbtest"
)

const kindsSQL = `select coalesce(string_agg(kind::text, ' ' order by position), '') from leat.events`

func queryText(t *testing.T, pool *pgxpool.Pool, sql string) (text string) {
	t.Helper()
	require.NoError(t, pool.QueryRow(t.Context(), sql).Scan(&text))
	return text
}

func run(t *testing.T, pool *pgxpool.Pool, sql string) {
	t.Helper()
	_, err := pool.Exec(t.Context(), sql)
	require.NoError(t, err)
}

func awaitText(t *testing.T, pool *pgxpool.Pool, want, sql string) {
	t.Helper()
	require.Eventually(t, func() bool { return queryText(t, pool, sql) == want }, time.Minute, 10*time.Millisecond, sql)
}

func newSigningKey(t *testing.T) (file, public string) {
	t.Helper()
	key, err := evidence.NewKey("leat")
	require.NoError(t, err)
	file = filepath.Join(t.TempDir(), "signing.key")
	require.NoError(t, evidence.Keys{key}.Create(file))
	return file, evidence.Keys{key}.Public()[0]
}

func requireLive(t *testing.T, b *servertest.Broker) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, b.URL+"/livez", nil)
	require.NoError(t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, http.StatusOK, response.StatusCode)
}

// The events have exactly these fields, so that no secret gets in unnoticed.
func TestStartAndStopAreRecorded(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	keyFile, publicKey := newSigningKey(t)
	dir := t.TempDir()
	issuer, err := url.Parse(servertest.Start(t, server.Config{}).URL + "/realm") // any server will do: it may answer 404
	require.NoError(t, err)
	shown := issuer.String()
	issuer.User = url.UserPassword("leat", "s3cr3t")
	servertest.Start(t, server.Config{
		DatabaseURL: dbtest.URL(pool), Version: "1.2.3", Retention: 168 * time.Hour, Archive: dir, SigningKey: keyFile, Issuer: access.Issuer{URL: issuer.String()},
	}).Stop()
	servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool), Archive: server.ArchiveOff, StatsRetention: time.Hour}).Stop()

	require.Equal(t, "broker.started broker.stopped broker.started broker.stopped", queryText(t, pool, kindsSQL))
	want, err := json.Marshal([]map[string]any{
		{
			"version": "1.2.3", "retention": "168h0m0s", "retentionArchived": false, "statsRetention": "9600h0m0s", "archive": dir, "archiveInterval": "1h0m0s",
			"seal": "1m0s", "signingKeys": []string{publicKey},
			"authentication": map[string]any{"required": false, "tls": false, "clientCertificates": false, "oidcIssuer": shown},
		},
		{"version": "1.2.3"},
		{
			"version": "dev", "retention": "0s", "retentionArchived": false, "statsRetention": "1h0m0s", "archive": "off", "seal": "0s",
			"authentication": map[string]any{"required": false, "tls": false, "clientCertificates": false},
		},
		{"version": "dev"},
	})
	require.NoError(t, err)
	require.JSONEq(t, string(want), queryText(t, pool, `select jsonb_agg(data - 'broker' order by position)::text from leat.events`))
	require.Equal(t, "{2,2}", queryText(t, pool, `select array_agg(n)::text from (select count(data ->> 'broker') as n from leat.events group by data ->> 'broker') b`))
}

// A broker serves and stops although its database refuses the events, or does not answer. The start is recorded when it can be.
func TestLifecycleEventsHoldNothingUp(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]string{
		"full":      `raise disk_full`,
		"read-only": `raise read_only_sql_transaction`,
		"silent":    `perform pg_advisory_xact_lock_shared(7)`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool := dbtest.NewYoung(t)
			conn, err := pool.Acquire(t.Context())
			require.NoError(t, err)
			defer conn.Release()
			set := func(sql string) {
				_, err := conn.Exec(t.Context(), sql)
				require.NoError(t, err)
			}
			const fail, heal = `update public.fault set active = true; select pg_advisory_lock(7)`, `update public.fault set active = false; select pg_advisory_unlock(7)`
			set(`create table public.fault as select false as active;
				create function public.fail() returns trigger language plpgsql security definer as $$
				begin if (select active from public.fault) then ` + fault + `; end if; return new; end $$;
				create trigger fail before insert on leat.events for each row execute function public.fail()`)
			set(fail)
			b := servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool)})
			requireLive(t, b)
			require.Empty(t, queryText(t, pool, kindsSQL))
			set(heal)
			awaitText(t, pool, "broker.started", kindsSQL)
			require.Regexp(t, `^[1-9]\w*s$`, queryText(t, pool, `select coalesce(data ->> 'delay', '') from leat.events`))
			set(fail)
			b.Stop()
			require.Equal(t, "broker.started", queryText(t, pool, kindsSQL))
		})
	}
}

// A database on which brokers have only started and stopped can be restored into, whatever their settings were.
func TestRestoreAfterABrokerRan(t *testing.T) {
	t.Parallel()
	source, dir := dbtest.NewYoung(t), t.TempDir()
	run(t, source, `select leat.make_partitions(); select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'); select leat.publish('q', 'x')`)
	b := servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(source), Archive: dir})
	b.RunTask("archive")
	b.Stop()

	target, unusedDir := dbtest.NewYoung(t), t.TempDir()
	keyFile, _ := newSigningKey(t)
	for range 2 {
		b = servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(target), SigningKey: keyFile, Seal: 1, Retention: 1, Partition: 1, Archive: unusedDir})
		for _, task := range []string{"partitions", "seals", "archive", "retention", "snapshots"} {
			b.RunTask(task)
		}
		awaitText(t, target, "true", `select coalesce(min(position) >= (select max(position) from leat.events), false)::text from leat.projections`)
		b.Stop()
	}
	require.Equal(t, "broker.started broker.stopped broker.started broker.stopped", queryText(t, target, kindsSQL))
	require.NoFileExists(t, filepath.Join(unusedDir, "manifest.json"))

	restore := func() error {
		config := server.Config{DatabaseURL: dbtest.URL(target), Data: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}
		_, err := server.Restore(t.Context(), config, archive.RestoreConfig{Dir: dir})
		return err
	}
	require.NoError(t, restore())
	require.Regexp(t, `^channel.declared message.published broker.started (log.sealed )?log.restored$`, queryText(t, target, kindsSQL))
	b = servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(target)})
	awaitText(t, target, "1", `select coalesce(sum(published), 0)::text from leat.channel_minutes`)
	b.Stop()
	require.ErrorContains(t, restore(), "not empty")
}
