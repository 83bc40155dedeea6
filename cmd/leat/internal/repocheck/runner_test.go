package repocheck

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// toyChecks uses .ci/runner as .ci/run does. Each step notes that it has begun, and then runs the commands in the variable of its name.
const toyChecks = `set -euo pipefail
parts='short long' setup=build
. "$RUNNER"
for name in build a b c d; do
	eval "step_$name() { echo $name >>.git/begun; eval \"\${$name:-}\"; }"
done
before_step() { :; }
part_short() { together build; together 'a b'; }
part_long() { together build; together c; together d; }
choose "$@"
run_chosen
report
`

// toyProject is a git repository with toyChecks.
type toyProject struct {
	*testing.T
	dir, runner string
}

func newToyProject(t *testing.T) toyProject {
	t.Helper()
	t.Parallel()
	p := toyProject{t, t.TempDir(), filepath.Join(t.TempDir(), "runner")}
	clitest.WriteFile(t, p.runner, clitest.ReadFile(t, "../../../../.ci/runner")) // Go's test cache notices what the test itself reads
	clitest.WriteFile(t, filepath.Join(p.dir, "run"), toyChecks)
	p.must("git init -q && git add run && " + commitAll)
	return p
}

const commitAll = "git -c user.name=Ann -c user.email=ann@example.com commit -q --allow-empty -a -m change"

func (p toyProject) command(line string) *exec.Cmd {
	cmd := exec.CommandContext(p.Context(), "bash", "-c", ": 2>/dev/null >.git/begun; "+line)
	cmd.Dir = p.dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + p.dir, "TMPDIR=" + filepath.Dir(p.runner), "RUNNER=" + p.runner}
	return cmd
}

// expect runs a command line, requires its exit code and the steps that it begins, and returns its output with single spaces.
func (p toyProject) expect(line string, code int, begun string) string {
	p.Helper()
	cmd := p.command(line)
	out, _ := cmd.CombinedOutput() // the exit code is read from ProcessState
	require.Equal(p, code, cmd.ProcessState.ExitCode(), "%s: %s", line, out)
	require.Equal(p, begun, p.begun(), "%s: %s", line, out)
	return regexp.MustCompile(` +`).ReplaceAllString(string(out), " ")
}

func (p toyProject) must(line string) string {
	p.Helper()
	out, err := p.command(line).CombinedOutput()
	require.NoError(p, err, "%s", out)
	return strings.TrimSpace(string(out))
}

func (p toyProject) begun() string {
	return strings.Join(strings.Fields(clitest.ReadFile(p.T, filepath.Join(p.dir, ".git/begun"))), " ")
}

func TestChecksResume(t *testing.T) {
	p := newToyProject(t)
	require.Regexp(t, `short passed.*\nlong open: c d\n$`, p.expect("bash run", 0, "build a b"))

	out := p.expect("c='false; echo went on' bash run all", 1, "build c d")
	require.Regexp(t, `(?s)\nc FAILED.*\nd passed.*\nlong open: c\n$`, out)
	require.NotContains(t, out, "went on")
	p.expect("bash run status", 1, "")

	require.Contains(t, p.expect("bash run all", 0, "build c"), "\nd skipped")
	p.expect("bash run status", 0, "")
	p.expect("bash run all", 0, "")
}

func TestChecksRunAgainInCIAndByName(t *testing.T) {
	p := newToyProject(t)
	p.expect("bash run all", 0, "build a b c d")
	p.expect("CI=true bash run", 0, "build a b")
	require.Regexp(t, `long open: d\n$`, p.expect("d=false bash run d", 1, "d"), "a failure takes back the earlier pass")
	require.Contains(t, p.expect("bash run long e", 2, ""), "no part or step e")
}

func TestChecksCountOnlyForTheirCleanCommit(t *testing.T) {
	p := newToyProject(t)
	p.expect("bash run", 0, "build a b")
	first := p.must("git rev-parse --short=9 HEAD")

	p.must("touch new")
	p.expect("bash run all", 0, "build a b c d")
	p.expect("a=false bash run", 1, "build a b")
	require.Regexp(t, `short passed.*\nlong open: c d\n$`, p.expect("rm new; bash run status", 1, ""))

	// The tree changes while c runs, and is clean again when d ends.
	require.Regexp(t, `long open: c d\n$`, p.expect("c='touch new' d='rm new' bash run long", 0, "build c d"))

	out := p.expect("c='"+commitAll+"' bash run long", 0, "build c d")
	require.Regexp(t, `long open: c d\n$`, out)
	require.Contains(t, p.expect("bash run status", 1, ""), "short open: a (passed at "+first+") b (passed at "+first+")\n")
	p.expect("bash run", 0, "build a b")
}

func TestChecksThatCannotRunStayOpen(t *testing.T) {
	p := newToyProject(t)
	unchecked, err := filepath.Abs("../../../../.ci/unchecked")
	require.NoError(t, err)

	out := p.expect("a='"+unchecked+" the moon' bash run", 0, "build a b")
	require.Regexp(t, `(?s)\na NOT CHECKED.*\nb passed.*: the moon\n.*short open: a\n`, out)
	require.Contains(t, p.expect("a='"+unchecked+" the moon' bash run short", 1, "build a"), "\na FAILED")
	// A test that is skipped even with CI=true.
	require.Contains(t, p.expect("a='echo NOT CHECKED' bash run short", 1, "build a"), "short open: a\n")
}

func TestChecksResumeAfterAnInterruption(t *testing.T) {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run(signal.String(), func(t *testing.T) {
			p := newToyProject(t)
			// The step ends without an error when it gets a signal.
			cmd := p.command(`c='trap "exit 0" TERM; sleep 600 & echo $! >.git/new; mv .git/new .git/child; wait' exec bash run all >.git/out`)
			require.NoError(t, cmd.Start())
			var child int
			require.Eventually(t, func() bool {
				text, _ := os.ReadFile(filepath.Join(p.dir, ".git/child"))
				child, _ = strconv.Atoi(strings.TrimSpace(string(text)))
				return child != 0
			}, clitest.Timeout, 10*time.Millisecond)
			group, err := syscall.Getpgid(child)
			require.NoError(t, err)

			require.NoError(t, cmd.Process.Signal(signal))
			require.Error(t, cmd.Wait())
			if signal == syscall.SIGKILL { // as when the machine stops
				require.NoError(t, syscall.Kill(-group, signal))
			} else {
				require.Regexp(t, `long +open: c d\n$`, clitest.ReadFile(t, filepath.Join(p.dir, ".git/out")))
			}
			require.Eventually(t, func() bool { return len(clitest.ProcessesIn(p.dir)) == 0 }, clitest.Timeout, 10*time.Millisecond)
			p.expect("bash run all", 0, "build c d")
		})
	}
}

// A step that no part names would never run, and one that two name would run twice.
func TestEachCheckIsInOnePart(t *testing.T) {
	t.Parallel()
	script := clitest.ReadFile(t, "../../../../.ci/run")
	names := func(pattern string) (found []string) {
		for _, match := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(script, -1) {
			found = append(found, strings.Fields(strings.ReplaceAll(match[1], "'", ""))...)
		}
		return found
	}
	require.Equal(t, names(`^parts=(.*)`), names(`^part_(\w+)\(`))
	setup := names(`^setup=(.*)`)
	checks := slices.DeleteFunc(names(`^\ttogether ([^#\n]*)`), func(step string) bool { return slices.Contains(setup, step) })
	require.ElementsMatch(t, names(`^step_(\w+)\(`), slices.Concat(setup, checks))
}
