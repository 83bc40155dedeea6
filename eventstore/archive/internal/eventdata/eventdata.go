// Package eventdata reads facts from the data of archived events, such as their causes.
package eventdata

import (
	"bytes"
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// OrZero returns the value of an optional field, or its zero value.
func OrZero[T any](v *T) (zero T) {
	if v == nil {
		return zero
	}
	return *v
}

// Weight estimates the memory of an event.
func Weight(e *wire.Event) int {
	return 128 + len(e.Bytes()) + len(e.Headers) + len(e.Data) + 8*(len(e.Messages)+len(e.Origins))
}

// CorrectedBy returns the origin ID of a dead letter if the event publishes an edited version of it, and otherwise 0.
func CorrectedBy(e *wire.Event) domain.MessageID {
	var data struct {
		Origin domain.MessageID `json:"correctedOrigin"`
	}
	if e.Kind != string(eventstore.MessagePublished) || !bytes.Contains(e.Data, []byte(`"correctedOrigin"`)) || json.Unmarshal(e.Data, &data) != nil {
		return 0
	}
	return data.Origin
}

// ScheduledBy returns the message of a schedule.advanced event, or 0.
func ScheduledBy(e *wire.Event) domain.MessageID {
	var data struct {
		Message domain.MessageID `json:"message_id"`
	}
	if e.Kind != string(eventstore.ScheduleAdvanced) || json.Unmarshal(e.Data, &data) != nil {
		return 0
	}
	return data.Message
}

// CutBy returns the stream fork that an event declares, if it branches off in the middle of a message, and otherwise
// nil.
func CutBy(e *wire.Event) *eventstore.Fork {
	var data struct {
		Stream eventstore.DurableStream `json:"durable_stream"`
	}
	if e.Kind != string(eventstore.ChannelDeclared) || json.Unmarshal(e.Data, &data) != nil || data.Stream.Fork == nil || data.Stream.Fork.SubOffset == 0 {
		return nil
	}
	return data.Stream.Fork
}

// CausesOf returns the message IDs in the causedBy field of a message.published event, or nil for other events.
func CausesOf(e *wire.Event) []domain.MessageID {
	var data struct {
		Causes []domain.MessageID `json:"causedBy"`
	}
	if e.Kind != string(eventstore.MessagePublished) || !bytes.Contains(e.Data, []byte(`"causedBy"`)) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Causes
}

// RecordedRewrites returns the rewrites of a log.resealed event, or nil.
func RecordedRewrites(e *wire.Event) []tree.Rewrite {
	var data tree.Resealed
	if e.Kind != string(eventstore.LogResealed) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Rewrites
}

// CurrentKind returns today's name of an event's kind. Format 1 had other names for some.
func CurrentKind(e *wire.Event) string {
	if rest, renamed := strings.CutPrefix(e.Kind, "replay."); renamed {
		return "republish." + rest
	}
	if e.Kind == string(eventstore.MessageRecovered) && bytes.HasPrefix(e.Data, []byte(`{"to":`)) {
		return string(eventstore.MessageRedriven)
	}
	return e.Kind
}

// MayBeRenamed reports whether CurrentKind may give an event of a stored kind another one.
func MayBeRenamed(kind []byte) bool {
	return bytes.HasPrefix(kind, []byte("replay.")) || string(kind) == string(eventstore.MessageRecovered)
}

// OriginsOf returns the origin IDs (IDs of the originally published messages) of the messages that an event publishes
// or copies into its channel.
func OriginsOf(e *wire.Event) []domain.MessageID {
	if e.Kind == string(eventstore.MessagePublished) {
		return e.Messages
	}
	return e.Origins
}

// IsErased reports whether a published message has had its payload and headers erased. A consumer that forwards an
// erased message also publishes its marker header, but that header then refers to an erasure older than the new
// message.
func IsErased(e *wire.Event) bool {
	digits, marked := bytes.CutPrefix(e.Headers, []byte(`{"leat-erased": `))
	if !marked || len(e.Bytes()) > 0 {
		return false
	}
	erasure, err := strconv.ParseInt(string(bytes.TrimSuffix(digits, []byte("}"))), 10, 64)
	return err == nil && domain.Position(erasure) > e.Position
}

// IsBlank reports whether an event is that of an erased message or schedule.
func IsBlank(e *wire.Event) bool {
	return e.Kind == string(eventstore.MessagePublished) && IsErased(e) ||
		e.Kind == string(eventstore.ScheduleDeclared) && bytes.Contains(e.Data, []byte(`{"leat-erased": true}`))
}

// DeclarationsOf returns when the channels in an event were declared.
func DeclarationsOf(e *wire.Event) (times []int64) {
	type row struct {
		At time.Time `json:"declared_at"`
	}
	var data struct {
		row
		Table string `json:"table"`
		Rows  []row  `json:"rows"`
	}
	declared := e.Kind == string(eventstore.ChannelDeclared)
	if !declared && e.Kind != string(eventstore.CatalogSnapshot) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	if declared {
		return []int64{cmp.Or(data.At, e.At).UnixMicro()}
	}
	for _, r := range data.Rows {
		if data.Table == "channels" && !r.At.IsZero() {
			times = append(times, r.At.UnixMicro())
		}
	}
	return times
}
