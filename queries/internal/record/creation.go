package record

import (
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// Creation describes how a message entered its channel: by a publish, or as a copy.
type Creation struct {
	ID         domain.MessageID
	Origin     domain.MessageID // the originally published message; the message's own ID unless it is a copy
	Parent     domain.MessageID // the message that it copies or corrects; otherwise 0
	Cause      string           // why it was created: link, dead_letter, redrive, republish or correction
	Position   domain.Position  // position of the event that created the message
	Channel    string
	ChannelID  domain.ChannelID
	Exchange   bool // the channel stores nothing
	Deleted    bool // the channel is deleted
	RoutingKey string
	Priority   int
	At         time.Time
	DueAt      *time.Time
	ExpiresAt  *time.Time
	Offset     *domain.Offset     // set only in a stream
	Trimmed    bool               // the stream does not keep the message any more
	CausedBy   []domain.MessageID // set only for a published message, not a copy

	Archived bool // its event is in the archive
}

// InExchangeOrStream reports whether the message is in an exchange or a stream, where messages are never acked.
func (b *Creation) InExchangeOrStream() bool { return b.Exchange || b.Offset != nil }

// ScanCreation reads a row that has the fields of a Creation in their order, except Archived.
func ScanCreation(row pgx.CollectableRow) (b Creation, err error) {
	err = row.Scan(&b.ID, &b.Origin, &b.Parent, &b.Cause, &b.Position, &b.Channel, &b.ChannelID, &b.Exchange, &b.Deleted,
		&b.RoutingKey, &b.Priority, &b.At, &b.DueAt, &b.ExpiresAt, &b.Offset, &b.Trimmed, &b.CausedBy)
	if b.Parent != 0 && b.Origin == b.ID {
		b.Cause = CauseCorrection
	}
	return b, err
}

// Reasons why a message was derived from its parent, besides "link". CauseDeadLetter: the parent was dead-lettered. CauseRedrive:
// an operator has moved it. CauseRepublish: the parent was published again. CauseCorrection: the message is not a copy, but a
// corrected replacement for a dead-lettered parent.
const (
	CauseDeadLetter = "dead_letter"
	CauseRedrive    = "redrive"
	CauseRepublish  = "republish"
	CauseCorrection = "correction"
)

// ArrivalData holds the routing and lineage fields in the data of message.published, message.copied and message.routed
// events.
type ArrivalData struct {
	Keys            []string           `json:"keys"`
	Parents         []domain.MessageID `json:"parents"`
	From            domain.Position    `json:"from"`
	Corrects        domain.MessageID   `json:"corrects"`
	CorrectedOrigin domain.MessageID   `json:"correctedOrigin"`
	CausedBy        []domain.MessageID `json:"causedBy"`
	DedupID         *string            `json:"dedupId"`
	Cause           string             `json:"cause"`
	To              []domain.Position  `json:"to"`
	Recall          domain.Position    `json:"recall"`
}

// ArrivalDataOf parses the data of an event, which may be nil.
func ArrivalDataOf(e *Event) (d ArrivalData) {
	if e == nil || len(e.Data) == 0 || jsonv2.Unmarshal(e.Data, &d) == nil {
		return d
	}
	d = ArrivalData{}
	_ = json.Unmarshal(e.Data, &d) // slower, but it goes on after a member in an unexpected format, which then counts as absent
	return d
}

// CreationsOf returns the messages that a publish or copy event adds to its channel. It leaves unset the fields that
// describe the channel's state and why a copy was made.
func CreationsOf(e *Event, d *ArrivalData) (list []Creation) {
	b := Creation{Position: e.Position, Channel: e.Channel, At: e.At, DueAt: e.DueAt, ExpiresAt: e.ExpiresAt, Offset: e.Offset}
	b.Priority = int(*cmp.Or(e.Priority, new(int16)))
	b.RoutingKey = *cmp.Or(e.RoutingKey, new(""))
	if e.Kind == eventstore.MessagePublished {
		b.ID = domain.MessageID(e.Position)
		b.Origin = domain.MessageID(e.Position)
		b.Parent = d.Corrects
		b.CausedBy = d.CausedBy
		if b.Parent != 0 {
			b.Cause = CauseCorrection
		}
		return []Creation{b}
	}
	for i := 0; e.Kind == eventstore.MessageCopied && i < min(len(e.MessageIDs), len(e.OriginIDs)); i++ {
		b.ID = e.MessageIDs[i]
		b.Origin = e.OriginIDs[i]
		b.Parent = e.OriginIDs[i]
		if i < len(d.Parents) {
			b.Parent = d.Parents[i]
		}
		if e.RoutingKey == nil && i < len(d.Keys) {
			b.RoutingKey = d.Keys[i]
		}
		if e.Offset != nil {
			b.Offset = new(*e.Offset + domain.Offset(i))
		}
		list = append(list, b)
	}
	return list
}

// MessageParameters returns the messages' IDs and channels as statement parameters, and a slice for the results.
func MessageParameters(messages []Creation) (ids []int64, channels []int32, list []domain.Position) {
	for _, b := range messages {
		ids = append(ids, int64(b.ID))
		channels = append(channels, int32(b.ChannelID))
	}
	return ids, channels, make([]domain.Position, len(messages))
}
