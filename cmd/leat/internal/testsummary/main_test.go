package main

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	noTests = "?   \tleat/empty\t[no test files]\n"
	passing = `=== RUN   TestGood
    good_test.go:7: chatter
=== RUN   TestGood/part
--- PASS: TestGood (0.00s)
    --- PASS: TestGood/part (0.00s)
=== RUN   TestLater
--- SKIP: TestLater (0.00s)
PASS
ok  	leat/good	(cached)
`
	failing = `=== RUN   TestBad
=== RUN   TestBad/part
    bad_test.go:9: first
=== CONT  TestFine
    bad_test.go:20: chatter
=== NAME  TestBad/part
    bad_test.go:10: second
--- FAIL: TestBad (0.00s)
    --- FAIL: TestBad/part (0.00s)
--- PASS: TestFine (0.00s)
FAIL
FAIL	leat/bad	0.1s
`
	hanging = `=== RUN   TestHangs
    slow_test.go:5: waiting
panic: test timed out after 1s
	running tests:
FAIL	leat/slow	1.0s
`
	notCompiled = "FAIL\tleat/broken [build failed]\n"
)

func TestSummarize(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		in, want string
		verbose  bool
	}{
		"passing": {in: noTests + passing, want: "ok  \tleat/good\t(cached)\n1 passed, 0 failed, 1 skipped\n"},
		"verbose": {in: passing + noTests + failing, verbose: true, want: passing + failing + "2 passed, 1 failed, 1 skipped\n"},
		"failing": {in: failing + "FAIL\n", want: `--- FAIL: TestBad (0.00s)
    --- FAIL: TestBad/part (0.00s)
    bad_test.go:9: first
    bad_test.go:10: second
FAIL
FAIL	leat/bad	0.1s
FAIL
1 passed, 1 failed
`},
		"timeout":      {in: hanging, want: strings.Replace(hanging, "=== RUN  ", "--- UNFINISHED:", 1) + "0 passed, 1 failed\n"},
		"not compiled": {in: notCompiled + notCompiled, want: notCompiled + notCompiled + "0 passed, 2 failed\n"},
		"cut off":      {in: "signal: killed", want: "signal: killed\n0 passed, 0 failed\n"},
	} {
		var out strings.Builder
		require.NoError(t, summarize(strings.NewReader(c.in), &out, c.verbose), name)
		require.Equal(t, c.want, out.String(), name)
	}
}

func TestResultsAppearWhileTestsRun(t *testing.T) {
	t.Parallel()
	running, endTests := io.Pipe()
	shown, out := io.Pipe()
	go func() { out.CloseWithError(summarize(io.MultiReader(strings.NewReader(passing), running), out, false)) }()
	lines := bufio.NewReader(shown)
	first, err := lines.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "ok  \tleat/good\t(cached)\n", first)
	require.NoError(t, endTests.Close())
	_, err = io.ReadAll(lines)
	require.NoError(t, err)
}
