package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/progress"
)

func TestStatusLine(t *testing.T) {
	t.Parallel()
	var terminal strings.Builder
	line := &statusLine{to: &terminal}
	drawAfter := func(quiet time.Duration) string {
		terminal.Reset()
		now := line.quietFrom.Add(quiet)
		line.draw(now.Add(-75*time.Second), now, 31)
		return terminal.String()
	}
	line.makeWayFor(nil)
	require.Empty(t, drawAfter(time.Minute), "nothing was reported")
	line.watch(progress.Step{Name: "searching", Done: 3, Total: 4})
	require.Empty(t, drawAfter(time.Second), "a quick command shows no line")
	require.Equal(t, "\rsearching: 75% [1m15s]        ", drawAfter(time.Minute))
	line.watch(progress.Step{})
	require.Equal(t, "\rthe broker is still working [1", drawAfter(time.Minute), "the line does not wrap")
	line.watch(progress.Step{Name: "\x1b[2J"})
	require.NotContains(t, drawAfter(time.Minute), "\x1b")

	terminal.Reset()
	line.makeWayFor([]byte("a result\n"))
	require.Equal(t, "\r"+strings.Repeat(" ", 30)+"\r", terminal.String())
	require.Empty(t, drawAfter(time.Minute), "the output may have been the end of the wait")

	line.makeWayFor([]byte("Remove them? "))
	line.watch(progress.Step{})
	require.Empty(t, drawAfter(time.Minute), "an unfinished line is not overwritten")
}
