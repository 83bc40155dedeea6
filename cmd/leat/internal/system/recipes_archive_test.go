package system

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// awaitOutput repeats commands until they print text.
func (o *operator) awaitOutput(commands, text string) {
	o.Helper()
	require.Eventually(o, func() bool {
		output, _ := o.paste(commands)
		return strings.Contains(output, text)
	}, timeout, time.Second, "%s never printed %q", commands, text)
}

// serveRestored starts a broker on the data folder that leat restore has filled from an archive.
func (o *operator) serveRestored(data string) {
	o.Helper()
	o.export("LEAT_TOKEN=" + o.run("cat "+data+"/admin.token"))
	o.serve("leat serve --data " + data)
}

// archiveNightly adds a file to the archive data/nightly, and returns its path.
func (o *operator) archiveNightly() string {
	o.Helper()
	return o.run("leat archive --to data/nightly >/dev/null 2>&1; ls -t data/nightly/*.ndjson.zst | sed -n 1p")
}

func TestRecipeMoveArchive(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.export("LEAT_ARCHIVE_INTERVAL=1s")
	const example = "s3://acme-audit/leat"
	serve := recipe(t, "archives.md", example)
	broker := o.serve(strings.Replace(serve, example, "first", 1))
	o.openShop()
	o.run("leat channel declare people; leat publish people 1 --key eve.adams")
	o.awaitOutput("leat log --archive first", "eve.adams")

	broker.Stop(syscall.SIGTERM)
	o.run("cp -r first second; rm -r first")
	broker = o.serve(strings.Replace(serve, example, "second", 1))

	o.trade()
	o.run("leat erase --key eve.adams --yes; leat publish people 2 --key bob.brown")
	o.awaitOutput("leat log --archive second >events && ! grep -q eve.adams events && cat events", "bob.brown")
	broker.Stop(syscall.SIGTERM)
	require.NoDirExists(t, o.path("first"))
	o.run("leat verify --archive second; leat restore --archive second --data restored")
	o.serveRestored("restored")
	o.trade()
}

func TestRecipeRepairArchive(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.serve("leat serve")
	o.openShop()
	o.export("FILE=" + o.archiveNightly())
	o.run("cp -r data/nightly saved")
	verify := recipe(t, "archives.md", "leat verify --archive") + " data/nightly"
	repair := strings.Replace(recipe(t, "archives.md", "--repair"), "DIR", "data/nightly", 1)

	for _, step := range []struct{ damage, cure string }{
		{`rm "$FILE" data/nightly/*.tree`, "cp saved/*.ndjson.zst saved/*.tree data/nightly"},
		{`printf rotten | dd of="$FILE" bs=1 seek=40 conv=notrunc`, repair},
		{`rm data/nightly/*.ndjson.zst data/nightly/*.tree`, repair},
	} {
		o.run(step.damage)
		o.fails(verify)
		o.run(step.cure + "\n" + verify)
		o.trade()
		o.archiveNightly()
	}

	o.run("leat restore --archive data/nightly --data restored")
	o.serveRestored("restored")
	o.trade()
}

func TestRecipeRestoreWithoutADamagedFile(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	broker := o.serve("leat serve")
	o.openShop()
	o.run(recipe(t, "backup.md", "pg_dump -Fc") + "leat user create bob --role operator")
	o.archiveNightly()
	o.run(`leat consume orders --count 1; leat publish orders '"lost"'; leat user delete bob
		leat channel declare mails --max-deliveries 7; leat config export >shop.yml`)
	damaged := o.archiveNightly()
	o.run("leat publish mails 88")
	o.archiveNightly()
	broker.Stop(syscall.SIGTERM)
	o.run("rm -r data/pgdata " + damaged)

	_, restore, _ := strings.Cut(recipe(t, "backup.md", "restore --archive"), "\n") // the first line writes the archive
	skip := recipe(t, "backup.md", "--skip-damaged")
	require.Contains(t, o.fails("set -e\n"+restore), skip)
	o.run(strings.Replace(restore, "leat restore", "leat restore "+skip, 1))
	o.serveRestored("data/restored")
	require.Contains(t, o.run("leat user list"), "bob")
	o.run("leat config apply shop.yml; leat user delete bob\n" + recipe(t, "backup.md", "--takeover"))
	require.Equal(t, "7", o.run("leat channel show mails --field policy.maxDeliveries"))
	o.trade() // the acked order is back, and the lost one is not

	o.run("leat archive --to renewed; leat verify --archive renewed; leat restore --archive renewed --data again")
	o.serveRestored("again")
	o.trade()
	require.Equal(t, "88", o.run("leat peek mails --field payload"))
}
