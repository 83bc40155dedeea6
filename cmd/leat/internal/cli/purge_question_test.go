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

func TestPurgeRemovesOnlyWhatItsQuestionCounted_System(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("script"); err != nil {
		dbtest.Missing(t, "script, which provides a terminal, is not installed")
	}
	_, database := dbtest.NewURL(t)
	b := clitest.Serve(t, "--database-url", database, "--projections=false")
	b.Leat("channel", "declare", "q")
	for command, arrive := range map[string]func(){
		"purge q": func() { b.Leat("publish", "q", "1") },
		"dead-letters purge q --all": func() {
			b.Leat("publish", "q", "1")
			b.Leat("nack", "q", b.Take("q").Receipt, "--action", "deadLetter")
		},
	} {
		arrive()
		answer := filepath.Join(t.TempDir(), "answer")
		terminal := clitest.Start(t, "sh", clitest.Environ("LEAT_URL="+b.URL), "-c",
			`(until [ -e "$1" ]; do sleep 0.05; done; echo y) | script --quiet --return --command "$2" /dev/null`,
			"sh", answer, clitest.Program(t)+" "+command)
		require.Eventually(t, func() bool { return strings.Contains(terminal.Output(), "[y/N]") }, clitest.Timeout, 20*time.Millisecond)
		require.Contains(t, terminal.Output(), "Remove 1 ")
		arrive()
		clitest.WriteFile(t, answer, "")
		require.Equal(t, exitOK, terminal.Wait(), terminal.Output())
		require.Regexp(t, `\b1 (message )?removed`, terminal.Output())
		require.EqualValues(t, 1, clitest.Value[api.PurgeDeadLettersResult](b, strings.Fields(command+" --yes")...).Purged)
	}
}
