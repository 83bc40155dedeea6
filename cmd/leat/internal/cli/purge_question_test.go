package cli

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// confirmAfter runs a command that asks to remove one message, and confirms it after meanwhile has run.
func confirmAfter(t *testing.T, url, command string, meanwhile func()) (exitCode int, output string) {
	t.Helper()
	if _, err := exec.LookPath("script"); err != nil {
		dbtest.Missing(t, "script, which provides a terminal, is not installed")
	}
	answer := filepath.Join(t.TempDir(), "answer")
	terminal := clitest.Start(t, "sh", clitest.Environ("LEAT_URL="+url), "-c",
		`(until [ -e "$1" ]; do sleep 0.05; done; echo y) | script --quiet --return --command "$2" /dev/null`,
		"sh", answer, clitest.Program(t)+" "+command)
	require.Eventually(t, func() bool { return strings.Contains(terminal.Output(), "[y/N]") }, clitest.Timeout, 20*time.Millisecond)
	require.Contains(t, terminal.Output(), "Remove 1 ")
	meanwhile()
	clitest.WriteFile(t, answer, "")
	exitCode = terminal.Wait()
	return exitCode, terminal.Output()
}

func TestPurgeRemovesOnlyWhatItsQuestionCounted_System(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	b := clitest.Serve(t, "--database-url", database, "--projections=false")
	b.Leat("channel", "declare", "q")
	publish := func() { b.Leat("publish", "q", "1") }
	fail := func() {
		publish()
		b.Leat("nack", "q", b.Take("q").Receipt, "--action", "deadLetter")
	}
	for command, arrive := range map[string]func(){"purge q": publish, "dead-letters purge q --all": fail} {
		arrive()
		exitCode, output := confirmAfter(t, b.URL, command, arrive)
		require.Equal(t, exitOK, exitCode, output)
		require.Regexp(t, `\b1 (message )?removed`, output)
		require.EqualValues(t, 1, clitest.Value[api.PurgeDeadLettersResult](b, strings.Fields(command+" --yes")...).Purged)
	}

	// A message with an earlier ID joins the queue.
	fail()
	publish()
	exitCode, output := confirmAfter(t, b.URL, "purge q", func() { b.Leat("dead-letters", "recover", "q", "--all") })
	require.NotEqual(t, exitOK, exitCode, output)
	require.Contains(t, output, "would now take 2 messages")
	require.EqualValues(t, 2, clitest.Value[api.PurgeResult](b, "purge", "q", "--yes").Purged)
}
