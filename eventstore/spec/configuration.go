package spec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"

	"leat/eventstore/domain"
)

// Configuration declares channels, links, replication points, relays, mirrors, schedules, users and virtual hosts.
// Omitted settings take their defaults. An omitted section leaves all objects of its kind unmanaged.
type Configuration struct {
	Channels  map[string]ChannelSpec  `json:"channels,omitzero" doc:"queues, streams and exchanges by name"`
	Links     []LinkSpec              `json:"links,omitzero" nullable:"false" doc:"links between channels"`
	Relays    map[string]RelaySpec    `json:"relays,omitzero" doc:"relays by name"`
	Mirrors   map[string]MirrorSpec   `json:"mirrors,omitzero" doc:"mirrors by name"`
	Schedules map[string]ScheduleSpec `json:"schedules,omitzero" doc:"schedules by name"`
	Users     map[string]UserSettings `json:"users,omitzero" doc:"users by name; their passwords and tokens are never in a configuration"`
	VHosts    map[string]VHostSpec    `json:"vhosts,omitzero" doc:"AMQP virtual hosts by name, with their permissions and policies"`

	Points []PointSettings `json:"points,omitzero" nullable:"false" doc:"replication points of streams"`
}

// Plan lists the changes needed to make the catalog match a configuration.
type Plan struct {
	Changes  []Change        `json:"changes" nullable:"false"`
	Position domain.Position `json:"position,omitempty" doc:"of the config.applied event; absent if nothing was applied, or nothing was to be done"`

	UnmanagedLinks []string `json:"unmanagedLinks,omitempty" nullable:"false" doc:"links between the channels of the configuration that no configuration has declared; they stay, even with prune"`
	Warnings       []string `json:"warnings,omitempty" nullable:"false" doc:"what the changes do not show, such as objects that are taken over, are deleted with a channel or stay paused, and settings that have no effect"`

	PruneWarning string `json:"pruneWarning,omitempty" doc:"present if a change is delete or keep: pruning also deletes the objects of other files. It tells an operator who applied the configuration last"`
}

// Actions of a Change.
const (
	ActionCreate = "create"
	ActionChange = "change"
	ActionDelete = "delete"
	ActionKeep   = "keep" // the object is no longer in the configuration, but is left as it is
)

// Change is a part of a Plan.
type Change struct {
	Action   string          `json:"action" enum:"create,change,delete,keep" doc:"keep: the configuration does not list it any more; with prune, it would be deleted"`
	Kind     string          `json:"kind" enum:"channel,link,relay,mirror,schedule,user,vhost,point"`
	Name     string          `json:"name" doc:"of a link: its channels and its match; of a point: its stream and its name"`
	Settings []SettingChange `json:"settings,omitempty" nullable:"false" doc:"settings that change; of a new thing: those that are not the default"`
	Refused  []ProblemItem   `json:"refused,omitempty" nullable:"false" doc:"why this is impossible; then nothing of the configuration can be applied"`
	Dropped  int64           `json:"dropped,omitempty" doc:"how many messages the change removes; this needs force"`
	Warning  string          `json:"warning,omitempty" doc:"about settings that are seldom meant together, such as versioned and retention, and about where a new point or mirror starts"`
}

// SettingChange is a setting with its values before and after a change.
type SettingChange struct {
	Setting string          `json:"setting" doc:"path of the setting, such as policy.retry.jitter"`
	From    json.RawMessage `json:"from,omitempty" doc:"absent: the thing did not have the setting"`
	To      json.RawMessage `json:"to,omitempty" doc:"absent: the thing does not have the setting any more"`
}

// Applied describes the configuration that was applied last.
type Applied struct {
	Position domain.Position `json:"position" doc:"of its config.applied event, which holds the configuration"`
	At       time.Time       `json:"at"`
	Actor    string          `json:"actor,omitempty"`
	Drift    int             `json:"drift" doc:"how many channels, links, relays, mirrors, schedules and users differ from it now"`

	ReplacesStartupFile bool `json:"replacesStartupFile,omitempty" doc:"this broker was started with another file in --config, which is not in effect"`
}

// PruneWarning says that pruning spares no other file, and who has applied the configuration, if that is known.
func (a Applied) PruneWarning() string {
	const warning = "a broker has one configuration, so --prune also deletes the objects that other files have declared"
	if a.Actor == "" {
		return warning
	}
	return fmt.Sprintf("%s; it was last applied by %s at %s", warning, a.Actor, a.At.UTC().Format(time.RFC3339Nano))
}

// ProblemItem is one thing that is wrong with a request.
type ProblemItem struct {
	Index  *int        `json:"index,omitempty" doc:"index of the message or receipt in the request, from 0"`
	Line   int         `json:"line,omitempty" doc:"line in a configuration file, from 1"`
	Field  string      `json:"field,omitempty" doc:"path of the field, such as policy.retry.jitter"`
	Code   domain.Code `json:"code"`
	Detail string      `json:"detail"`
}

// Catalog holds all currently declared objects, in the form that is compared with a new configuration to plan its
// changes.
type Catalog struct {
	Configuration                              // all declared objects, with default settings omitted
	Exclusive     map[string]bool              // channels that belong to an AMQP connection
	LinkIDs       []domain.LinkID              // parallel to Links
	Defaults      map[ChannelClass]PolicyPatch // default policy of new channels
	Applied       *Applied                     // nil if no configuration was applied; without Drift
	AppliedData   json.RawMessage              // data of the last config.applied event
}

// ChannelClass is what the default policy of a channel depends on.
type ChannelClass struct {
	Kind, Mode string
	AMQP       bool // the channel has AMQP attributes
}

// Class returns the channel's class, with the default kind and mode filled in.
func (s ChannelSpec) Class() ChannelClass {
	class := ChannelClass{Kind: cmp.Or(s.Kind, Queue), Mode: s.Mode, AMQP: s.AMQP != nil}
	if class.Kind == Queue {
		class.Mode = cmp.Or(s.Mode, Standard)
	}
	return class
}

// WithDefaults returns the policy that a new channel gets from a declaration. As in leat_core.new_channel, the default
// maxDelay is at least the base delay.
func (c Catalog) WithDefaults(s ChannelSpec) PolicyPatch {
	p := s.Policy.Or(c.Defaults[s.Class()])
	if s.Policy.Retry.MaxDelay == nil && p.Retry.cutsBaseDelay() {
		p.Retry.MaxDelay = p.Retry.BaseDelay
	}
	return p
}

// WithoutDefaults returns a channel's policy without the settings that WithDefaults would supply.
func (c Catalog) WithoutDefaults(s ChannelSpec) PolicyPatch {
	p := s.Policy.Without(c.Defaults[s.Class()])
	if s.Policy.Retry.cutsBaseDelay() {
		p.Retry.MaxDelay = s.Policy.Retry.MaxDelay
	}
	return p
}

// WithoutEmptySections returns the configuration with its empty sections omitted.
func (c Configuration) WithoutEmptySections() Configuration {
	for _, section := range reflect.ValueOf(&c).Elem().Fields() {
		if section.Len() == 0 {
			section.SetZero()
		}
	}
	return c
}

// Warning describes a combination of settings that is valid but probably unintended, or returns "".
func (p *PolicyPatch) Warning() string {
	r := p.Retention
	if isNonZero(p.Versioned) && (isNonZero(r.Age) || isNonZero(r.Bytes) || isNonZero(r.Messages)) {
		return "The stream is versioned, and its retention removes the oldest messages of keys. Their state can then no longer be rebuilt from the stream."
	}
	if isNonZero(p.PriorityAgeing) && isNonZero(p.KeyConcurrency) {
		return strings.TrimSpace("priorityAgeing has no effect with keyConcurrency, so urgent messages can starve the others of their key. " + p.Retry.Warning())
	}
	if isNonZero(p.DeadLetterExpired) && isNonZero(p.Circuit.Enabled) && !isNonZero(p.Circuit.SkipExpired) {
		return strings.TrimSpace("With deadLetterExpired, an expired message blocks its routing key until an operator deals with it. " +
			"Set circuit.skipExpired to let the key go on. " + p.Retry.Warning())
	}
	return p.Retry.Warning()
}

// Warning describes retry backoff settings that are valid but probably unintended, or returns "".
func (r *RetryPatch) Warning() string {
	if r.cutsBaseDelay() {
		return fmt.Sprintf("The maximum delay is shorter than the base delay, so a retry waits at most %v. Raise the maximum delay to wait %v.", *r.MaxDelay, *r.BaseDelay)
	}
	return ""
}

func (r *RetryPatch) cutsBaseDelay() bool {
	return r.BaseDelay != nil && r.MaxDelay != nil && *r.BaseDelay > *r.MaxDelay
}

func isNonZero[T comparable](value *T) bool {
	var zero T
	return value != nil && *value != zero
}

// ActionApply is the action of a Revision that records an applied configuration.
const ActionApply = "apply"

// Revision is a change of the catalog, as the log records it.
type Revision struct {
	Position domain.Position `json:"position" doc:"of its event"`
	At       time.Time       `json:"at"`
	Actor    string          `json:"actor,omitempty"`
	Action   string          `json:"action" enum:"create,change,delete,apply" doc:"apply follows the changes that a configuration made"`
	Kind     string          `json:"kind" enum:"channel,link,relay,mirror,schedule,user,vhost,token,config,point"`
	Name     string          `json:"name" doc:"of a link: its channels and its match; of a configuration: the start of its digest"`
	Settings []SettingChange `json:"settings,omitempty" nullable:"false" doc:"settings that changed; from is absent for a new object, and if the log no longer has the previous state"`
}

// RevisionPage is a page of the catalog's history, newest first.
type RevisionPage struct {
	Revisions  []Revision `json:"revisions" nullable:"false"`
	NextCursor string     `json:"nextCursor,omitempty" doc:"absent on the last page"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}
