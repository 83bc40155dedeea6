package api

import (
	"time"

	"leat/eventstore/domain"
)

const (
	// FeatureCauses is listed in Session.Features if the broker accepts the causedBy field of messages.
	FeatureCauses = "causes"
	// CausedByHeader names the causes of a message in protocols that have no field for them.
	CausedByHeader = "leat-caused-by"
)

// ParseCauses parses the value of CausedByHeader: up to 100 message ids, separated by commas.
func ParseCauses(text string) ([]domain.MessageID, error) { return domain.ParseCauses(text) }

// FormatCauses returns the value of CausedByHeader.
func FormatCauses(ids []domain.MessageID) string { return string(domain.AppendCauses(nil, ids)) }

// Flow is a page of the messages that are connected to a message by causes and copies.
type Flow struct {
	MessageID  domain.MessageID `json:"messageId"`
	Messages   []FlowMessage    `json:"messages" nullable:"false" doc:"in the order of their ids; the first page has the message and those nearest to it"`
	NextCursor string           `json:"nextCursor,omitempty" doc:"absent on the last page; a page before that may be short or empty"`
	Truncated  bool             `json:"truncated" doc:"messages may be missing from all pages, because the flow exceeds a limit, the projection causes is far behind, or the log has a gap"`
	Behind     string           `json:"behind,omitempty" enum:"transaction,projection" doc:"why the newest effects are missing: a transaction that has published is open, or the projection causes is far behind"`

	Missing [][2]domain.Position `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log that may have had messages of the flow"`

	Outcome    string     `json:"outcome,omitempty" enum:"finished,failed,pending" doc:"only with wait: what has become of the message and its descendants; pending: the wait ended first"`
	Summary    string     `json:"summary,omitempty" doc:"only with wait: human-readable; names a message that has failed, with its error, or one that is pending"`
	Unfinished []FlowStep `json:"unfinished,omitempty" nullable:"false" doc:"only with wait: up to 100 steps, first the failed ones, then the pending ones, then the delayed ones"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// Outcomes of waiting for a flow: a message and all the messages that it has caused.
const (
	FlowFinished = "finished"
	FlowFailed   = "failed"
	FlowPending  = "pending"
)

// FlowStep is an unfinished message in a flow, the set of messages connected by causes and copies. Its queue, or a
// replication point of its stream, has not yet processed it successfully.
type FlowStep struct {
	MessageID domain.MessageID `json:"messageId"`
	Channel   string           `json:"channel"`
	Point     string           `json:"point,omitempty"`
	Status    string           `json:"status" enum:"failed,pending,delayed" doc:"failed: a dead letter, also one that has moved to an error queue, or the point has stopped or parked the message; delayed: on purpose, so it is not awaited. A message in backoff is pending"`
	State     string           `json:"state,omitempty" doc:"of the message in its queue"`
	Error     string           `json:"error,omitempty" doc:"why it or its last attempt has failed, or why its point is paused"`

	Behind      domain.MessageID `json:"behind,omitempty" doc:"ready in a FIFO queue: the delayed or in-flight message of its key that it waits for"`
	BehindUntil *time.Time       `json:"behindUntil,omitempty" doc:"when that message is due; absent if it is in flight"`
	Paused      string           `json:"paused,omitempty" doc:"ready: why its queue is paused"`

	Forwarded *Forwarded `json:"forwarded,omitempty" doc:"failed: present if its queue has moved it to an error queue"`
}

// FlowMessage is one message of a flow, which is a set of messages connected by causes and copies.
type FlowMessage struct {
	MessageID       domain.MessageID   `json:"messageId"`
	OriginMessageID domain.MessageID   `json:"originMessageId"`
	ParentMessageID domain.MessageID   `json:"parentMessageId,omitempty" doc:"message that this one is a copy or a correction of"`
	Via             string             `json:"via,omitempty" doc:"how it came from its parent: link, deadLetter, redrive, republish or correction"`
	CausedBy        []domain.MessageID `json:"causedBy,omitempty" nullable:"false" doc:"causes of a published message; a copy has its parent instead. They may be in no page"`
	Channel         string             `json:"channel"`
	RoutingKey      string             `json:"routingKey"`
	State           string             `json:"state,omitempty" doc:"as in GET /v1/messages/{id}; absent if the history of the message is too long to be read here"`
	Attempts        int                `json:"attempts" doc:"deliveries that count as attempts"`
	PublishedAt     time.Time          `json:"publishedAt" doc:"for a copy, when the copy was made"`
	DeliveredAt     *time.Time         `json:"deliveredAt,omitempty" doc:"time of the first delivery from a queue"`
	SettledAt       *time.Time         `json:"settledAt,omitempty" doc:"when the message left its queue, or became a dead letter"`
	Reason          string             `json:"reason,omitempty" doc:"dead: why the message became a dead letter"`
	Cancelled       bool               `json:"cancelled,omitempty" doc:"purged: true if the message was cancelled, by id or by routing key"`

	Publisher string `json:"publisher,omitempty" doc:"client that published the message, or whose request made the copy"`
	Type      string `json:"type,omitempty" doc:"its header type, ce-type or amqp-type"`
	Preview   string `json:"preview,omitempty" doc:"first 120 bytes of its payload, and … if there are more; absent for binary data"`
	Erased    bool   `json:"erased,omitempty" doc:"true: its content was erased"`

	ForeignCauses *domain.ForeignCauses `json:"foreignCauses,omitempty" doc:"causes of a published message that belong to another log, where the flow began"`

	Forwarded *Forwarded `json:"forwarded,omitempty" doc:"redriven: present if its queue has moved it to its dead-letter target, and absent if an operator has moved it"`
	Returned  *Returned  `json:"returned,omitempty" doc:"present if a return has removed it from an error queue, or has created it"`
}

// ObservedFlows lists the pairs of channels that are connected by message causes.
type ObservedFlows struct {
	Flows    []ObservedFlow `json:"flows" nullable:"false" doc:"the busiest first"`
	Complete bool           `json:"complete" doc:"false: there are more than 1000"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// ObservedFlow counts the messages in a channel that were caused by messages of a given channel, which may be the same
// one.
type ObservedFlow struct {
	Source        string           `json:"source" doc:"channel of the causes"`
	Target        string           `json:"target" doc:"channel to which the effects were published"`
	Messages      int64            `json:"messages" doc:"number of effects"`
	LastAt        time.Time        `json:"lastAt" doc:"when the last effect was published"`
	LastMessageID domain.MessageID `json:"lastMessageId" doc:"the last effect"`
}
