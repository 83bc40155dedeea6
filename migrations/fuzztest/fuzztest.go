// Package fuzztest gives fuzz targets a short, reproducible run in ordinary tests. Go's own engine cannot be seeded,
// and needs an instrumented build.
//
// This package is not part of Leat's public API, and may change in any release.
package fuzztest

import (
	"flag"
	"math/rand/v2"
	"slices"
	"testing"
)

const mutationsPerEntry = 500 // mutations per corpus entry

// Mutating wraps a target, so that each corpus entry is followed by mutations from a fixed seed. Under go test -fuzz
// it returns the target itself.
func Mutating[T string | []byte](target func(*testing.T, T)) func(*testing.T, T) {
	if flag.Lookup("test.fuzz").Value.String() != "" {
		return target
	}
	return func(t *testing.T, entry T) {
		input := entry
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("input: %q", []byte(input))
			}
		})
		random := rand.New(rand.NewPCG(1, uint64(len(entry))))
		for range 1 + mutationsPerEntry {
			target(t, input)
			if t.Failed() {
				return
			}
			data := slices.Clone([]byte(entry))
			for range 1 + random.IntN(3) {
				data = mutate(random, data)
			}
			input = T(data)
		}
	}
}

func mutate(random *rand.Rand, data []byte) []byte {
	const special = "\x00\x01\x7f\x80\xff\n \"\\{}[],:&*!?#-.09e"
	at := random.IntN(len(data) + 1)
	end := min(len(data), at+1+random.IntN(12))
	switch random.IntN(5) {
	case 0:
		return slices.Delete(data, at, end)
	case 1:
		return slices.Insert(data, random.IntN(len(data)+1), slices.Clone(data[at:end])...)
	case 2:
		return slices.Insert(data, at, special[random.IntN(len(special))])
	case 3:
		return slices.Replace(data, at, min(at+1, end), special[random.IntN(len(special))])
	default:
		return slices.Replace(data, at, min(at+1, end), byte(random.Uint32()))
	}
}
