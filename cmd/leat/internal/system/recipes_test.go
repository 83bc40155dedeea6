package system

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/pgserver"
)

// ownServer starts a PostgreSQL for one test, whose recipes may create roles and databases with fixed names.
func (o *operator) ownServer() *pgserver.Server {
	server, err := pgserver.Start(o.Context(), pgserver.Config{
		DataDir: o.path("server"), Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"fsync": "off"},
	})
	require.NoError(o, err)
	o.Cleanup(func() { require.NoError(o, server.Stop(context.Background())) })
	o.run("mkdir data; leat signing-key create data/signing.key")
	return server
}

// deploy starts a server with the database and the roles of deployment.md, and migrates it with a program. It exports the URLs
// of the administrator and the owner as ADMIN and OWNER, and the server's address as SERVER.
func (o *operator) deploy(program string) {
	o.export("ADMIN=" + o.ownServer().URL())
	o.export("SERVER=127.0.0.1:" + o.run(`psql "$ADMIN" -Atc 'show port'`))
	o.run(strings.Replace(recipe(o.T, "deployment.md", "create role team_owner"), "bin/leat", program, 1) + `echo "$OWNER" >owner.url`)
	o.export("OWNER=" + o.run("cat owner.url"))
}

// restoreOnServer restores the manual's dump beside its original, and exports the administrator's URL of it as RESTORED.
func (o *operator) restoreOnServer(owner string) {
	o.export("ROLE="+owner, "RESTORED="+o.run(`echo "$ADMIN&dbname=restored"`))
	o.run(recipe(o.T, "backup.md", "pg_restore --exit-on-error"))
	o.run(`psql "$RESTORED" -Atc "select encode(key, 'hex') from leat.pseudonym_key" | cmp - data/keys/pseudonym.key`)
}

// The brokers have the role of deployment.md, and an application has a table of its own in their database.
func TestRecipeReplaceProduction(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.deploy("leat")
	broker := o.serve(`leat serve --database-url "postgres://team:second-secret@$SERVER/team" --signing-key data/signing.key`)
	o.openShop()
	o.run("leat channel declare people; leat publish people Eve --key eve; leat archive --to nightly")
	backup := recipe(t, "backup.md", "DATABASE=$OWNER")
	o.run(backup + "cp data/signing.key data/keys/")
	o.run(recipe(t, "deployment.md", "create role shop") + `psql "postgres://shop:third-secret@$SERVER/team" -c 'create table carts as select 7'`)
	require.Contains(t, o.fails(backup), "permission denied for table carts")
	o.run(`psql "$ADMIN" -c '` + recipe(t, "backup.md", "pg_read_all_data") + "'\n" + backup)
	lost := o.run("leat publish people Bob --field messageId")
	o.run("leat erase --key eve --yes")
	broker.Stop(syscall.SIGTERM)

	o.restoreOnServer("team_owner")
	const serve = `leat serve --database-url "postgres://team:second-secret@$SERVER/restored"`
	broker = o.serve(serve + " --signing-key data/keys/signing.key --copy")
	require.Contains(t, o.fails("leat archive --to nightly"), "takeover")
	o.run(recipe(t, "backup.md", "--takeover"))
	broker.Stop(syscall.SIGTERM)
	require.NotContains(t, o.serve(serve+" --signing-key data/keys/signing.key").Log(), "signs nothing")
	require.Contains(t, o.run("leat peek people"), "Eve")
	o.run("leat erase --key eve --archive nightly --yes")

	o.trade()
	require.NotContains(t, o.run("leat peek people; leat archive --to nightly; leat log --archive nightly"), "Eve")
	o.run(`test "$(leat publish people Bob --field messageId)" -gt ` + lost)
	require.Equal(t, "7", o.run(`psql "postgres://shop:third-secret@$SERVER/restored" -Atc "select carts.* from carts, leat.publish('people', '1')"`))

	require.Contains(t, o.serve(serve).Log(), "signs nothing")
	verdicts, _ := o.paste("leat doctor") // it objects to fsync = off
	require.Regexp(t, "evidence +notice: .*signs nothing", verdicts)
}

// The server of deployment.md is lost with its roles, and only the backup is left.
func TestRecipeRestoreOnNewServer(t *testing.T) {
	t.Parallel()
	lost := newOperator(t)
	lost.deploy("leat")
	broker := lost.serve(`leat serve --database-url "postgres://team:second-secret@$SERVER/team"`)
	lost.openShop()
	broker.Stop(syscall.SIGTERM)
	lost.run(recipe(t, "backup.md", "DATABASE=$OWNER"))

	o := newOperator(t)
	o.export("ADMIN="+o.ownServer().URL(), "LEAT_TOKEN="+lost.run("echo $LEAT_TOKEN"))
	o.export("SERVER=127.0.0.1:" + o.run(`psql "$ADMIN" -Atc 'show port'`))
	o.run("cp -r " + lost.path("data/leat.dump") + " " + lost.path("data/keys") + " data/")
	o.run(recipe(t, "backup.md", "create role leat_team_broker"))
	o.restoreOnServer("team_owner")
	o.serve(`leat serve --database-url "postgres://team:second-secret@$SERVER/restored" --copy`)
	o.run(recipe(t, "backup.md", "--takeover"))
	o.trade()
	require.Equal(t, "t", o.run(`psql "$RESTORED" -Atc "select has_function_privilege('team_owner', 'pg_stat_file(text, boolean)', 'execute')"`))
}

func TestRecipeUpgradeAndDowngrade(t *testing.T) {
	t.Parallel()
	last := filepath.Join(lastRelease(t), "leat")

	t.Run("own server", func(t *testing.T) {
		t.Parallel()
		o := newOperator(t)
		url := o.ownServer().URL()
		o.export("ADMIN="+url, "OWNER="+url)
		const database = `env LEAT_DATABASE_URL="$OWNER" `
		o.serve(database + last + " serve")
		o.openShop()
		o.run(recipe(t, "backup.md", "DATABASE=$OWNER"))
		o.run(database + recipe(t, "upgrade.md", "--dry-run"))
		require.Contains(t, o.fails(database+"leat verify"), "belongs to an earlier release")
		require.Contains(t, o.fails(database+"leat rebuild"), "belongs to an earlier release")
		o.trade() // the old broker still serves
		o.serve(database + "leat serve")
		o.trade()

		o.restoreOnServer("leat")
		o.serve(last + ` serve --database-url "$RESTORED" --copy`)
		o.trade()
	})
	t.Run("embedded", func(t *testing.T) {
		t.Parallel()
		o := newOperator(t)
		broker := o.serve(last + " serve")
		o.openShop()
		broker.Stop(syscall.SIGTERM)
		keepCopy := recipe(t, "upgrade.md", "cp -a")
		o.run(keepCopy)
		o.fails(keepCopy) // at the next upgrade, the old copy must not pass for a new one
		o.serve("leat serve")
		o.trade()
		o.serve(last + " " + recipe(t, "upgrade.md", "--data data.old"))
		o.run(recipe(t, "backup.md", "--takeover"))
		o.trade()
	})
}

func TestRecipesForAccess(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	server := o.ownServer()
	clitest.WriteFile(t, o.path("url"), server.TCPURL())
	o.serve("leat serve --database-url file:url")
	o.openShop()
	sql := func(statements string) string { return clitest.InDatabase(t, server.URL(), statements) }

	// Database roles
	sql("create role shop; create role billing; create role anna; create role compliance;" + recipe(t, "postgresql.md", "grant leat_publisher"))
	o.run("leat channel declare mails")
	sql(`set role shop; select leat.publish('mails', '1')`)
	require.Equal(t, "1", sql(`set role billing; select count(*) from leat.poll('mails', 1)`))
	sql(`grant execute on function leat.cancel to shop; set role shop; select leat.cancel('mails', 'ann')`)

	// Rotating the password
	_, host, _ := strings.Cut(server.TCPURL(), "@")
	clitest.WriteFile(t, o.path("url"), "postgres://leat:renewed@"+host)
	o.trade()
	sql(strings.Replace(recipe(t, "postgresql.md", "alter role leat password"), "…", "renewed", 1))
	sql(`select count(pg_terminate_backend(pid, 60000)) from pg_stat_activity where client_addr is not null`)
	o.run("leat ready --wait 1m")

	// Lost administrator credentials
	o.export("LEAT_TOKEN=")
	o.run("export LEAT_DATABASE_URL=file:url\n" + recipe(t, "access.md", "leat token recover") + "echo $LEAT_TOKEN >token")
	o.export("LEAT_TOKEN=" + o.run("cat token"))
	o.run("leat rebuild; leat archive --to nightly; leat restore --archive nightly --data restored")
	o.trade()
}

func TestRecipeContinuousArchive(t *testing.T) {
	bucket := "'" + startS3(t).prefix(t).url + "'"
	o := newOperator(t)
	o.export("LEAT_ARCHIVE_INTERVAL=1s")
	broker := o.serve(strings.Replace(recipe(t, "archives.md", "s3://acme-audit/leat"), "s3://acme-audit/leat", bucket, 1))
	o.openShop()
	require.Eventually(t, func() bool {
		found, _ := o.paste("leat log --kind message.published --archive " + bucket)
		return strings.Contains(found, "orders")
	}, timeout, time.Second)
	broker.Stop(syscall.SIGTERM)
	o.serve("leat serve " + recipe(t, "archives.md", "--archive off"))
	o.trade()

	o.run("leat restore --data restored --archive " + bucket)
	o.export("LEAT_TOKEN=" + o.run("cat restored/admin.token"))
	o.serve("leat serve --data restored")
	o.trade()
}
