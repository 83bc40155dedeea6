package domain

import "time"

// Connection describes a connection over which a consumer receives a queue's messages.
type Connection struct {
	Client   string    `json:"client" doc:"address from which the consumer is connected"`
	Prefetch int       `json:"prefetch" doc:"how many messages the consumer may have at once; 65535 if it set no limit"`
	Since    time.Time `json:"since"`

	InFlight  int        `json:"inFlight,omitzero" doc:"messages that the connection has; absent unless it has had one of them for some seconds"`
	HeldSince *time.Time `json:"heldSince,omitempty" doc:"when the connection got the oldest of these messages"`
}
