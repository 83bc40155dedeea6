package api

import (
	"encoding/json"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// Proof is cryptographic evidence that the events of a message and its copies are in the log.
type Proof = evidence.Proof

// LogCheckpoint is the last signed checkpoint of the log.
type LogCheckpoint struct {
	Checkpoint  string          `json:"checkpoint" doc:"a signed note in the format of c2sp.org/tlog-checkpoint; empty until there is an event to seal"`
	To          domain.Position `json:"to" doc:"last position that it covers"`
	Digest      string          `json:"digest,omitempty" doc:"of the seal that has its root; absent if the log has changed"`
	Consistency [][]byte        `json:"consistency,omitempty" nullable:"false" doc:"RFC 6962 consistency proof from the size since; absent unless the tree is larger"`
	SinceTo     domain.Position `json:"sinceTo,omitempty" doc:"last position that the checkpoint of the size since covers"`
	Keys        []string        `json:"keys,omitempty" nullable:"false" doc:"public keys of this broker, newest first, and then the same keys under the name of the checkpoint's origin"`
}

// LogSegments is a page of Merkle tree segments, as archives store them.
type LogSegments struct {
	Segments []json.RawMessage `json:"segments" nullable:"false" doc:"hashes and salts for each seal; to is its last position"`
}
