package tree

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"
)

// Salt is hashed together with a value, so that the value cannot be guessed from the hash (its commitment).
type Salt [16]byte

// MaxLeaves is the maximum number of events in a segment.
const MaxLeaves = 1 << leafBits

const (
	leafBits  = 16
	fieldBits = 3
	saltDepth = leafBits + fieldBits
	seedSize  = 4 + len(Salt{}) // stored size of a node number and its seed
)

// saltTree derives many salts from one seed, yet lets each be destroyed individually: it is a puncturable pseudorandom
// function (a GGM tree). The two halves of a seed's SHA-256 are its children's seeds, and the leaves are the salts.
// Node 1 is the root, and node n has the children 2n and 2n+1. To destroy a salt, its stored ancestor is replaced by
// the siblings of the nodes on the path down to that salt.
type saltTree struct {
	seeds map[uint32]Salt
	// Caches the most recently derived children on each level, because events are processed in order.
	childrenCache [saltDepth + 1]struct {
		parent   uint32
		children [2 * len(Salt{})]byte
	}
	maxSeedDepth int // tree depth of the deepest stored seed
}

func randomSalt() (s Salt) {
	_, _ = rand.Read(s[:]) // rand.Read never fails
	return s
}

func saltNode(offset int64, field int) uint32 {
	return 1<<saltDepth | uint32(offset)<<fieldBits | uint32(field)
}

func depthOf(node uint32) int { return bits.Len32(node) - 1 }

func (s *saltTree) set(node uint32, seed Salt) {
	s.seeds[node] = seed
	s.maxSeedDepth = max(s.maxSeedDepth, depthOf(node))
}

// seed returns the seed of a node, or false if it was destroyed.
func (s *saltTree) seed(node uint32) (Salt, bool) {
	depth := depthOf(node)
	if depth <= s.maxSeedDepth {
		if seed, stored := s.seeds[node]; stored || depth == 0 {
			return seed, stored
		}
	}
	pair := &s.childrenCache[depth]
	if pair.parent != node/2 {
		parent, known := s.seed(node / 2)
		if !known {
			return Salt{}, false
		}
		pair.parent = node / 2
		pair.children = sha256.Sum256(parent[:])
	}
	return Salt(pair.children[node%2*uint32(len(Salt{})):]), true
}

// destroy makes a salt underivable, and keeps all others.
func (s *saltTree) destroy(node uint32) {
	for ; node > 0; node /= 2 {
		if _, stored := s.seeds[node]; stored {
			delete(s.seeds, node)
			break
		}
		if _, known := s.seed(node); !known {
			break
		}
		sibling, _ := s.seed(node ^ 1)
		s.set(node^1, sibling)
	}
	clear(s.childrenCache[:])
}

// keepOnly destroys all salts except those of the events at some offsets, which are in order.
func (s *saltTree) keepOnly(offsets []int64) {
	kept := saltTree{seeds: map[uint32]Salt{}}
	var visit func(node uint32, offsets []int64)
	visit = func(node uint32, offsets []int64) {
		if len(offsets) == 0 {
			return
		}
		below := leafBits - depthOf(node) // tree levels from this node down to the level with one node per event
		if seed, known := s.seed(node); known && len(offsets) == 1<<max(below, 0) {
			kept.set(node, seed)
			return
		}
		left, right := offsets, offsets
		if below > 0 {
			i, _ := slices.BinarySearch(offsets, int64(2*node+1)<<(below-1)-MaxLeaves)
			left, right = offsets[:i], offsets[i:]
		}
		if depthOf(node) < saltDepth {
			visit(2*node, left)
			visit(2*node+1, right)
		}
	}
	visit(1, offsets)
	*s = kept
}

func (s *saltTree) encode() []byte {
	b := make([]byte, 0, len(s.seeds)*seedSize)
	for _, node := range slices.Sorted(maps.Keys(s.seeds)) {
		seed := s.seeds[node]
		b = append(binary.BigEndian.AppendUint32(b, node), seed[:]...)
	}
	return b
}

func (s *saltTree) decode(b []byte) error {
	if len(b)%seedSize != 0 {
		return ErrDamaged
	}
	*s = saltTree{seeds: make(map[uint32]Salt, len(b)/seedSize)}
	for entry := range slices.Chunk(b, seedSize) {
		s.set(binary.BigEndian.Uint32(entry), Salt(entry[4:]))
	}
	return nil
}
