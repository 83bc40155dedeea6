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
// defaults. Their Go types: go doc commands/internal/policy Policy.
type Policy = policy.Policy

// PolicyPatch sets fields of a Policy. A nil field keeps its current value or default.
// Fields: go doc commands/internal/policy Patch.
type PolicyPatch = policy.Patch

// Groups of fields in a Policy and a PolicyPatch. Fields: go doc commands/internal/policy Retry, and so on.
//
//nolint:revive // documented at their definitions
type (
	Circuit        = policy.Circuit
	CircuitPatch   = policy.CircuitPatch
	Limit          = policy.Limit
	LimitPatch     = policy.LimitPatch
	Retention      = policy.Retention
	RetentionPatch = policy.RetentionPatch
	Retry          = policy.Retry
	RetryPatch     = policy.RetryPatch
)

// PolicyPatchOf converts the JSON form of a patch.
func PolicyPatchOf(p spec.PolicyPatch) PolicyPatch { return policy.PatchOf(p) }
