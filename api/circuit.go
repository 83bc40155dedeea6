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

	Counts *CircuitCounts `json:"counts,omitempty" doc:"what closing the circuit would recover or let expire; absent if deadLetters is"`

	Detail     string `json:"detail,omitempty" doc:"the reason that the last consumer of the message gave, while that is a dead letter; absent if deadLetters is"`
	ErrorClass string `json:"errorClass,omitempty" doc:"the error class that it gave"`
}

// CircuitCounts counts the dead letters of a circuit's routing key by their kind.
type CircuitCounts struct {
	Failed         int64      `json:"failed" doc:"dead letters that died for a reason of their own, and block the key"`
	Held           int64      `json:"held" doc:"dead letters that only wait behind the circuit"`
	Skipped        int64      `json:"skipped" doc:"dead letters that the key has left behind; closing the circuit leaves them, unless exceptSkipped is false"`
	HeldExpired    int64      `json:"heldExpired" doc:"those of held whose TTL has ended; they expire when they return, unless the circuit is closed with renewTtl"`
	SkippedExpired int64      `json:"skippedExpired" doc:"those of skipped that would expire in the same way"`
	NextExpiryAt   *time.Time `json:"nextExpiryAt,omitempty" doc:"when the TTL of the next held message ends"`
}

// CircuitPage is a page of circuits, in the order of queues and routing keys.
type CircuitPage struct {
	Circuits   []KeyCircuit `json:"circuits" nullable:"false"`
	NextCursor string       `json:"nextCursor,omitempty" doc:"absent on the last page"`
}

// CloseCircuitRequest closes a circuit. By default, the key's failed and held messages return to the queue, in order, and
// the skipped ones stay dead letters.
type CloseCircuitRequest struct {
	// Abandon leaves the failed and held messages behind, as skipped dead letters. The client sends it as "recover": false.
	Abandon bool `json:"-"`
	// ReplaySkipped also returns the skipped dead letters, out of order. The client sends it as "exceptSkipped": false.
	ReplaySkipped bool `json:"-"`

	// Recover and ExceptSkipped are true by default, so the client takes false to mean that they are not set.
	Recover       bool `json:"recover,omitempty" doc:"default true: the key's failed and held messages return to the queue, in order and before newer messages; false abandons them, as skipped dead letters"`
	ExceptSkipped bool `json:"exceptSkipped,omitempty" doc:"default true: the skipped dead letters stay; false recovers them too, although newer messages may have superseded them"`

	RenewTTL  bool `json:"renewTtl,omitempty" doc:"held messages get the queue's messageTtl, if any, instead of the TTL that they have kept, so that none expires now; needs recover"`
	LetExpire bool `json:"letExpire,omitempty" doc:"close even if the key's newest message expires while an older one is delivered; without this or renewTtl, that fails with would_expire"`
}

// CloseCircuitsRequest closes a queue's circuits: a page of them, unless RoutingKeys or AllPages is set.
type CloseCircuitsRequest struct {
	CloseCircuitRequest
	Cursor string `json:"cursor,omitempty" doc:"nextCursor of the previous page"`
	Limit  int    `json:"limit,omitempty" minimum:"0" maximum:"1000" doc:"most circuits of a page; default 100"`

	RoutingKeys *[]string `json:"routingKeys,omitempty" minItems:"1" maxItems:"1000" doc:"only the circuits of these keys"`
	AllPages    bool      `json:"allPages,omitempty" doc:"go on to the last circuit in this request"`
	DryRun      bool      `json:"dryRun,omitempty" doc:"whether to count the circuits and their messages only, and change nothing"`

	OpenedBefore *time.Time `json:"openedBefore,omitempty" doc:"only circuits that were opened before this time, such as the countedAt of a dry run. Opening one again by hand counts, but a failed probe does not"`
}

// CloseCircuitsResult is the response to a request to close a page of circuits.
type CloseCircuitsResult struct {
	Closed     int64  `json:"closed" doc:"circuits that were closed"`
	Busy       int64  `json:"busy" doc:"circuits that stay as they were, because an open transaction holds their routing key"`
	Messages   int64  `json:"messages" doc:"messages that were recovered, and wait for their delivery"`
	Expired    int64  `json:"expired" doc:"messages that have expired instead, because their TTL had ended"`
	Skipped    int64  `json:"skipped" doc:"those of messages that had been skipped"`
	Remaining  int64  `json:"remaining" doc:"dead letters that the keys of the closed circuits still have"`
	NextCursor string `json:"nextCursor,omitempty" doc:"absent on the last page"`

	Warning string `json:"warning,omitempty" doc:"present if the queue's deadLetterRetention will remove the remaining dead letters of a close with recover: false"`

	WouldExpire int64 `json:"wouldExpire,omitempty" doc:"circuits that stay as they were, because their key would end on an older message; they need renewTtl, letExpire or recover: false"`

	NextExpiryAt *time.Time `json:"nextExpiryAt,omitempty" doc:"only in a dry run: when the TTL of the next held message ends"`
	CountedAt    *time.Time `json:"countedAt,omitempty" doc:"only in a dry run: as openedBefore, it keeps the command from closing later circuits"`
}

// CircuitResult is the response to a request to open or close a circuit.
type CircuitResult struct {
	Changed   bool  `json:"changed" doc:"false: the circuit was in this state before"`
	Messages  int64 `json:"messages" doc:"open: messages that were dead-lettered; close: messages that were recovered, and wait for their delivery"`
	Remaining int64 `json:"remaining,omitempty" doc:"close: dead letters that the key still has; newer messages overtake them until they are recovered"`
	Expired   int64 `json:"expired,omitempty" doc:"close: messages that have expired instead of being recovered, because their TTL had ended. With deadLetterExpired, they are skipped dead letters now"`
	Skipped   int64 `json:"skipped,omitempty" doc:"close: those of messages that had been skipped"`

	Warning string `json:"warning,omitempty" doc:"close: present if the queue's deadLetterRetention will remove the remaining dead letters of a close with recover: false"`
}
