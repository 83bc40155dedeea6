package dbtest

import (
	"cmp"
	"crypto/sha256"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

// testSeed decides the random choices of all tests in this process. CI derives it from the commit.
var testSeed = cmp.Or(os.Getenv("TEST_SEED"), strconv.Itoa(1+rand.IntN(1e9)))

// Random returns a generator whose numbers depend only on TEST_SEED and the test's name, so call it once in a test.
// Goroutines may share it.
func Random(t testing.TB) *rand.Rand {
	t.Helper()
	t.Log("TEST_SEED=" + testSeed)
	return rand.New(&lockedSource{source: rand.NewChaCha8(sha256.Sum256([]byte(testSeed + t.Name())))})
}

type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
