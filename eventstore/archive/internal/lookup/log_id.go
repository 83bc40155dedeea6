package lookup

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// LogID returns the ID of the archived log, or "" if the archive does not tell it.
func LogID(s *Snapshot) (id domain.LogID, err error) {
	damaged := func() bool { return s.skippedDamagedFiles != nil && s.skippedDamagedFiles.Err() != nil }
	may := func(k *index.Keys) bool { return len(k.Settings) > 0 || damaged() } // log.archived events have the ID too
	err = Each(s, Search{High: s.Last, May: may}, func(e *wire.Event) (bool, error) {
		id = logIDIn(e, s.First == 1 && !damaged())
		return id == "", nil
	})
	return id, err
}

// logIDIn returns the ID that an event records or implies, or "". complete means that the archive has the whole log, so its
// first declaration is that of the first channel.
func logIDIn(e *wire.Event, complete bool) domain.LogID {
	type channel struct {
		ID         domain.ChannelID `json:"id"`
		DeclaredAt time.Time        `json:"declared_at"`
	}
	var data struct {
		channel
		Log   domain.LogID    `json:"log"`
		Table string          `json:"table"`
		Rows  json.RawMessage `json:"rows"`
	}
	if json.Unmarshal(e.Data, &data) != nil || data.Log != "" {
		return data.Log
	}
	if complete && e.Kind == string(eventstore.ChannelDeclared) {
		return derivedLogID(data.DeclaredAt)
	}
	var rows []channel
	if e.Kind == string(eventstore.CatalogSnapshot) && data.Table == "channels" && json.Unmarshal(data.Rows, &rows) == nil {
		for _, row := range rows {
			if row.ID == 1 {
				return derivedLogID(row.DeclaredAt)
			}
		}
	}
	return ""
}

// derivedLogID is leat_core.derived_log_id.
func derivedLogID(firstDeclared time.Time) domain.LogID {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(firstDeclared.UnixMicro())))
	return domain.LogID(hex.EncodeToString(sum[:8]))
}
