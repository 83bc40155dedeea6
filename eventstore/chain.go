package eventstore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// sealAlgorithm identifies the digest algorithm. Any change, such as a new column of the log, needs a new name. Old
// seals are still verified with their own algorithm.
const (
	sealAlgorithm     = "leat-rfc6962-1" // block digests are computed from the leaves of the Merkle tree
	unsaltedAlgorithm = "leat-sha256-1"  // used by earlier releases
)

// sealDigest computes the value that Digest must have.
func sealDigest(s *domain.Seal) domain.Digest {
	text := append([]byte(s.Algorithm), 0)
	text = append(text, s.Previous[:]...)
	for _, n := range []int64{int64(s.From), int64(s.To), s.Events, s.Bytes, int64(len(s.Blocks))} {
		text = binary.BigEndian.AppendUint64(text, uint64(n))
	}
	for _, b := range s.Blocks {
		text = binary.BigEndian.AppendUint64(text, uint64(b.To))
		text = binary.BigEndian.AppendUint64(text, uint64(b.Events))
		text = append(text, b.Digest[:]...)
	}
	if s.Algorithm == sealAlgorithm {
		text = append(binary.BigEndian.AppendUint64(text, uint64(s.Size)), s.Root[:]...)
	}
	return sha256.Sum256(text)
}

// parseSeal reads the data of a log.sealed event.
func parseSeal(data []byte) (domain.Seal, error) {
	var s domain.Seal
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	err := decoder.Decode(&s)
	return s, err
}

// Size limits of a seal and its blocks. Tampering can be narrowed down to maxEventsPerBlock events.
const (
	maxEventsPerSeal  = tree.MaxLeaves
	maxBytesPerSeal   = 64 << 20
	maxEventsPerBlock = 1024
)

// blockHasher computes one digest per block, a run of consecutive events in the hash chain. Events must be added in log
// order.
type blockHasher struct {
	hasher      eventHasher
	blockEvents int64 // events in the current block
	totalBytes  int64 // bytes in all blocks so far
}

// add adds an event to the block.
func (b *blockHasher) add(row [][]byte, c contentDigests) {
	b.totalBytes += b.hasher.add(row, c)
	b.blockEvents++
}

// addLeaf adds an event of the Merkle tree to the block.
func (b *blockHasher) addLeaf(row [][]byte, leaf tlog.Hash) {
	b.totalBytes += b.hasher.addLeaf(row, leaf)
	b.blockEvents++
}

// finishBlock finishes the current hash chain block at the given position, returns it with its digest, and starts a new one.
func (b *blockHasher) finishBlock(to domain.Position) domain.Block {
	block := domain.Block{To: to, Events: b.blockEvents, Digest: b.hasher.sum()}
	b.blockEvents = 0
	return block
}
