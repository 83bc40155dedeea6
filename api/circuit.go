package api

import (
	"time"

	"leat/eventstore/domain"
)

// KeyCircuit describes a tripped circuit breaker of one routing key in a FIFO queue. Until it closes, new messages with
// that key are dead-lettered.
type KeyCircuit struct {
	Channel    string             `json:"channel"`
	RoutingKey string             `json:"routingKey"`
	State      string             `json:"state" enum:"open,halfOpen,closing" doc:"halfOpen: the broker delivers one message as a probe; closing: the circuit closes in a moment, and the dead letters of the key are recovered"`
	MessageID  domain.MessageID   `json:"messageId,omitempty" doc:"open: the dead letter that opened the circuit; halfOpen and closing: the probe message"`
	Reason     string             `json:"reason" doc:"why the message was dead-lettered, or \"by hand\""`
	OpenedAt   time.Time          `json:"openedAt"`
	ChangedAt  time.Time          `json:"changedAt"`
	ProbeAt    *time.Time         `json:"probeAt,omitempty" doc:"open: when the broker delivers the first dead letter as a probe; absent if it never does"`
	Admitted   []domain.MessageID `json:"admitted" nullable:"false" doc:"messages that may pass while the circuit is not closed"`
	// DeadLetters is nil in point-in-time queries, and while the views are rebuilt.
	DeadLetters *int64 `json:"deadLetters,omitempty" doc:"dead letters of the routing key now; absent with asOf, and while the queue views are rebuilt"`
}

// CircuitPage is a page of circuits, in the order of queues and routing keys.
type CircuitPage struct {
	Circuits   []KeyCircuit `json:"circuits" nullable:"false"`
	NextCursor string       `json:"nextCursor,omitempty" doc:"absent on the last page"`
}

// CloseCircuitRequest closes a circuit.
type CloseCircuitRequest struct {
	Recover bool `json:"recover,omitempty" doc:"whether to recover the dead letters of the key, in order and before newer messages; default false: they stay dead letters"`
}

// CircuitResult is the response to a request to open or close a circuit.
type CircuitResult struct {
	Changed   bool  `json:"changed" doc:"false: the circuit was in this state before"`
	Messages  int64 `json:"messages" doc:"open: messages that were dead-lettered; close: messages that were recovered"`
	Remaining int64 `json:"remaining,omitempty" doc:"close: dead letters that the key still has; newer messages overtake them until they are recovered"`
}
