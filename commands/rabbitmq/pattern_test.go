package rabbitmq_test

import (
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands/rabbitmq"
)

func TestRepetitionsAreNotWrittenOut(t *testing.T) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	matches, err := rabbitmq.Compile("^" + strings.Repeat("(ab.d){0,1000}", 200) + "$")
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(16<<20))
	require.True(t, matches("abcdab-d"))
	require.False(t, matches("x"))
}
