package archive

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"time"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// LogID returns the ID of the archived log, as a restore would find it. It is "" if the archive lacks the first channel,
// because retention of 1.0.0 or earlier had dropped its declaration, or because that is in a damaged file.
func (r *Reader) LogID(ctx context.Context) (id eventstore.LogID, err error) {
	ctx, skipped := SkipDamaged(ctx)
	err = r.Read(ctx, func(s *Snapshot) error {
		return s.each(search{high: s.Last, may: func(k *keys) bool { return len(k.Settings) > 0 }}, func(e *wire.Event) (bool, error) {
			id = logIDIn(e, s.First == 1 && skipped() == nil)
			return id == "", nil
		})
	})
	return id, err
}

// logIDIn returns the ID that an event records or implies, or "". complete means that the archive has the whole log, so its
// first declaration is that of the first channel.
func logIDIn(e *wire.Event, complete bool) eventstore.LogID {
	type channel struct {
		ID         eventstore.ChannelID `json:"id"`
		DeclaredAt time.Time            `json:"declared_at"`
	}
	var data struct {
		channel
		Log   eventstore.LogID `json:"log"`
		Table string           `json:"table"`
		Rows  json.RawMessage  `json:"rows"`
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
func derivedLogID(firstDeclared time.Time) eventstore.LogID {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(nil, uint64(firstDeclared.UnixMicro())))
	return eventstore.LogID(hex.EncodeToString(sum[:8]))
}
