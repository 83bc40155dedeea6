package eventstore

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"sort"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// OfflineChain verifies an archive's hash chain without a database, for package archive. It rehashes only the events
// sealed by earlier releases, because the Merkle tree proves newer ones.
type OfflineChain struct {
	seals  []domain.Seal
	erased erasedMessages
	search sealSearch
}

// Note records what verification needs from an archived event: a hash chain seal, or the digests of erased messages.
func (c *OfflineChain) Note(e *wire.Event) error {
	switch domain.Kind(e.Kind) {
	case LogSealed:
		seal, err := parseSeal(e.Data)
		c.Add(seal)
		return err
	case MessageErased:
		var data struct{ Payloads, Headers []*string }
		if json.Unmarshal(e.Data, &data) != nil || len(data.Payloads) != len(e.Messages) || len(data.Headers) != len(e.Messages) {
			return nil //nolint:nilerr // it has no digests
		}
		if c.erased == nil {
			c.erased = erasedMessages{}
		}
		for i, id := range e.Messages {
			if data.Payloads[i] != nil {
				c.erased[domain.Position(id)] = erasedMessage{e.Position, contentDigests{unhex(data.Payloads[i]), unhex(data.Headers[i])}}
			}
		}
	}
	return nil
}

func unhex(text *string) []byte {
	if text == nil {
		return nil
	}
	b, _ := hex.DecodeString(*text) // a malformed digest simply fails verification
	return b
}

// Add adds the next seal.
func (c *OfflineChain) Add(seal domain.Seal) { c.seals = append(c.seals, seal) }

// Link checks that the seals form a chain from begin to end. It returns the ranges that an earlier
// release has sealed, or a position at which the chain is broken.
func (c *OfflineChain) Link(begin, end domain.ChainPoint) (unsalted []domain.Seal, broken domain.Position, err error) {
	last := begin
	for _, seal := range slices.DeleteFunc(c.seals, func(s domain.Seal) bool { return s.To <= begin.To }) {
		if seal.From != last.To+1 || seal.Previous != last.Digest || sealDigest(&seal) != seal.Digest {
			return nil, last.To + 1, fmt.Errorf("the seal after position %d does not continue the chain", last.To)
		}
		last = chainPointOf(seal)
		if seal.Algorithm == unsaltedAlgorithm {
			unsalted = append(unsalted, seal)
		}
	}
	if last.To < end.To { // earlier releases did not archive the last seals
		return append(unsalted, domain.Seal{From: last.To + 1, To: end.To, Previous: last.Digest, Digest: end.Digest}), 0, nil
	}
	if last.To != end.To || last.Digest != end.Digest {
		return nil, end.To, fmt.Errorf("the chain does not end at position %d with the digest of the manifest", end.To)
	}
	return unsalted, 0, nil
}

// agreesWithErasure reports whether a message listed in an erasure is either erased, or still matches the digests that the erasure
// recorded.
func (c *OfflineChain) agreesWithErasure(row [][]byte) bool {
	kept, fault := c.erased.contentDigestsOf(domain.Position(decodeInteger(row[positionColumn])), row)
	if fault == "" {
		return true
	}
	found := contentDigestsOf(row)
	return found.payload != nil && bytes.Equal(found.payload, kept.payload) && bytes.Equal(found.headers, kept.headers)
}

// MatchesKept reports whether event rows hash to the digest recorded for a block of events that survived retention.
// leaves holds the leaf hashes of those events that are in the Merkle tree.
func (c *OfflineChain) MatchesKept(block domain.Block, rows [][][]byte, leaves map[domain.Position]domain.Digest) bool {
	var b blockHasher
	for _, row := range rows {
		if leaf, inTree := leaves[domain.Position(decodeInteger(row[positionColumn]))]; inTree {
			b.addLeaf(row, tlog.Hash(leaf))
		} else if c.agreesWithErasure(row) {
			unsaltedHasher(c.erased, false)(&b, row)
		} else {
			return false
		}
	}
	return b.finishBlock(block.To) == block
}

// Matches reports whether event rows hash to the digest of a seal that Link returned. Seals must be checked in order.
// ends and guessed are the known seal boundaries and the channels with guessed IDs, as in ImportedLog.
func (c *OfflineChain) Matches(seal domain.Seal, rows [][][]byte, ends []domain.Position, guessed []GuessedChannel) bool {
	s := &c.search
	if s.candidateIDs == nil {
		s.guessedChannels = guessed
		s.candidateIDs = map[domain.ChannelID]domain.ChannelID{}
		for _, g := range guessed {
			s.candidateIDs[g.ID] = g.ID
		}
	}
	for _, row := range rows {
		if !c.agreesWithErasure(row) {
			return false
		}
	}
	s.seal = seal
	s.rows = rows
	s.erased = c.erased
	s.hashBytesLeft = maxSealSearchBytes
	s.splitPositions = nil
	if seal.Algorithm == "" {
		s.splitPositions = slices.Clone(ends)
	}
	first := sort.Search(len(guessed), func(i int) bool { return guessed[i].First >= seal.From })
	end := sort.Search(len(guessed), func(i int) bool { return guessed[i].First > seal.To })
	for gaps, widest := range maxSkippedIDsPerGap {
		for _, s.format1 = range []bool{false, true} {
			if s.tryIDGaps(first, end, gaps, widest) {
				return true
			}
		}
	}
	for more := 1; more <= 2 && seal.Algorithm == ""; more++ {
		for _, s.format1 = range []bool{false, true} {
			if s.trySplitPositions(more, seal.To) {
				return true
			}
		}
	}
	return false
}
