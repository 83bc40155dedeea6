package api

import "leat/eventstore/spec"

// Declarations are the same in requests, configuration files and events. Package spec documents them.
//
//nolint:revive // documented at their definitions
type (
	Duration       = spec.Duration
	Policy         = spec.Policy
	PolicyPatch    = spec.PolicyPatch
	QueuePolicy    = spec.QueuePolicy
	Circuit        = spec.Circuit
	CircuitPatch   = spec.CircuitPatch
	Limit          = spec.Limit
	LimitPatch     = spec.LimitPatch
	Retention      = spec.Retention
	RetentionPatch = spec.RetentionPatch
	Retry          = spec.Retry
	RetryPatch     = spec.RetryPatch
)
