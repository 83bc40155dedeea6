package cli

import (
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// testdata/script/README.md says how to write a script. All scripts use one broker.
func TestScripts(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--projections=false", "--seal", "100ms")
	t.Run("all", func(t *testing.T) { // returns when the scripts have ended, which run in parallel
		testscript.Run(t, testscript.Params{
			Dir: "testdata/script",
			Setup: func(env *testscript.Env) error {
				env.Setenv("NEWLINE", "\n") // the script syntax has no escape for a newline
				return nil
			},
			Cmds: map[string]func(*testscript.TestScript, bool, []string){
				"leat": func(ts *testscript.TestScript, neg bool, args []string) {
					if code := leat(t, ts, broker, args); (code != exitOK) != neg {
						ts.Fatalf("the exit code is %d", code)
					}
				},
				"exits": func(ts *testscript.TestScript, neg bool, args []string) {
					if neg || len(args) < 2 || args[1] != "leat" {
						ts.Fatalf("usage: exits code leat [args...]")
					}
					if code := leat(t, ts, broker, args[2:]); strconv.Itoa(code) != args[0] {
						ts.Fatalf("the exit code is %d, not %s", code, args[0])
					}
				},
				"keep": keep,
			},
		})
	})
	require.False(t, broker.Ended())
}

// leat runs a script's command in this process, because a new process starts slowly under the race detector. Arguments
// that end in "< file" make that file its stdin.
func leat(t *testing.T, ts *testscript.TestScript, broker *clitest.Process, args []string) (code int) {
	t.Helper()
	input := ""
	if i := slices.Index(args, "<"); i >= 0 && i == len(args)-2 {
		args, input = args[:i], ts.ReadFile(args[i+1])
	}
	got := command(t.Context(), input, slices.Concat([]string{"--client", "tester"}, args, []string{"--url", broker.URL})...)
	for to, text := range map[io.Writer]string{ts.Stdout(): got.Out, ts.Stderr(): got.Errs} {
		_, err := io.Copy(to, strings.NewReader(text))
		ts.Check(err)
	}
	return got.Code
}

// keep puts a part of the last output into a variable, which $NAME stands for from then on:
// keep RECEIPT '"receipt":"(.*?)"'.
func keep(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: keep name 'regular expression with (a group)'")
	}
	pattern, err := regexp.Compile(args[1])
	ts.Check(err)
	found := pattern.FindStringSubmatch(ts.ReadFile("stdout"))
	if len(found) < 2 {
		ts.Fatalf("the output does not have %s", args[1])
	}
	ts.Setenv(args[0], found[1])
}
