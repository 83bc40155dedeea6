package cli

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTheCollectorAimsAtTheHeapTarget(t *testing.T) {
	t.Parallel()
	for mebibytes, percent := range map[uint64]int{0: 100, 50: 100, 180: 100, 240: 50, 300: 20, 400: 20, 8000: 20} {
		assert.Equal(t, percent, gcPercent(mebibytes<<20), "%d MiB", mebibytes)
	}
}
