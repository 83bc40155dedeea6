package archive

import "testing"

var realGroupRows, realBlockBytes, realKeptBlocks = groupRows, blockBytes, cachedBlocks

func init() { useSmallSizes() }

// useSmallSizes shrinks Parquet row groups and index blocks to a hundredth of their real size, and makes readers cache
// only a few blocks.
func useSmallSizes() { groupRows, blockBytes, cachedBlocks = realGroupRows/100, realBlockBytes/100, 10 }

// UseRealSizes gives a benchmark the sizes that a broker uses.
func UseRealSizes(b *testing.B) {
	b.Helper()
	groupRows, blockBytes, cachedBlocks = realGroupRows, realBlockBytes, realKeptBlocks
	b.Cleanup(useSmallSizes)
}

// BytesRead returns how much the reader has read of events, indexes and trees.
func (r *Reader) BytesRead() int64 { return r.bytes.Load() }
