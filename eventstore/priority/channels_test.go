package priority_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/priority"
)

func TestLightChannels(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ loads, light []int }{
		"beside an import":          {[]int{30_000, 1, 100}, []int{1, 2}},
		"beside many busy channels": {append([]int{10}, slices.Repeat([]int{120}, 50)...), []int{0}},
		"the lightest first":        {[]int{30_000, 900, 600, 1}, []int{2, 3}},
		"a short line":              {[]int{900, 1}, nil},
		"two imports":               {[]int{30_000, 2000}, nil},
		"equal channels":            {slices.Repeat([]int{1}, 5000), nil},
	} {
		require.Equal(t, c.light, slices.Sorted(maps.Keys(priority.LightChannels(slices.All(c.loads)))), name)
	}
}

func TestChanceMakesNoChannelLight(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for _, channels := range []int{10, 100, 300, 1000} {
		for waiting := 1000; waiting <= 7000; waiting += 500 {
			loads := map[int]int{}
			for range waiting {
				loads[random.IntN(channels)]++
			}
			require.Empty(t, priority.LightChannels(maps.All(loads)), "%d requests to %d channels", waiting, channels)
		}
	}
}
