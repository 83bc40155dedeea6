package api

import "time"

// Forwarded describes a dead letter that its queue has moved to its dead-letter target, instead of keeping it. The state of
// such a message is redriven, although nobody has recovered it.
type Forwarded struct {
	Outcome string   `json:"outcome" enum:"failed,returned,retrying,delayed" doc:"failed: it went to an error queue, and has failed whatever becomes of the copy; returned: an operator has returned it from there since, so the returned message decides; retrying: it went into a retry loop, or into a delay queue in which it expires; delayed: a delay queue has passed it on"`
	Reason  string   `json:"reason" doc:"why the message became a dead letter"`
	Error   string   `json:"error,omitempty" doc:"the error class and text that its last consumer gave"`
	To      []string `json:"to,omitempty" nullable:"false" doc:"the queues and streams that got a copy, without those that the user may not read"`
}

// Returned describes an operator's return of a message from an error queue, to the queue in which it had failed or to a named one.
type Returned struct {
	By   string    `json:"by,omitempty" doc:"the actor that returned it"`
	At   time.Time `json:"at"`
	From string    `json:"from,omitempty" doc:"the error queue; absent if the user may not read it"`
	To   string    `json:"to,omitempty" doc:"the queue that has got it; absent if the user may not read it"`

	Moved bool `json:"moved,omitempty" doc:"the operator has named that queue, so the message need not have failed there"`
}
