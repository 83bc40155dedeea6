package system

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestUpgradeCrashedDataFolder(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		folder := clitest.DataFolder(t)
		old := serveRelease(t, program, "--data", folder)
		data := old.fill()
		last, hasHome := old.SQL(`select max(position) from leat.events`), old.SQL(`select to_regclass('leat.home')`) != ""
		unlogged := old.SQL(`select relpersistence from pg_class where oid = 'leat.queue_runs'::regclass`) == "u"
		old.SQL(`create table carts ()`)
		handedOver := "carts outbox outbox_offset_seq"
		if old.SQL(`select pg_has_role(oid, 'leat', 'member') from pg_roles where rolname = 'leat_application'`) == "f" {
			handedOver = "" // the login for applications is no superuser, so these tables are an operator's
		}
		clitest.KillEverything(t, old.Process, folder)

		broker := serveProcess(t, "--data", folder)
		if unlogged { // this release's deliveries were not durable, so the crash may have lost some
			require.Equal(t, "t", broker.SQL(`select last_value > 65536 from leat.position_seq`), "their receipts are not issued again")
			if hasHome {
				require.Equal(t, "t", broker.SQL(`select unrecorded >= `+last+` from leat.home`), "their messages count as redelivered")
			}
		}
		require.Equal(t, "p", broker.SQL(`select relpersistence from pg_class where oid = 'leat.queue_runs'::regclass`))
		require.Equal(t, handedOver, broker.SQL(ownedByApplicationsSQL))
		require.Equal(t, "f", broker.SQL(`select pg_has_role('leat_application', 'leat', 'member')`))
		data.check(broker)
	})
}

// applicationSQL creates an application's own views and functions on top of Leat's, with the grants that earlier
// releases document. Roles are server-wide, so it uses the built-in pg_monitor instead of creating one. One function is
// in schema leat, which is the database role's default schema when Leat runs from a data folder.
const applicationSQL = `
grant usage on schema leat to pg_monitor;
grant select, insert, update, delete on all tables in schema leat to pg_monitor;
do $$ begin if to_regnamespace('leat_core') is not null then grant execute on function leat.publish, leat.poll to pg_monitor; end if; end $$;
create view public.failures as select * from leat.dead_letters;
create materialized view public.backlog as select count(*) from leat.queue_messages join leat.channels on name = channel and deleted_at is null;
create function public.enqueue(body bytea) returns bigint begin atomic select leat.publish('new', body); end;
create function leat.dequeue() returns text begin atomic select convert_from(payload, 'UTF8') from leat.poll('new', 1); end;`

// TestUpgradeDatabase is the one test that runs on every release, so it has every kind of stored data. For formatReleases, which lack
// several kinds, the other upgrade tests take the place of useFolder.
func TestUpgradeDatabase(t *testing.T) {
	t.Parallel()
	forReleases(t, allReleases(t), func(t *testing.T, program string) {
		version := path.Base(t.Name())
		tables, withRows := upgradeBesideOldBroker(t, program)
		if slices.Index(allReleases(t), version) < slices.Index(allReleases(t), "1.4.0") {
			return
		}
		folder := useFolder(t, program)
		folder.check(t)
		if version == lastVersion(t) {
			requireEveryKind(t, tables, slices.Concat(withRows, folder.tables))
		}
	})
}

// upgradeBesideOldBroker fills a database, restores its archive, and upgrades it while the release's broker runs. It returns the
// release's tables, and those of them that had rows.
func upgradeBesideOldBroker(t *testing.T, program string) (tables, withRows []string) {
	url := dbtest.URL(dbtest.NewEmpty(t))
	old := serveRelease(t, program, "--database-url", url)
	data := old.fill()
	tables, withRows = strings.Fields(old.SQL(durableTablesSQL)), tablesWithRows(old.Process)
	restored, notes := restoreArchive(t, data.archive)
	logsProgress := old.SQL(`select to_regclass('leat.archive_restore')`) != "" // formats 1 and 2 do not log relay progress
	require.Equal(t, !logsProgress, strings.Contains(notes, "These relays start again at the first row"), notes)
	onRestored := serveProcess(t, "--database-url", restored)
	data.checkState(onRestored, "epoch")
	onRestored.Stop(syscall.SIGTERM)

	old.SQL(applicationSQL)
	application := old.SQL(`select application_name from pg_stat_activity where datname = current_database() and application_name ~ '^leat(/|$)'`)

	before := old.SQL(schemaLinesSQL)
	if old.SQL(`select 1 from pg_proc where proname = 'redrive_all'`) != "" {
		old.SQL(`create view public.redriven as select * from leat.redrive_all('a', 'b')`)
		for _, dryRun := range []string{"--dry-run=true", "--dry-run=false"} {
			require.Contains(t, command(t.Context(), "", "migrate", dryRun, "--database-url", url).Errs, "view public.redriven depends on leat.redrive_all(")
		}
		old.SQL(`drop view public.redriven`)
	}
	planned := command(t.Context(), "", "migrate", "--dry-run", "--database-url", url)
	require.Equal(t, exitOK, planned.Code, planned.Errs)
	if strings.Contains(planned.Out, "would go from") { // no migration is planned if the old release already has the current schema
		require.Regexp(t, `(?s)\.sql\n.*tables would be locked.* leat\.events`, planned.Out)
	}
	refused := filepath.Join(t.TempDir(), "refused.yml")
	clitest.WriteFile(t, refused, `channels: {jobs: {kind: stream}}`)
	require.Contains(t, command(t.Context(), "", clitest.ServeArgs("--database-url", url, "--config", refused)...).Errs, "channels.jobs.kind")
	killUpgrade(t, url)
	require.Equal(t, before, old.SQL(schemaLinesSQL))
	old.cli("verify")

	const versionSQL, digestSQL = `select max(version_id) from leat.schema_versions`, `select digest from leat.sql_functions`
	version, digest := old.SQL(versionSQL), old.SQL(digestSQL)
	broker := serveProcess(t, "--database-url", url)
	if broker.SQL(digestSQL) != digest {
		require.NotEqual(t, version, broker.SQL(versionSQL), "the functions differ from the release: add a migration, so that it cannot restore its own")
		requireRefusedAtOnce(t, url, application)
		requireFenced(t, old, url)
	}
	fresh := clitest.InDatabase(t, dbtest.URL(dbtest.New(t)), schemaLinesSQL)
	require.Equal(t, fresh, broker.SQL(schemaLinesSQL))
	data.check(broker)

	require.Equal(t, "3", broker.SQL(`refresh materialized view backlog; select count(*) from failures where died_at is not null`))
	require.Equal(t, "t", broker.SQL(`select count = (select count(*) from leat.queue_messages) from backlog`))
	require.Equal(t, "3", broker.SQL(`set role pg_monitor; select public.enqueue('7'); select count(*) from leat.dead_letters`))
	require.Equal(t, "7", broker.SQL(`set role pg_monitor; select leat.dequeue()`))
	broker.Stop(syscall.SIGTERM)

	restored, _ = restoreArchive(t, data.archive) // now with files of both releases, and an erasure
	verifyRestored(t, restored, "--expect", data.digest)
	return tables, withRows
}

// schemaLinesSQL describes tables, views and indexes, whatever the order of their columns.
const schemaLinesSQL = `
select string_agg(format('%s %s', c.relname, d.line), E'\n' order by c.relname, d.line)
from pg_class c
cross join lateral (
    select concat_ws(' ', c.relkind, c.relpersistence, c.reloptions, obj_description(c.oid, 'pg_class'), pg_get_indexdef(c.oid))
    union all
    select concat_ws(' ', attname, atttypid::regtype, attnotnull, attcollation, pg_get_expr(adbin, adrelid))
    from pg_attribute left join pg_attrdef on adrelid = attrelid and adnum = attnum
    where attrelid = c.oid and attnum > 0 and not attisdropped and c.relkind <> 'i'
    union all
    select conname || ' ' || pg_get_constraintdef(oid) from pg_constraint where conrelid = c.oid and contype <> 'n'
    union all
    select pg_get_triggerdef(oid) from pg_trigger where tgrelid = c.oid and not tgisinternal
) d (line)
where c.relnamespace = 'leat'::regnamespace and not c.relispartition`

// killUpgrade kills an upgrade that has changed all tables and functions, but has not committed.
func killUpgrade(t *testing.T, url string) {
	t.Helper()
	clitest.InDatabase(t, url, `create function public.stall() returns trigger language plpgsql as 'begin perform pg_sleep(3600); return new; end';
		create trigger stall before update on leat.sql_functions for each row execute function stall()`)
	upgrade := startProcess(t, "migrate", "--database-url", url)
	require.Eventually(t, func() bool {
		return upgrade.Ended() || clitest.InDatabase(t, url, `select 1 from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'`) != ""
	}, timeout, 100*time.Millisecond)
	if upgrade.Ended() { // nothing to migrate: the old release already has the current schema
		require.Equal(t, exitOK, upgrade.Wait())
	} else {
		upgrade.Stop(syscall.SIGKILL)
	}
	clitest.InDatabase(t, url, `drop function stall cascade`)
}

// requireRefusedAtOnce requires the database itself to reject a publish from an old broker's session. This simulates
// commands that were blocked by an upgrade's locks, and so run before their broker can notice the new schema.
func requireRefusedAtOnce(t *testing.T, url, application string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url+"&application_name="+application)
	require.NoError(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	_, err = conn.Exec(t.Context(), "-- commands.publish\nselect leat.publish('jobs', '1'::bytea)")
	require.ErrorContains(t, err, "A newer leat", "raise pgsession.SessionNumber, so that leat_core.fence refuses sessions named %q", application)
}

// requireFenced asserts that a broker which outlived an upgrade writes nothing, and cannot restart.
func requireFenced(t *testing.T, old releasedBroker, url string) {
	t.Helper()
	require.Eventually(t, func() bool {
		status, _ := old.Try("POST /v1/channels/shop/messages", `{"messages":[{"payload":"unroutable"}]}`)
		return status/100 != 2
	}, timeout, 100*time.Millisecond)
	for route, body := range map[string]string{
		"POST /v1/channels/jobs/messages":            `{"messages":[{"payload":1}]}`,
		"POST /v1/queues/parked/poll":                `{}`,
		"POST /v1/streams/prices/points/board/reset": `{"from":"earliest"}`,
		"PUT /v1/channels/stale":                     `{}`,
		"PUT /v1/schedules/stale":                    `{"cron":"* * * * *","channel":"jobs","payload":1}`,
		"DELETE /v1/relays/out":                      ``,
		"POST /v1/users":                             `{"name":"stale","role":"admin","token":true}`,
	} {
		status, response := old.Try(route, body)
		require.True(t, status == 0 || status == 404 || status >= 500, "%s: %d %s", route, status, response)
	}
	old.Stop(syscall.SIGKILL)
	restart := clitest.Start(t, old.program, os.Environ(), "migrate", "--database-url", url)
	require.NotEqual(t, exitOK, restart.Wait())
	require.Contains(t, restart.Log(), "run a newer leat")
}

func TestUpgradeStopsRunningBrokers(t *testing.T) {
	t.Parallel()
	broker := serveProcess(t, "--database-url", dbtest.URL(dbtest.New(t)))
	broker.SQL(`insert into leat.schema_versions (version_id, is_applied, checksum) values (9999, true, 'of a later release')`)
	require.NotEqual(t, exitOK, broker.Wait())
	require.Contains(t, broker.Log(), "schema version 9999")
}

func TestUpgradeKeepsUsersAndSchedules(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		url, dir, file := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir(), filepath.Join(t.TempDir(), "token")
		args := []string{"--database-url", url}
		if strings.Contains(outputOf(t, program, "serve", "--help"), "--durable-views") { // early releases store the views in two ways
			args = append(args, "--durable-views")
		}
		old := serveRelease(t, program, args...)
		old.Sendf("PUT /v1/channels/jobs", `{}`)
		old.Publishf("jobs", `{"payload":1}`)
		status, _ := old.Try("PUT /v1/schedules/yearly", `{"cron":"0 0 1 1 *","channel":"jobs","payload":"report"}`)
		hasUsers := status != 404 // format 1 has neither schedules nor users
		if hasUsers {
			require.NoError(t, os.WriteFile(file, []byte(old.cli("user", "create", "ann", "--role", "admin", "--token")), 0o600))
			old.Try("GET /v1/channels", "") // no token, so this logs an access.denied event
			old.cli("archive", "--to", dir, "--token-file", file)
		}
		broker := serveProcess(t, "--database-url", url)
		require.Equal(t, "p", clitest.InDatabase(t, url, `select string_agg(distinct relpersistence::text, '') from pg_class
			where relname in ('views_alive', 'queue_runs', 'lanes', 'queue_sizes')`))
		if !hasUsers {
			return
		}
		refused := command(t.Context(), "", "user", "create", "bob", "--token", "--url", old.URL, "--token-file", file)
		require.NotEqual(t, exitOK, refused.Code, "the old broker can still write")
		broker.Leat("verify", "--token-file", file)
		broker.Leat("rebuild", "--token-file", file)
		require.Contains(t, broker.Leat("schedule", "list", "-o", "json", "--token-file", file), "report")
		restored, notes := restoreArchive(t, dir, "--new-token-file", file)
		if clitest.InDatabase(t, restored, `select name from leat.schedules`) == "" {
			require.Contains(t, notes, "did not log the message: yearly.")
		}
		require.Contains(t, notes, "A new token of the administrator ann")
	})
}
