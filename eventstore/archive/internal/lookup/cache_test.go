package lookup

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCacheForgetsWhatWasUsedLeastRecently(t *testing.T) {
	t.Parallel()
	var c lruCache[string, int]
	has := func(key string) bool {
		_, found := c.get(key)
		return found
	}
	c.put("a", 1, 4, 10)
	c.put("b", 2, 4, 10)
	c.put("b", 3, 4, 10)
	require.True(t, has("a"), "a replaced value counts once")
	c.put("c", 4, 4, 10)
	require.Equal(t, []bool{true, false, true}, []bool{has("a"), has("b"), has("c")})
	c.put("d", 5, 11, 10)
	require.Equal(t, []bool{false, false, true}, []bool{has("a"), has("c"), has("d")})
}
