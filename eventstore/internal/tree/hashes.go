package tree

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
)

const (
	leafGroupLevel = 4 // Merkle hashes below this level (16 leaves) are recomputed from the events
	maxLevel       = 61
)

// errMismatch means that events or stored hashes do not reproduce their Merkle tree segment's root hash.
var errMismatch = errors.New("the events do not have the root hash that was sealed")

type leaf struct {
	index int64
	hash  tlog.Hash
}

// subtrees yields the level and index of the largest subtrees, up to level top, that cover the leaves in [low, high).
func subtrees(low, high int64, top int) iter.Seq2[int, int64] {
	return func(yield func(int, int64) bool) {
		for at := low; at < high; {
			level := min(top, bits.TrailingZeros64(uint64(at)), bits.Len64(uint64(high-at))-1)
			if !yield(level, at>>level) {
				return
			}
			at += 1 << level
		}
	}
}

// nodeHash returns the hash of a Merkle subtree that ends in the segment. It computes it from the given leaves where
// possible, and uses stored hashes for the rest.
func (s *Segment) nodeHash(level int, n int64, leaves []leaf) (tlog.Hash, error) {
	if err := s.decodeNodes(); err != nil {
		return tlog.Hash{}, err
	}
	low, high := n<<level, (n+1)<<level
	leaves = leaves[countLeavesBefore(leaves, low):countLeavesBefore(leaves, high)]
	if int64(len(leaves)) == high-low {
		return fullSubtreeHash(leaves), nil
	}
	if len(leaves) == 0 {
		if hash, stored := s.subtreeHashes[tlog.StoredHashIndex(level, n)]; stored {
			return hash, nil
		}
	}
	if level == 0 || high <= s.First || high > s.Size {
		return tlog.Hash{}, ErrDamaged
	}
	left, err := s.nodeHash(level-1, 2*n, leaves)
	if err != nil {
		return left, err
	}
	right, err := s.nodeHash(level-1, 2*n+1, leaves)
	hash := tlog.NodeHash(left, right)
	if err == nil && len(leaves) == 0 && level > 2*leafGroupLevel { // cached, because the proofs of one family share these hashes
		s.subtreeHashes[tlog.StoredHashIndex(level, n)] = hash
	}
	return hash, err
}

// storeTopSubtreeHashes stores the hashes of the segment's largest subtrees, so that proofs for events in other segments need not
// recompute them from its 16-leaf groups.
func (s *Segment) storeTopSubtreeHashes() error {
	stored := maps.Clone(s.subtreeHashes) // clone first, so that the hashes which s.node caches are not stored
	for level, n := range subtrees(s.First, s.Size, maxLevel) {
		hash, err := s.nodeHash(level, n, nil)
		if err != nil {
			return err
		}
		stored[tlog.StoredHashIndex(level, n)] = hash
	}
	s.subtreeHashes = stored
	return nil
}

func countLeavesBefore(leaves []leaf, index int64) int {
	i, _ := slices.BinarySearchFunc(leaves, index, func(l leaf, index int64) int { return cmp.Compare(l.index, index) })
	return i
}

func fullSubtreeHash(leaves []leaf) tlog.Hash {
	if half := len(leaves) / 2; half > 0 {
		return tlog.NodeHash(fullSubtreeHash(leaves[:half]), fullSubtreeHash(leaves[half:]))
	}
	return leaves[0].hash
}

// ReadHashes makes the segment a tlog.HashReader for the subtrees that end in it or just before it.
func (s *Segment) ReadHashes(indexes []int64) (hashes []tlog.Hash, err error) {
	hashes = make([]tlog.Hash, len(indexes))
	for i, index := range indexes {
		level, n := tlog.SplitStoredHashIndex(index)
		if hashes[i], err = s.nodeHash(level, n, s.leaves); err != nil {
			return nil, err
		}
	}
	return hashes, nil
}

// RootAt computes the root that the Merkle tree had at the given size, which must be between s.First and s.Size.
func (s *Segment) RootAt(size int64) (domain.Digest, error) {
	root, err := tlog.TreeHash(size, s)
	return domain.Digest(root), err
}

// Continues reports whether the segment directly follows the tree with this size and root.
func (s *Segment) Continues(size int64, root domain.Digest) bool {
	before, err := s.RootAt(s.First)
	return s.First == size && err == nil && (size == 0 || before == root)
}

// Check verifies that both the events passed to Hash and the stored subtree hashes reproduce the segment's Merkle root.
// It discards the state that Hash accumulated.
func (s *Segment) Check() error {
	partial := int64(len(s.leaves)) < s.Events()
	computed, err := s.RootAt(s.Size)
	s.Forget()
	switch {
	case err != nil && !partial:
		return err
	case err == nil && computed != s.Root:
		return errMismatch
	}
	if err := s.checkRoot(); err != nil || s.Events() < s.Size-s.First {
		return err
	}
	for level, n := range subtrees(s.First, s.Size, maxLevel) { // recheck without the upper hashes, which could mask wrong ones below them
		if level > leafGroupLevel {
			delete(s.subtreeHashes, tlog.StoredHashIndex(level, n))
		}
	}
	return s.checkRoot()
}

func (s *Segment) checkRoot() error {
	if root, err := s.RootAt(s.Size); err != nil || root != s.Root {
		return ErrDamaged
	}
	return nil
}

// changedEvents returns an error that names the first events whose leaves do not give their stored hash, or nil. One hash
// covers up to 16 events, so it cannot tell which of them has changed.
func (s *Segment) changedEvents(leaves []leaf) error {
	for _, l := range leaves {
		for level := range leafGroupLevel + 1 {
			n := l.index >> level
			stored, found := s.subtreeHashes[tlog.StoredHashIndex(level, n)]
			if !found {
				continue
			}
			if hash, err := s.nodeHash(level, n, leaves); err != nil || hash != stored {
				positions := slices.DeleteFunc(s.Group(l.index), func(p domain.Position) bool { i, _ := s.Index(p); return i>>level != n })
				return fmt.Errorf("at least one event at the positions %d was changed or removed after it was hashed", positions)
			}
			break
		}
	}
	return nil
}

// nodesToKeepFor returns the Merkle subtree hashes that must be stored if only the events at the given leaf offsets are kept.
func (s *Segment) nodesToKeepFor(offsets []int64) (nodes map[int64]tlog.Hash, err error) {
	nodes = map[int64]tlog.Hash{}
	var visit func(level int, n int64)
	visit = func(level int, n int64) {
		low, _ := slices.BinarySearch(offsets, n<<level-s.First)
		high, _ := slices.BinarySearch(offsets, (n+1)<<level-s.First)
		if kept := high - low; kept > 0 && (kept < 1<<level || level > leafGroupLevel) {
			visit(level-1, 2*n)
			visit(level-1, 2*n+1)
		} else if err == nil {
			nodes[tlog.StoredHashIndex(level, n)], err = s.nodeHash(level, n, s.leaves)
		}
	}
	for _, span := range [][2]int64{{0, s.First}, {s.First, s.Size}} {
		for level, n := range subtrees(span[0], span[1], maxLevel) {
			visit(level, n)
		}
	}
	return nodes, err
}

func encodeNodes(nodes map[int64]tlog.Hash) []byte {
	b := make([]byte, 0, len(nodes)*(2+tlog.HashSize))
	last := int64(0)
	for _, index := range slices.Sorted(maps.Keys(nodes)) {
		hash := nodes[index]
		b = append(binary.AppendUvarint(b, uint64(index-last)), hash[:]...)
		last = index
	}
	return b
}

func (s *Segment) decodeNodes() error {
	if s.subtreeHashes != nil {
		return nil
	}
	nodes := make(map[int64]tlog.Hash, len(s.Hashes)/tlog.HashSize)
	index := int64(0)
	for rest := s.Hashes; len(rest) > 0; {
		step, size := binary.Uvarint(rest)
		if size <= 0 || len(rest) < size+tlog.HashSize {
			return ErrDamaged
		}
		if index += int64(step); step > 1<<62 || index > 1<<62 {
			return ErrDamaged
		}
		// Reject a stored hash whose subtree straddles the segment's start. It would let the root verify without
		// covering the preceding tree.
		if level, n := tlog.SplitStoredHashIndex(index); n<<level < s.First && (n+1)<<level > s.First {
			return ErrDamaged
		}
		nodes[index], rest = tlog.Hash(rest[size:]), rest[size+tlog.HashSize:]
	}
	s.subtreeHashes = nodes
	return nil
}
