package domain

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
)

// Digest is a SHA-256 checksum. Its text is 64 hexadecimal digits.
type Digest [sha256.Size]byte

// String formats the digest in hexadecimal.
func (d Digest) String() string { return hex.EncodeToString(d[:]) }

// ParseDigest parses the result of String.
func ParseDigest(s string) (d Digest, err error) {
	if err := d.UnmarshalText([]byte(s)); err != nil {
		return Digest{}, err
	}
	return d, nil
}

// MarshalText encodes the digest in hexadecimal.
func (d Digest) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText parses a digest from 64 hexadecimal digits.
func (d *Digest) UnmarshalText(text []byte) error {
	if len(text) != hex.EncodedLen(len(d)) {
		return fmt.Errorf("parse digest %q: not %d hexadecimal digits", text, hex.EncodedLen(len(d)))
	}
	if _, err := hex.Decode(d[:], text); err != nil {
		return fmt.Errorf("parse digest %q: %w", text, err)
	}
	return nil
}

// Block is a run of consecutive events within a hash chain seal. It has its own digest, so that tampering can be
// narrowed down to a few events. Each block starts where the previous one ends.
type Block struct {
	To     Position `json:"to"`
	Events int64    `json:"events"`
	Digest Digest   `json:"digest"`
}

// Seal is the data of a log.sealed event, a link of the log's hash chain. Its digest covers the events from From to To,
// and the digest of the seal before. No open transaction could still add an event up to To.
type Seal struct {
	From      Position `json:"from"`
	To        Position `json:"to"`
	Events    int64    `json:"events"`
	Bytes     int64    `json:"bytes"` // bytes that were digested
	Digest    Digest   `json:"digest"`
	Previous  Digest   `json:"previous"` // digest of the seal before; zeros for the first seal
	Algorithm string   `json:"algorithm"`
	Blocks    []Block  `json:"blocks"`
	Size      int64    `json:"size,omitempty"` // size of the Merkle tree at To; absent in seals of earlier releases
	Root      Digest   `json:"root,omitzero"`  // root hash of the Merkle tree

	Position Position `json:"-"` // position of the log.sealed event
}

// FaultKind says what is wrong with a part of the log.
type FaultKind string

// Results of the verification of the chain.
const (
	FaultChanged FaultKind = "changed" // there are as many events as were sealed, but they differ
	FaultRemoved FaultKind = "removed" // there are fewer events than were sealed
	FaultAdded   FaultKind = "added"   // there are more events than were sealed
	FaultSeal    FaultKind = "seal"    // no sealer wrote this log.sealed event
	FaultLink    FaultKind = "link"    // a seal does not continue the seal before, or is missing
)

// ChainFault is a part of the log that differs from its seal.
type ChainFault struct {
	Kind   FaultKind
	From   Position // range of positions where the fault is
	To     Position
	Seal   Position // position of the log.sealed event
	Sealed int64    // number of events that were sealed; set if events were changed, added or removed
	Found  int64    // number of events in the log
	Detail string   // a human-readable sentence
}

// ChainPoint is a place in the log's hash chain. Its digest covers all events up to To.
type ChainPoint struct {
	To     Position
	Digest Digest
	Seal   Position // position of the log.sealed event; 0 at the beginning of the chain
}

// String formats the chain point as "<to>:<seal>:<digest>".
func (p ChainPoint) String() string {
	return p.To.String() + ":" + p.Seal.String() + ":" + p.Digest.String()
}

// ParseChainPoint parses the result of String.
func ParseChainPoint(s string) (ChainPoint, error) {
	parts := strings.Split(s, ":")
	if len(parts) != 3 {
		return ChainPoint{}, fmt.Errorf("parse place in the chain %q: not three parts", s)
	}
	to, err := ParsePosition(parts[0])
	if err != nil {
		return ChainPoint{}, err
	}
	seal, err := ParsePosition(parts[1])
	if err != nil {
		return ChainPoint{}, err
	}
	digest, err := ParseDigest(parts[2])
	return ChainPoint{to, digest, seal}, err
}

// ChainPage is the result of verifying one part of the log's hash chain.
type ChainPage struct {
	Begin   ChainPoint // the page was verified from here on
	End     ChainPoint // the last seal of the page
	Seals   int
	Events  int64 // events that were digested
	Bytes   int64
	Faults  []ChainFault
	Settled Position // no open transaction can add events up to here, so the hash chain can reach this far
	Met     bool     // a seal in this page has the digest that the caller expected
	More    bool     // there are seals after End

	Erased   int64      // events whose fields an erasure has rewritten
	Erasures []Position // sorted message.erased events that are in this page, or explain its rewritten fields

	Missing [][2]Position // the first and last positions of the log's gaps that begin in this page
}

// LogPin is something that keeps retention from dropping the log from a position on.
type LogPin struct {
	What     string // messages, stream, dedup, republish, checkpoint, projection, mirror, archive or unplaced; for partitions also open, young, unsealed or unarchived
	Channel  string // name of the channel, projection or mirror, or location of the nightly archive; "" if there is none
	Position Position
}

// Blocks reports whether the pin keeps retention from dropping anything from its position on. Other pins only make it
// keep the events of some messages.
func (p LogPin) Blocks() bool {
	return p.What != "messages" && p.What != "unplaced" && p.What != "stream" && p.What != "dedup"
}

// LogPartition is a partition of the log. It has the positions from Low on, below High.
type LogPartition struct {
	Name     string
	Low      Position
	High     Position
	Bytes    int64      // size on disk, including indexes
	Events   int64      // estimated number of events; -1 if not yet known
	FirstAt  *time.Time // nil if the partition is empty
	LastAt   *time.Time
	Settled  bool    // no open transaction can add events
	Sealed   bool    // the log's hash chain covers the whole partition
	Digest   *string // digest of the chain at the partition's end; nil if no seal ends there
	Archived bool    // the whole partition is in archives
	Pins     []LogPin
}

// LogState describes the partitions of the log.
type LogState struct {
	Begin      Position // the log is complete from here on; earlier partitions are compacted
	Partitions []LogPartition
}
