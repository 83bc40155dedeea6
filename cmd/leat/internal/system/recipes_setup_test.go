package system

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// recipe returns the first code block, or else the first inline code, of a page under docs/operations that contains text.
func recipe(t *testing.T, page, text string) string {
	t.Helper()
	manual := clitest.ReadFile(t, "../../../../docs/operations/"+page)
	for _, form := range []string{"(?s)```[^\n]*\n(.*?)```", "`([^`\n]+)`"} {
		for _, code := range regexp.MustCompile(form).FindAllStringSubmatch(manual, -1) {
			if strings.Contains(code[1], text) {
				return code[1]
			}
		}
	}
	require.FailNow(t, "the recipe is gone", "%s has no code with %q", page, text)
	return ""
}

// operator pastes recipes into a shell, in a folder with bin/leat.
type operator struct {
	*testing.T
	dir      string
	programs string              // PostgreSQL's bin directory
	env      []string            // exported variables
	account  *syscall.Credential // nil for the test's own user
}

func newOperator(t *testing.T) *operator {
	t.Helper()
	o := &operator{T: t, dir: filepath.Dir(clitest.DataFolder(t))}
	o.programs = toolsIn(t, clitest.InDatabase(t, dbtest.URL(dbtest.NewEmpty(t)), `select setting from pg_config where name = 'BINDIR'`)).bin
	require.NoError(t, os.Mkdir(o.path("bin"), 0o755))
	require.NoError(t, os.Symlink(clitest.Program(t), o.path("bin/leat")))
	o.export("PATH="+o.path("bin")+":"+o.programs+":"+os.Getenv("PATH"), "LEAT_LISTEN=127.0.0.1:0")
	return o
}

func (o *operator) path(name string) string { return filepath.Join(o.dir, name) }

func (o *operator) export(variables ...string) { o.env = append(o.env, variables...) }

// paste runs commands as a terminal does, which goes on after a failure.
func (o *operator) paste(commands string) (output string, err error) {
	ctx, cancel := context.WithTimeout(o.Context(), 5*timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", commands)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = o.dir, clitest.Environ(o.env...), &syscall.SysProcAttr{Credential: o.account}
	text, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(text)), err
}

// run requires that each command succeeds.
func (o *operator) run(commands string) string {
	o.Helper()
	output, err := o.paste("set -eo pipefail\n" + commands)
	require.NoError(o, err, "%s\n%s", commands, output)
	return output
}

func (o *operator) fails(commands string) string {
	o.Helper()
	output, err := o.paste(commands)
	require.Error(o, err, "%s\n%s", commands, output)
	return output
}

// start runs a command in another terminal.
func (o *operator) start(command string) *process {
	return clitest.Start(o.T, "bash", clitest.Environ(o.env...), "-c", `cd "$0" && exec `+command, o.dir)
}

// serve starts a broker, which later commands use.
func (o *operator) serve(command string) *process {
	o.Helper()
	p := o.start(command)
	p.URL = p.AwaitLine("leat is serving")["url"].(string)
	o.export("LEAT_URL=" + p.URL)
	o.run("leat ready --wait 1m")
	return p
}

// openShop creates an administrator, and leaves one order waiting.
func (o *operator) openShop() {
	o.Helper()
	o.export("LEAT_TOKEN=" + o.run("leat user create ann --role admin --token"))
	o.run("leat channel declare orders; leat publish orders 4711")
}

// trade is the ordinary action after a recipe: it consumes the waiting order, and leaves another one.
func (o *operator) trade() {
	o.Helper()
	require.Equal(o, "1", o.run("leat channel show orders --field counts.ready"))
	require.Equal(o, "4711", o.run("leat consume orders --count 1 --field payload"))
	o.run("leat publish orders 4711; leat verify; leat log seal; leat verify --chain")
}

// sql runs statements in the broker's database.
func (o *operator) sql(statements string) string {
	o.Helper()
	return clitest.InDatabase(o, o.run("leat status --field databaseUrl"), statements)
}
