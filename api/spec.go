package api

import "leat/eventstore/spec"

// Declarations are the same in requests, configuration files and events. Package spec documents them.
//
//nolint:revive // documented at their definitions
type (
	VHostSpec        = spec.VHostSpec
	VHostPermission  = spec.VHostPermission
	VHostPolicy      = spec.VHostPolicy
	VHostExpectation = spec.VHostExpectation
	AMQPSpec         = spec.AMQPSpec
	ChannelSpec      = spec.ChannelSpec
	LinkSpec         = spec.LinkSpec
	Match            = spec.Match
	MirrorSpec       = spec.MirrorSpec
	RelaySpec        = spec.RelaySpec
	ScheduleSpec     = spec.ScheduleSpec
	UserSettings     = spec.UserSettings
	Permission       = spec.Permission
	Configuration    = spec.Configuration
	Plan             = spec.Plan
	Change           = spec.Change
	SettingChange    = spec.SettingChange
	Applied          = spec.Applied
	Revision         = spec.Revision
	Omission         = spec.Omission
	RevisionPage     = spec.RevisionPage
	ProblemItem      = spec.ProblemItem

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
	PointSettings  = spec.PointSettings
	RetryPatch     = spec.RetryPatch
)

// Actions of a Change.
const (
	ActionCreate = spec.ActionCreate
	ActionChange = spec.ActionChange
	ActionDelete = spec.ActionDelete
	ActionKeep   = spec.ActionKeep
)

// ContentYAML is the content type of a Configuration in YAML.
const ContentYAML = "application/yaml"
