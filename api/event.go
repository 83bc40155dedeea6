package api

import (
	"leat/eventstore/domain"
)

// EventPage is a page of the log.
type EventPage struct {
	Events     []Event `json:"events" nullable:"false"`
	NextCursor string  `json:"nextCursor,omitempty" doc:"absent on the last page"`

	SettledPosition domain.Position `json:"settledPosition,omitempty" doc:"with follow=true: newer events are from the next position on"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// History is a page of the events that name a message, in order.
type History struct {
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	Events          []Event          `json:"events" nullable:"false"`
	NextCursor      string           `json:"nextCursor,omitempty" doc:"absent on the last page"`
	Lineage         *Lineage         `json:"lineage,omitempty" doc:"the family of the message; only on the first page"`

	Missing [][2]domain.Position `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log since the message was created. Events in them are not shown"`
	Omitted []Omission           `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// Lineage is a published message and all copies and corrections derived from it, directly or indirectly.
type Lineage struct {
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	Messages        []LineageMessage `json:"messages" nullable:"false" doc:"the origin and its copies as a tree, depth first; copies of one message are in the order of their ids"`
	Truncated       bool             `json:"truncated" doc:"parts were left out; the messages that they belong to have nextCopies or nextEvents"`
	PointFailures   []FlowStep       `json:"pointFailures,omitempty" nullable:"false" doc:"only from GET /v1/messages/{id}/lineage: up to 100 replication points that are retrying one of the messages, have parked it, or have stopped at or before it"`

	ForeignCauses *domain.ForeignCauses `json:"foreignCauses,omitempty" doc:"causes of the origin that belong to another log"`
	Missing       [][2]domain.Position  `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log since the origin was published. Events and copies in them are not shown"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// LineageMessage is one message in a lineage: the original, a copy or a correction.
type LineageMessage struct {
	MessageID       domain.MessageID `json:"messageId"`
	OriginMessageID domain.MessageID `json:"originMessageId"`
	ParentMessageID domain.MessageID `json:"parentMessageId,omitempty" doc:"message that this one is a copy or a correction of; absent for the origin"`
	Depth           int              `json:"depth" doc:"level in the tree; 0 for the origin"`
	Cause           string           `json:"cause,omitempty" doc:"why the copy was made: link, deadLetter, redrive or republish; correction: it is a new message that replaces its parent, a dead letter"`
	Channel         string           `json:"channel"`
	RoutingKey      string           `json:"routingKey"`
	State           string           `json:"state,omitempty" doc:"as in GET /v1/messages/{id}; absent if there is a nextEvents"`
	Events          []Event          `json:"events" nullable:"false" doc:"events of this message, and the pauses of its queue, without payloads and without the ids of other messages"`
	NextEvents      string           `json:"nextEvents,omitempty" doc:"there are more events: the cursor for GET /v1/messages/{messageId}/history"`
	NextCopies      string           `json:"nextCopies,omitempty" doc:"there may be more copies: the cursor for GET /v1/messages/{messageId}/lineage"`

	Forwarded *Forwarded `json:"forwarded,omitempty" doc:"redriven: present if its queue has moved it to its dead-letter target, and absent if an operator has moved it"`
	Returned  *Returned  `json:"returned,omitempty" doc:"present if a return has removed it from an error queue, or has created it"`
}
