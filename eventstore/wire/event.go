// Package wire has the JSON form of events, which the HTTP API and archives share.
//
// Apart from the types that package api exposes, this package may change in any release.
package wire

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// Event is an event of the log.
type Event struct {
	Position   domain.Position       `json:"position"`
	At         time.Time             `json:"at"`
	Kind       string                `json:"kind"`
	Channel    string                `json:"channel,omitempty"`
	Actor      string                `json:"actor,omitempty"`
	Messages   []domain.MessageID    `json:"messageIds,omitempty" nullable:"false" doc:"ids of the event's messages; the id of a published message is the position of its event"`
	Ranges     [][2]domain.MessageID `json:"messageRanges,omitempty" nullable:"false" doc:"pairs of a first and a last message id, instead of messageIds if there are very many"`
	Origins    []domain.MessageID    `json:"originMessageIds,omitempty" nullable:"false" doc:"origins of the messages, if they differ from messageIds"`
	Delivery   domain.Position       `json:"delivery,omitempty"`
	Offset     *domain.Offset        `json:"offset,omitempty" doc:"offset of the message in a stream; for a batch of copies, offset of the first copy"`
	DueAt      *time.Time            `json:"dueAt,omitempty" doc:"the message is not delivered before this time; for a delivery, the end of the lease"`
	ExpiresAt  *time.Time            `json:"expiresAt,omitempty"`
	RoutingKey *string               `json:"routingKey,omitempty"`
	Priority   *int                  `json:"priority,omitempty"`
	Content
	Data json.RawMessage `json:"data,omitempty" doc:"further data, which depends on the kind of event"`
}
