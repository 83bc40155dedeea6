package system

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestRecipeMajorUpgrade(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	newer, err := exec.CommandContext(t.Context(), "../../../../.ci/postgres", "18").Output()
	if err != nil {
		dbtest.Missing(t, "there is no PostgreSQL 18: .ci/postgres 18 installs it")
	}
	o.export("NEW=" + strings.TrimSpace(string(newer)))
	broker := o.serve("leat serve")
	o.openShop()
	o.run(`leat archive --to nightly; psql "$(cat data/application.url)" -c 'create table carts as select 7'`)
	owner := *o
	if os.Geteuid() == 0 {
		info, err := os.Stat(o.path("data"))
		require.NoError(t, err)
		owner.account = &syscall.Credential{Uid: info.Sys().(*syscall.Stat_t).Uid, Gid: info.Sys().(*syscall.Stat_t).Gid}
	}
	steps := recipe(t, "../reference/postgresql.md", "pg_upgrade")

	owner.fails("OLD=" + o.programs + "\n" + steps) // the broker still runs
	o.trade()
	broker.Stop(syscall.SIGTERM)
	owner.fails("OLD=uninstalled\n" + steps)
	require.Contains(t, owner.run("OLD="+o.programs+"\n"+steps), "Upgrade Complete")
	require.NoFileExists(t, o.path("data/delete_old_cluster.sh"))

	broker = o.serve("env " + recipe(t, "../reference/postgresql.md", "LEAT_POSTGRES_BIN=") + " leat serve")
	o.run(recipe(t, "backup.md", "--takeover") + recipe(t, "../reference/postgresql.md", "rm -r data/"))
	require.Regexp(t, `^18\.`, o.sql("show server_version"))
	o.trade()
	o.run("leat archive --to nightly")
	require.Equal(t, "7", o.run(`psql "$(cat data/application.url)" -Atc 'table carts'`))

	broker.Stop(syscall.SIGTERM)
	o.run("rm -r data/pgdata")
	require.Contains(t, o.fails("leat serve"), "has lost its database")
	o.run("leat restore --archive nightly --data data")
	o.export("LEAT_TOKEN=" + o.run("cat data/admin.token"))
	o.serve("leat serve")
	o.trade()
}

func TestRecipeRestoreWithTheOriginalGone(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	broker := o.serve("leat serve")
	o.openShop()
	o.sql(`create role clerk`)
	o.run(`psql "$(cat data/application.url)" -c 'create table carts as select 7' -c 'grant select on carts to clerk'
		psql "$(cat data/application.url)" -c 'create policy own on carts to clerk using (true)'
		leat log key >auditor.pub; leat archive --to nightly`)
	const pseudonym = `select leat_core.pseudonym('ann')`
	known := o.sql(pseudonym)
	o.run(recipe(t, "backup.md", "pg_dump -Fc"))
	broker.Stop(syscall.SIGTERM)
	o.fails(recipe(t, "backup.md", "pg_dump -Fc")) // a failed backup has to leave the last one intact
	require.Equal(t, "600", o.run("stat -c %a data/leat.dump data/keys/* | sort -u"))
	o.run("mkdir saved; mv data/leat.dump data/keys saved; rm -r data; mv saved data")

	restore := recipe(t, "backup.md", "restore --dump")
	require.Regexp(t, `(?m)^Restored positions 1 to \d+, `, o.run(restore))
	require.Contains(t, o.fails(restore), "already has a database")
	broker = o.serve("leat serve --data data/recovered --copy")
	o.run(recipe(t, "backup.md", "--takeover"))
	broker.Stop(syscall.SIGTERM)
	o.serve("leat serve --data data/recovered")

	o.trade()
	require.Equal(t, known, o.sql(pseudonym))
	require.Equal(t, "{clerk}", o.sql(`select roles::text from pg_policies where tablename = 'carts'`))
	require.Contains(t, o.fails("LEAT_TOKEN= leat status"), "unauthenticated")
	require.Equal(t, "f", o.sql(`select has_function_privilege('public', 'leat_core.revoke_token'::regproc, 'execute')`))
	o.run(`LEAT_TOKEN=$(leat token recover --data data/recovered) leat user list`)
	o.run(`LEAT_TOKEN=$(cat data/recovered/admin.token) leat user list
		leat trace "$(leat publish orders 1 --field messageId)" --proof >proof.json; leat verify --proof proof.json --key auditor.pub
		leat archive --to nightly; leat verify --archive nightly`)
	require.Equal(t, "7", o.run(`psql "$(cat data/recovered/application.url)" -Atc "select carts.* from carts, leat.publish('orders', '1')"`))
	require.Equal(t, "carts", o.sql(ownedByApplicationsSQL))
}

func TestRestoreOfOddDumps(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	_, database := dbtest.NewURL(t)
	o.export("DATABASE=" + dumpable(database))
	o.serve(`leat serve --database-url "$DATABASE"`)
	o.openShop()
	o.run(`pg_dump -Fc -f good "$DATABASE"`)

	for script, says := range map[string]string{
		`head -c -200 good`:                       "is damaged",
		`true`:                                    "is damaged",
		`sed 's/$/\r/' good`:                      "is damaged",
		`(head -c11 good; head -c99 /dev/zero)`:   "is damaged", // pg_restore sees an empty dump
		`iconv -f latin1 -t utf-16 good`:          "UTF-16",
		`pg_dump "$DATABASE"`:                     "SQL script",
		`pg_dump "$DATABASE" | gzip`:              "SQL script",
		`printf '\xef\xbb\xbf--\n'`:               "SQL script",
		`pg_dump -Fc --schema-only "$DATABASE"`:   "lacks Leat's tables or their rows",
		`pg_dump -Fc "$DATABASE&dbname=postgres"`: "lacks Leat's tables or their rows",
	} {
		o.run("mkdir -p restored; " + script + " >restored/bad")
		require.Contains(t, o.fails("leat restore --dump restored/bad --data restored"), says, script)
		require.Equal(t, "bad", o.run("ls -A restored"), script)
	}

	// pg_restore accepts all of these.
	o.run(`leat channel declare notes; leat publish notes '"intact"'; leat log seal; psql "$DATABASE" -c 'select lo_create(0)'`)
	for _, script := range []string{
		`pg_dump -Fd -f bad "$DATABASE"; truncate -s 0 "$(ls -S bad/[0-9]*.gz | tail -n 1)"`,
		`pg_dump -Fd -f bad "$DATABASE"; truncate -c -s 0 bad/blobs*.toc`,
		`pg_dump -Fd -Z0 -f bad "$DATABASE"; sed -i 1q "$(ls -S bad/[0-9]*.dat | sed -n 1p)"`,
		`pg_dump -Ft "$DATABASE" | LC_ALL=C sed s/696e74616374/62726f6b656e/ >bad`, // the payload, in hexadecimal
	} {
		o.run("rm -rf bad; " + script)
		require.Contains(t, o.fails("leat restore --dump bad --data restored"), "is damaged", script)
		require.Equal(t, "bad", o.run("ls -A restored"), script)
	}
	require.Contains(t, o.run("leat restore --dump bad --data salvaged --skip-damaged"), "does not match its seals")

	// The dump stops arriving, so the restore cannot finish before it is killed.
	o.run("mkfifo stalled")
	stalled, err := os.OpenFile(o.path("stalled"), os.O_RDWR, 0)
	require.NoError(t, err)
	defer stalled.Close()
	_, err = stalled.WriteString(clitest.ReadFile(t, o.path("good"))[:1000])
	require.NoError(t, err)
	killed := o.start("leat restore --dump stalled --data restored")
	require.Eventually(t, func() bool {
		_, err := os.Stat(o.path("restored/application.url"))
		return err == nil
	}, timeout, 20*time.Millisecond)
	killed.Stop(syscall.SIGKILL)
	require.Contains(t, o.fails("leat serve --data restored"), "unfinished restore")

	for _, script := range []string{
		`pg_dump -Ft "$DATABASE" | gzip >"my dump"`,
		`pg_dump -Fd -f "my dump" "$DATABASE"`,
		`pg_dump -Fd -Z0 -f "my dump" "$DATABASE"`,
		`LC_ALL=C sed 's/perform leat_core/perform leat_gore/' good >"my dump"`, // damage that pg_restore accepts
	} {
		require.Regexp(t, "(?s)Without --pseudonym-key.*Nothing is signed", o.run(script+`; leat restore --dump "my dump" --data restored`))
		broker := o.serve("leat serve --data restored")
		o.trade()
		broker.Stop(syscall.SIGTERM)
		o.run(`rm -r "my dump" restored`)
	}
}

// What pg_restore notices depends on its version, so .ci/run also runs this on the newest one.
func TestRestoreOfCutDumps(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	_, database := dbtest.NewURL(t)
	o.export("DATABASE=" + dumpable(database))
	o.serve(`leat serve --database-url "$DATABASE"`)
	o.run(`psql "$DATABASE" -c 'create table public.invoices as select md5(i::text) from generate_series(1, 20000) i' \
		-c "select lo_create(0), lo_from_bytea(4711, string_agg(md5, '')::bytea) from public.invoices"`)
	compressions := []string{"1"}
	if o.run(`psql "$DATABASE" -Atc "select current_setting('server_version_num')::integer >= 160000"`) == "t" {
		compressions = []string{"gzip", "lz4", "zstd"}
	}
	for _, compression := range compressions {
		o.run(`rm -rf directory restored; Z=` + compression + `; pg_dump -Fd -Z $Z -f directory "$DATABASE"; pg_dump -Fc -Z $Z -f custom "$DATABASE"`)
		for _, script := range []string{
			`cp -r directory bad; truncate -s -100000 "$(ls -S bad/[0-9]*.dat.* | sed -n 1p)"`,
			`cp -r directory bad; truncate -s -100000 bad/blob_4711.*`,
			`cp -r directory bad; truncate -s -3 bad/blobs*.toc`,
			`head -c -100000 custom >bad`,
		} {
			o.run("rm -rf bad; " + script)
			require.Contains(t, o.fails("leat restore --dump bad --data restored"), "is damaged", "%s: %s", compression, script)
			require.NoDirExists(t, o.path("restored/pgdata"))
		}
		o.run("leat restore --dump directory --data restored")
	}
}

func TestRestoreOfLocalizedDumps(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.serve("leat serve")
	o.export("DATABASE=" + o.run("leat status --field databaseUrl"))
	o.run(`psql "$DATABASE" -c "create database shop template template0 locale 'C.UTF-8'"`)
	o.serve(`leat serve --database-url "$DATABASE&dbname=shop"`)
	o.run(`pg_dump -Fc -f dump "$DATABASE&dbname=shop"`)
	require.Contains(t, o.run(`LC_ALL=C sed s/C.UTF-8/X.UTF-8/ dump >unknown; leat restore --dump unknown --data other`), "gets the locale C")
	require.NotContains(t, o.run(`leat restore --dump <(cat dump) --data restored`), "locale")
	o.serve("leat serve --data restored")
	require.Equal(t, "t", o.sql(`select 'Özil' ilike 'ö%'`))
}

func TestRestoreOfAnEarlierReleasesDump(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		o, database := newOperator(t), dbtest.URL(dbtest.NewEmpty(t))
		old := serveRelease(t, program, "--database-url", database)
		old.Sendf("PUT /v1/channels/orders", `{}`)
		old.cli("publish", "orders", "4711")
		o.run("pg_dump -Fc -f old.dump '" + dumpable(database) + "'; leat restore --dump old.dump --data data")
		o.serve("leat serve")
		o.trade()
	})
}

// dumpable removes the parameters of a test database's URL that libpq does not know.
func dumpable(url string) string {
	before, _, _ := strings.Cut(url, "&connect_timeout")
	return before
}
