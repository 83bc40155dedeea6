package eventstore

import (
	"encoding/json"
	"slices"
	"time"

	"leat/eventstore/domain"
)

// Event is one row of the log. A published message has an event of its own, whose position
// is the message's id. Every other event names all messages of its batch.
type Event struct {
	Position    domain.Position
	At          time.Time // by the clock of the database server
	Kind        domain.Kind
	ChannelID   domain.ChannelID // 0: the event belongs to no channel
	Delivery    *domain.Position // the delivery that the event begins or ends
	Offset      *domain.Offset   // in a stream: offset of the message, or of the first copy
	DueAt       *time.Time
	ExpiresAt   *time.Time
	Priority    *int16             // nil means 0
	RoutingKey  *string            // set for a published message
	Payload     []byte             // set for a published message
	ContentType *string            // nil means application/json
	Headers     json.RawMessage    // nil means {}
	Actor       string             // name of the client that caused the event; "" when not known
	MessageIDs  []domain.MessageID // the messages of a batch event
	OriginIDs   []domain.MessageID // nil: each message is its own origin
	Data        json.RawMessage    // other data, which depends on the kind

	// Replaces MessageIDs in a batch event that names very many messages.
	MessageRanges []MessageRange
}

// MessageRange stands for the messages with ids from First to Last.
type MessageRange struct{ First, Last domain.MessageID }

// Reasons why a message was dead-lettered, as in the data of message.dead_lettered.
const (
	Rejected         = "rejected"          // a consumer refused the message
	NonRetryable     = "non_retryable"     // the message failed with an error class that the queue does not retry
	RetriesExhausted = "retries_exhausted" // the message failed too often
	TimeOver         = "expired"           // the message expired, and the queue dead-letters expired messages
	CircuitOpen      = "circuit_open"      // the circuit of the message's key was open
	QueueOverflow    = "queue_full"        // the queue made room for newer messages
)

var deadLetterReasons = []string{Rejected, NonRetryable, RetriesExhausted, TimeOver, CircuitOpen, QueueOverflow}

// DeathReasons lists all reasons.
func DeathReasons() []string { return slices.Clone(deadLetterReasons) }

// IsDeathReason reports whether text is one of DeathReasons.
func IsDeathReason(text string) bool { return slices.Contains(deadLetterReasons, text) }
