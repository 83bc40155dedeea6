package tree

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// ErrDamaged is the error for stored data of a segment that cannot be used.
var ErrDamaged = errors.New("the stored part of the Merkle tree is damaged")

// Stored is a segment as the database and archives have it.
type Stored struct {
	From       domain.Position             `json:"from"`
	To         domain.Position             `json:"to"`
	First      int64                       `json:"first"` // index of its first leaf
	Size       int64                       `json:"size"`  // tree size at the end of the segment
	Root       domain.Digest               `json:"root"`  // root hash at that size
	Members    []byte                      `json:"members"`
	Hashes     []byte                      `json:"hashes"`
	Salts      []byte                      `json:"salts"`
	Channels   map[domain.ChannelID]string `json:"channels"`
	Checkpoint string                      `json:"checkpoint,omitempty"`
	Rewrites   []Rewrite                   `json:"rewrites,omitempty"`
}

// Segment is the part of the tree for a range of positions. It has the hashes to the left of its
// leaves, so it can compute its root alone. It is not safe for concurrent use.
type Segment struct {
	Stored

	positionRuns  []positionRun // position ranges of the segment's events that are still in the log
	salts         saltTree
	subtreeHashes map[int64]tlog.Hash // subtree hashes by tlog.StoredHashIndex; loaded lazily
	rewrites      map[rewriteKey]Claim
	resealedAt    map[eventField]domain.Position // the latest log.resealed event for each field that an erasure rewrote
	buffer        []byte

	// State accumulated by calls of Hash.
	leaves               []leaf // the hashed leaves, in log order
	rewriteClaims        []Claim
	foreignEventPosition domain.Position // position of a hashed event that does not belong to the segment
}

// positionRun is a number of events with consecutive positions and leaves.
type positionRun struct {
	position   domain.Position
	leafOffset int64 // leaf offset within the segment
	length     int64
}

// Open decodes a segment.
func Open(stored Stored) (*Segment, error) {
	s := &Segment{Stored: stored}
	if s.First < 0 || s.Size < s.First || s.Size-s.First > MaxLeaves || s.Size > 1<<60 {
		return nil, ErrDamaged
	}
	end := positionRun{position: s.From}
	for rest := s.Members; len(rest) > 0; {
		var n [3]int64
		for i := range n {
			value, size := binary.Uvarint(rest)
			if size <= 0 || value > 1<<60 {
				return nil, ErrDamaged
			}
			n[i], rest = int64(value), rest[size:]
		}
		r := positionRun{end.position + domain.Position(n[0]), end.leafOffset + n[1], n[2]}
		if end = r.end(); r.length == 0 || end.leafOffset > s.Size-s.First || end.position > s.To+1 {
			return nil, ErrDamaged
		}
		s.positionRuns = append(s.positionRuns, r)
	}
	for _, r := range s.Rewrites {
		s.indexRewrite(r)
	}
	return s, s.salts.decode(s.Salts)
}

func (r positionRun) end() positionRun {
	return positionRun{r.position + domain.Position(r.length), r.leafOffset + r.length, 0}
}

// Next begins the segment after previous, which is nil for the first one.
func Next(previous *Segment, from domain.Position) (*Segment, error) {
	s := &Segment{
		Stored:        Stored{From: from, Channels: map[domain.ChannelID]string{}},
		salts:         saltTree{seeds: map[uint32]Salt{1: randomSalt()}},
		subtreeHashes: map[int64]tlog.Hash{},
	}
	if previous == nil {
		return s, nil
	}
	s.First = previous.Size
	s.Size = previous.Size
	for level, n := range subtrees(0, s.First, maxLevel) {
		hash, err := previous.nodeHash(level, n, previous.leaves)
		if err != nil {
			return nil, err
		}
		s.subtreeHashes[tlog.StoredHashIndex(level, n)] = hash
	}
	if !s.Continues(previous.Size, previous.Root) {
		return nil, ErrDamaged
	}
	return s, nil
}

// Append adds the next event to a new segment, and returns its leaf hash.
func (s *Segment) Append(e *wire.Event) tlog.Hash {
	return s.appendLeaf(e, s.fieldCommitments(s.Size, e))
}

// AppendCommitted is Append for an event without its payload, whose commitment the caller has computed.
func (s *Segment) AppendCommitted(e *wire.Event, payload domain.Digest) tlog.Hash {
	c := s.fieldCommitments(s.Size, e)
	c[Payload] = payload
	return s.appendLeaf(e, c)
}

func (s *Segment) appendLeaf(e *wire.Event, c Commitments) tlog.Hash {
	s.addEventPosition(e.Position, s.Size-s.First)
	s.Size++
	hash := s.hashAndRecordLeaf(s.Size-1, e, c)
	if s.Size%(1<<leafGroupLevel) == 0 {
		s.collapseLeafGroup()
	}
	return hash
}

// collapseLeafGroup replaces the most recently appended leaves, a group of up to 16, with the hashes of their subtrees.
func (s *Segment) collapseLeafGroup() {
	rest := s.leaves
	for level, n := range subtrees(s.Size-int64(len(rest)), s.Size, leafGroupLevel) {
		s.subtreeHashes[tlog.StoredHashIndex(level, n)] = fullSubtreeHash(rest[:1<<level])
		rest = rest[1<<level:]
	}
	s.leaves = s.leaves[:0]
}

func (s *Segment) addEventPosition(position domain.Position, offset int64) {
	if n := len(s.positionRuns); n > 0 && s.positionRuns[n-1].end() == (positionRun{position, offset, 0}) {
		s.positionRuns[n-1].length++
	} else {
		s.positionRuns = append(s.positionRuns, positionRun{position, offset, 1})
	}
}

// Close ends a new segment at a position, and fills Stored.
func (s *Segment) Close(to domain.Position) error {
	s.To = to
	s.collapseLeafGroup()
	if err := s.storeTopSubtreeHashes(); err != nil {
		return err
	}
	s.encode()
	root, err := s.RootAt(s.Size)
	s.Root = root
	return err
}

func (s *Segment) encode() {
	s.Members = []byte{}
	s.Salts = s.salts.encode()
	s.Hashes = encodeNodes(s.subtreeHashes)
	end := positionRun{position: s.From}
	for _, r := range s.positionRuns {
		for _, n := range []int64{int64(r.position - end.position), r.leafOffset - end.leafOffset, r.length} {
			s.Members = binary.AppendUvarint(s.Members, uint64(n))
		}
		end = r.end()
	}
}

// Index returns the index of an event's leaf in the tree, or false if the segment lacks the event.
func (s *Segment) Index(position domain.Position) (int64, bool) {
	i, found := slices.BinarySearchFunc(s.positionRuns, position, func(r positionRun, p domain.Position) int { return cmp.Compare(r.position, p) })
	if !found {
		i--
	}
	if i < 0 || position >= s.positionRuns[i].end().position {
		return 0, false
	}
	return s.First + s.positionRuns[i].leafOffset + int64(position-s.positionRuns[i].position), true
}

// Events returns the number of its events that are still in the log.
func (s *Segment) Events() (n int64) {
	for _, r := range s.positionRuns {
		n += r.length
	}
	return n
}

// Group returns the positions of the events in a leaf's group, from which the unstored low-level hashes are computed.
func (s *Segment) Group(index int64) (positions []domain.Position) {
	low := index>>leafGroupLevel<<leafGroupLevel - s.First
	high := low + 1<<leafGroupLevel
	i, _ := slices.BinarySearchFunc(s.positionRuns, low+1, func(r positionRun, offset int64) int { return cmp.Compare(r.end().leafOffset, offset) })
	for ; i < len(s.positionRuns) && s.positionRuns[i].leafOffset < high; i++ {
		r := s.positionRuns[i]
		for offset := max(low, r.leafOffset); offset < min(high, r.end().leafOffset); offset++ {
			positions = append(positions, r.position+domain.Position(offset-r.leafOffset))
		}
	}
	return positions
}

// Hash returns an event's Merkle leaf hash, or false if the event is not in the segment. The segment remembers the
// leaf, and from then on uses it in preference to stored hashes. Events must be passed in log order.
func (s *Segment) Hash(e *wire.Event) (tlog.Hash, bool) {
	index, member := s.Index(e.Position)
	if n := len(s.leaves); !member || n > 0 && s.leaves[n-1].index >= index {
		s.foreignEventPosition = e.Position
		return tlog.Hash{}, false
	}
	return s.hashAndRecordLeaf(index, e, s.fieldCommitments(index, e)), true
}

func (s *Segment) hashAndRecordLeaf(index int64, e *wire.Event, c Commitments) tlog.Hash {
	s.rewriteClaims = append(s.rewriteClaims, s.Claims(e, &c)...)
	s.restorePreErasureCommitments(e.Position, &c)
	hash := leafHash(&s.buffer, e, &c)
	s.leaves = append(s.leaves, leaf{index, hash})
	return hash
}

// Forget discards the leaves and other state that calls to Hash have accumulated.
func (s *Segment) Forget() {
	s.leaves = nil
	s.rewriteClaims = nil
	s.foreignEventPosition = 0
}

// Salt returns the current salt of a field.
func (s *Segment) Salt(index int64, field int) Salt {
	salt, _ := s.salts.seed(saltNode(index-s.First, field)) // a missing salt simply yields a wrong commitment
	return salt
}

// fieldCommitments returns the salted hashes (commitments) of an event's current field values.
func (s *Segment) fieldCommitments(index int64, e *wire.Event) (c Commitments) {
	for field, value := range ValuesOf(e) {
		if value != nil {
			c[field] = Commit(s.Salt(index, field), value)
		}
	}
	return c
}

// Prune reduces the segment to the data needed to prove the kept events and the events of later segments. The caller
// must first call Hash for every event in the same leaf group (see Group) as a kept event. If the remaining hashes would
// no longer give the segment's root, it fails, and the segment must not be stored.
func (s *Segment) Prune(keep []domain.Position) error {
	leaves := s.leaves
	s.leaves = nil
	whole := s.checkRoot() == nil
	changed := s.changedEvents(leaves)
	s.leaves = leaves
	var offsets []int64
	kept := Segment{}
	for _, position := range keep {
		if index, member := s.Index(position); member {
			offsets = append(offsets, index-s.First)
			kept.addEventPosition(position, index-s.First)
		}
	}
	nodes, err := s.nodesToKeepFor(offsets)
	if err != nil {
		return cmp.Or(changed, err)
	}
	s.positionRuns = kept.positionRuns
	s.subtreeHashes = maps.Clone(nodes)
	s.leaves = nil
	if whole && s.checkRoot() != nil { // a segment that has already lost its root must not stop retention for good
		return cmp.Or(changed, ErrDamaged)
	}
	s.subtreeHashes = nodes // without the upper hashes that the check has cached, which would mask damage below them
	s.salts.keepOnly(offsets)
	s.Rewrites = slices.DeleteFunc(s.Rewrites, func(r Rewrite) bool { _, member := s.Index(r.Position); return !member })
	if len(offsets) == 0 {
		s.Channels = map[domain.ChannelID]string{}
	}
	s.encode()
	return nil
}

// Start returns the position of its first event that is still in the log, or To.
func (s *Segment) Start() domain.Position {
	if len(s.positionRuns) == 0 {
		return s.To
	}
	return s.positionRuns[0].position
}

// Segments is a list of Merkle tree segments, sorted by log position.
type Segments []*Segment

// At returns the segment whose range has a position, or nil.
func (all Segments) At(position domain.Position) *Segment {
	i, _ := slices.BinarySearchFunc(all, position, func(s *Segment, p domain.Position) int { return cmp.Compare(s.To, p) })
	if i == len(all) || all[i].From > position {
		return nil
	}
	return all[i]
}
