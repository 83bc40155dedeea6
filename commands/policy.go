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

// Policy says how a channel treats its messages. docs/reference/settings.md describes the fields and their
// defaults.
type Policy = policy.Policy

// PolicyPatch sets fields of a Policy. A nil field keeps its current value or default.
type PolicyPatch = policy.Patch

// Circuit is a group of fields in a Policy.
type Circuit = policy.Circuit

// CircuitPatch is a group of fields in a Patch.
type CircuitPatch = policy.CircuitPatch

// Limit is a group of fields in a Policy.
type Limit = policy.Limit

// LimitPatch is a group of fields in a Patch.
type LimitPatch = policy.LimitPatch

// Retention is a group of fields in a Policy.
type Retention = policy.Retention

// RetentionPatch is a group of fields in a Patch.
type RetentionPatch = policy.RetentionPatch

// Retry is a group of fields in a Policy.
type Retry = policy.Retry

// RetryPatch is a group of fields in a Patch.
type RetryPatch = policy.RetryPatch

// PolicyPatchOf converts the JSON form of a patch.
func PolicyPatchOf(p spec.PolicyPatch) PolicyPatch { return policy.PatchOf(p) }
