package commands

import (
	"leat/commands/internal/policy"
	"leat/eventstore/spec"
)

// Retry strategies.
const (
	Exponential = "exponential" // baseDelay, doubled at each attempt, up to maxDelay
	Fixed       = "fixed"       // baseDelay each time
)

// What a full queue does.
const (
	Reject           = "reject"           // a full queue refuses publishes
	DeadLetterOldest = "deadLetterOldest" // a full queue dead-letters its oldest messages; not for FIFO queues
	DropOldest       = "dropOldest"       // a full queue drops its oldest messages, or sends them to DeadLetterTo; not for FIFO
)

// PolicyPatchOf converts the JSON form of a patch.
func PolicyPatchOf(p spec.PolicyPatch) PolicyPatch { return policy.PatchOf(p) }
