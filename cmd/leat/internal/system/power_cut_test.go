//go:build linux

package system

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// Killing a process leaves the page cache intact, so no other test notices a missing fsync. This one runs each command that
// keeps files under strace, and works out from its system calls what a power cut could undo.
func TestFilesSurviveAPowerCut(t *testing.T) {
	t.Parallel()
	if findProgram("strace") == "" {
		dbtest.Missing(t, "there is no strace: make tools installs it")
	}
	root, err := filepath.EvalSymlinks(filepath.Dir(clitest.DataFolder(t)))
	require.NoError(t, err)
	tr := tracer{t, root}
	in := func(path string) string { return filepath.Join(root, path) }

	broker, trace := tr.start("serve", "--listen", "127.0.0.1:0", "--data", in("new/data"), "--archive", in("new/archives/continuous"))
	broker.URL = broker.AwaitLine("leat is serving")["url"].(string)
	broker.Leat("channel", "declare", "q")
	id := strings.TrimSpace(broker.Leat("publish", "q", `"secret"`, "--field", "messageId"))
	broker.Leat("log", "seal")

	tr.run([]string{"signing.key"}, "signing-key", "create", in("signing.key"))
	tr.run([]string{"signing.key"}, "signing-key", "rotate", in("signing.key"))
	tr.run([]string{"config", "contexts.json"}, "context", "save", "test", "--url", broker.URL)
	tr.run([]string{"proof.json"}, broker.Args("trace", id, in("proof.json"), "--proof")...)
	tr.run([]string{"backup", "manifest.json"}, broker.Args("archive", "--to", in("backup/leat"))...)
	broker.Leat("erase", "--id", id, "--yes")
	tr.run([]string{"manifest.json"}, broker.Args("archive", "--to", in("backup/leat"))...)
	token := broker.Leat("user", "create", "root", "--role", "admin", "--token")
	tr.run([]string{"manifest.json"}, broker.Args("archive", "--to", in("backup/leat"), "--token-file", tokenFile(t, token))...)
	tr.run([]string{"pgdata", "admin.token"}, "restore", "--archive", in("backup/leat"), "--data", in("restored"), "--new-token-file", in("tokens/admin.token"))
	database := strings.TrimSpace(broker.Leat("status", "--field", "databaseUrl", "--token-file", tokenFile(t, token)))
	toolsIn(t, clitest.InDatabase(t, database, `select setting from pg_config where name = 'BINDIR'`)).run("pg_dump", "-Fc", "-f", in("dump"), database)
	tr.run([]string{"unfinished-restore", "signing.key"}, "restore", "--dump", in("dump"), "--data", in("loaded/data"), "--signing-key", in("signing.key"))

	require.Zero(t, broker.Stop(syscall.SIGTERM))
	tr.check(trace, "new", "password", "postgresql.conf", "leat.conf", "pgdata", "signing.key", "application.url", "continuous")
}

func tokenFile(t *testing.T, token string) string {
	path := filepath.Join(t.TempDir(), "token")
	clitest.WriteFile(t, path, token)
	return path
}

// tracer runs leat under strace, and checks what it does below root.
type tracer struct {
	*testing.T
	root string
}

// start traces all threads of leat, but not the programs that it starts. With -D, leat is the child, and so gets the signals.
func (t tracer) start(args ...string) (p *process, trace string) {
	trace = filepath.Join(t.TempDir(), "trace")
	return clitest.Start(t.T, findProgram("strace"), clitest.Environ("LEAT_CONTEXT_FILE="+filepath.Join(t.root, "config/leat/contexts.json")),
		slices.Concat([]string{
			"-D", "-f", "--detach-on=execve", "-y", "-qq", "--successful-only", "-s", "0", "-o", trace,
			"-e", "trace=/^(openat|write|pwrite64|fsync|fdatasync|mkdirat|renameat2?|linkat|unlinkat)$", clitest.Program(t),
		}, args)...), trace
}

func (t tracer) run(expected []string, args ...string) {
	t.Helper()
	p, trace := t.start(args...)
	require.Zero(t, p.Wait(), p.Log())
	t.check(trace, expected...)
}

// check also requires that the trace shows the expected names, so that it cannot pass by seeing nothing.
func (t tracer) check(trace string, expected ...string) {
	t.Helper()
	cache := replay(t.root, clitest.ReadFile(t, trace))
	assert.Empty(t, cache.faults)
	assert.Subset(t, cache.seen, expected)
}

// pageCache is what a process has changed, and not synced.
type pageCache struct {
	content, names map[string]bool // by path
	seen, faults   []string
}

var (
	systemCall   = regexp.MustCompile(`(?m)^\d+ +(\w+)\((.*)\) += `)
	pathArgument = regexp.MustCompile(`^\d+<(/[^>]*)>|"(/[^"]*)"`)
	// Nothing needs these after a crash: a lock ends with its process, and a draft counts only once it has its final name.
	disposable = regexp.MustCompile(`/(data|restored)/lock$|\.tmp$`)
)

// replay applies the rules: a file is synced before it gets its final name, everything else is synced before an archive's
// manifest refers to it, and nothing is left unsynced at the end.
func replay(root, trace string) *pageCache {
	c := &pageCache{content: map[string]bool{}, names: map[string]bool{}}
	trace = strings.ReplaceAll(trace, " <unfinished ...>\n", "") // strace breaks a line if another thread has an event meanwhile
	for _, call := range systemCall.FindAllStringSubmatch(trace, -1) {
		var paths []string
		for _, match := range pathArgument.FindAllStringSubmatch(call[2], -1) {
			paths = append(paths, match[1]+match[2])
		}
		if len(paths) > 0 && strings.HasPrefix(paths[0], root) {
			c.apply(call[1], paths[0], paths[len(paths)-1], strings.Contains(call[2], "O_CREAT"))
		}
	}
	c.requireSynced(root, "at the end")
	return c
}

func (c *pageCache) apply(call, path, target string, creates bool) {
	switch call {
	case "write", "pwrite64":
		c.content[path] = true
	case "fsync", "fdatasync":
		delete(c.content, path)
		maps.DeleteFunc(c.names, func(name string, _ bool) bool { return filepath.Dir(name) == path })
	case "openat", "mkdirat", "unlinkat":
		if creates || call != "openat" {
			c.names[path] = true
			c.seen = append(c.seen, filepath.Base(path))
		}
	default: // a rename or a link
		if c.content[path] {
			c.faults = append(c.faults, target+" got its name before its content was synced")
		}
		if filepath.Base(target) == "manifest.json" {
			c.requireSynced(filepath.Dir(target), "before the manifest")
		}
		c.names[target] = true
		c.seen = append(c.seen, filepath.Base(target))
	}
}

// requireSynced looks at dir, at what is in it, and at its parents.
func (c *pageCache) requireSynced(dir, when string) {
	for what, paths := range map[string]map[string]bool{"content": c.content, "name": c.names} {
		for path := range paths {
			if (strings.HasPrefix(path, dir) || strings.HasPrefix(dir, path)) && !disposable.MatchString(path) {
				c.faults = append(c.faults, fmt.Sprintf("the %s of %s is not synced %s", what, path, when))
			}
		}
	}
}

// The check finds each kind of mistake.
func TestPowerCutCheckFindsFaults(t *testing.T) {
	t.Parallel()
	const (
		create = `1 openat(AT_FDCWD</>, "/d/f.tmp", O_RDWR|O_CREAT, 0600) = 3` + "\n" + `1 write(3</d/f.tmp>, ""..., 5) = 5` + "\n"
		sync   = "1 fsync(3</d/f.tmp>) = 0\n"
		rename = `1 renameat(AT_FDCWD</>, "/d/f.tmp", AT_FDCWD</>, "/d/f") = 0` + "\n"
		dir    = "1 fsync(3</d> <unfinished ...>\n) = 0\n"
	)
	for trace, want := range map[string][]string{
		create + sync + rename + dir: nil,
		create + rename + dir:        {"/d/f got its name before its content was synced"},
		create + sync + dir + rename: {"the name of /d/f is not synced at the end"},
		create + sync + rename + `1 linkat(AT_FDCWD</>, "/d/m.tmp", AT_FDCWD</>, "/d/manifest.json", 0) = 0` + "\n" + dir: {
			"the name of /d/f is not synced before the manifest",
		},
		`1 mkdirat(AT_FDCWD</>, "/d", 0700) = 0` + "\n" + dir: {"the name of /d is not synced at the end"},
	} {
		require.Equal(t, want, replay("/", trace).faults, trace)
	}
}
