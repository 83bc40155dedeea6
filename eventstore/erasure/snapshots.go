package erasure

import (
	"encoding/json"
	"strconv"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Snapshot is a message with the state of an entity, as the clients store it: under the entity's routing key, with the
// members version, state and basis. Only the basis says which stream has the entity's events.
type Snapshot struct {
	Version int64
	Basis   domain.Basis
}

// ParseSnapshot reads a payload. ok is false if it is no snapshot, or one without a basis.
func ParseSnapshot(payload []byte) (_ Snapshot, ok bool) {
	var stored struct {
		Version int64           `json:"version"`
		State   json.RawMessage `json:"state"`
		Basis   string          `json:"basis"`
	}
	if json.Unmarshal(payload, &stored) != nil || stored.State == nil {
		return Snapshot{}, false
	}
	s := Snapshot{stored.Version, domain.ParseBasis(stored.Basis)}
	return s, s.Basis != nil
}

// Stream has the two values with which a basis may name a versioned stream; see projections/streams/key_page.sql.
type Stream struct {
	DeclaredAt int64 // in Unix microseconds
	Identity   int64
}

// Contains reports whether the snapshot was derived from an event of its key. An event that was published before the
// stream became versioned may come without a version, as -1. It is in every snapshot.
func (s Snapshot) Contains(stream Stream, version int64) bool {
	return (s.Basis[0] == stream.Identity || s.Basis[0] == stream.DeclaredAt) && s.Version >= max(version, 1)
}

// VersionOf returns the version that a publish or copy event records for its message i, or -1.
func VersionOf(e *wire.Event, i int) int64 {
	if e.Origins == nil {
		return asInteger(valueAtPath(decodeJSON(e.Data), "keyVersion"))
	}
	return asInteger(valueAtPath(decodeJSON(e.Data), "keyVersions", strconv.Itoa(i)))
}
