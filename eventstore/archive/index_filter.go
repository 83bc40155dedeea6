package archive

import (
	"hash/fnv"
	"math/bits"
	"slices"

	"leat/eventstore"
)

// term is the hash of something that a filter can hold: a routing key, or the id of a cause.
type term uint64

func keyTerm(key string) term {
	sum := fnv.New64a()
	sum.Write([]byte(key))
	return term(mix(sum.Sum64()))
}

func keyTerms(keys ...string) []term {
	terms := make([]term, len(keys))
	for i, key := range keys {
		terms[i] = keyTerm(key)
	}
	return terms
}

func causeTerm(id eventstore.MessageID) term { return term(mix(uint64(id))) }

// mix is the finalizer of SplitMix64.
func mix(n uint64) uint64 {
	n = (n ^ n>>30) * 0xbf58476d1ce4e5b9
	n = (n ^ n>>27) * 0x94d049bb133111eb
	return n ^ n>>31
}

// Bloom filter sizes. A whole file's filter is stored in the manifest, which every reader loads. So it is coarse, and
// is omitted for a file with many terms.
const (
	blockFilterBits = 20 // bits per term: 1 false positive in 15,000
	fileFilterBits  = 10 // bits per term: 1 false positive in 120
	fileFilterTerms = 2048
)

// filter is a Bloom filter. Its first byte is the number of probes. An empty one may have any term.
//
// Each filter has a seed of its own. Otherwise files with the same keys would all have the same false positives.
type filter []byte

func newFilter(terms map[term]bool, bitsEach int, seed int64) filter {
	f := make(filter, 2+len(terms)*bitsEach/8)
	f[0] = byte(bitsEach * 7 / 10) // the optimal number of Bloom filter probes is bits per term times ln 2 (about 7/10)
	for t := range terms {
		for probe := range f[0] {
			at, bit := f.place(t, seed, probe)
			f[at] |= bit
		}
	}
	return f
}

func (f filter) place(t term, seed int64, probe byte) (at uint64, bit byte) {
	const gamma = 0x9e3779b97f4a7c15
	n, _ := bits.Mul64(mix(uint64(t)+uint64(seed)+gamma*uint64(probe)), 8*uint64(len(f)-1))
	return 1 + n/8, 1 << (n % 8)
}

func (f filter) hasAny(terms []term, seed int64) bool {
	if len(f) < 2 {
		return len(terms) > 0
	}
	return slices.ContainsFunc(terms, func(t term) bool {
		for probe := range f[0] {
			if at, bit := f.place(t, seed, probe); f[at]&bit == 0 {
				return false
			}
		}
		return true
	})
}
