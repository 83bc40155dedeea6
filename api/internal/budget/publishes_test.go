package budget

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// flood admits publishes to so many channels in turn, until one is refused.
func flood(pool *Pool, prefix string, channels int, bytes int64) (admitted []*Account) {
	for {
		account := new(pool.Account())
		if account.CountPublishTo(prefix+strconv.Itoa(len(admitted)%channels)) != nil || account.Take(bytes) != nil {
			account.Close()
			return admitted
		}
		admitted = append(admitted, account)
	}
}

func TestAFloodLeavesAReserveToQuietChannels(t *testing.T) {
	t.Parallel()
	for _, channels := range []int{1, 100} {
		for bytes, want := range map[int64]struct{ busy, quiet int }{100: {6144, 32}, 128 << 10: {960, 2}} {
			pool := New(0)
			require.Len(t, flood(pool, "busy", channels, bytes), want.busy)
			for range 2 {
				quiet := flood(pool, "quiet", 1, bytes)
				require.Len(t, quiet, want.quiet)
				for _, account := range quiet {
					account.Close()
				}
			}
		}
	}
}

func TestAnyNumberOfChannelsStaysWithinTheReserve(t *testing.T) {
	t.Parallel()
	for bytes, want := range map[int64]int{100: 6144 + 384, 128 << 10: 960 + 48, 1 << 20: 96} {
		pool := New(0)
		admitted := flood(pool, "name", 1<<30, bytes)
		require.Len(t, admitted, want)
		require.Len(t, pool.publishes.channels, want)
		for _, account := range admitted {
			account.Close()
		}
		require.Empty(t, pool.publishes.channels)
		require.Zero(t, pool.Used())
	}
}
