package configure

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/policy"
	"leat/commands/internal/stmt"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// planExecutor executes the changes of a plan.
type planExecutor struct {
	catalog.Declarations
	db             stmt.Querier // the transaction in which the embedded Declarations runs
	actor          string
	force          bool // delete channels with their messages
	mayDeleteLinks bool
	inUse          map[string]string // why pruned channels need force, by name
	prunedPoints   []prunedPoint
	desired        spec.Configuration
	current        currentCatalog
	desiredLinks   map[string]spec.LinkSpec      // the configuration's links, keyed by their name in the plan
	existingLinks  map[string]domain.LinkID      // the existing links
	points         map[string]spec.PointSettings // configured and existing replication points, keyed by their name in the plan
	holding        map[string]bool               // the existing points that hold keys
}

func (d currentCatalog) newExecutor(tx pgx.Tx, c catalog.Declarations, to spec.Configuration, how Request) *planExecutor {
	work := &planExecutor{
		Declarations: c, db: stmt.Savepoints{Tx: tx}, actor: how.Actor, force: how.Force, mayDeleteLinks: how.Prune || how.Once, desired: to, current: d,
		desiredLinks: map[string]spec.LinkSpec{}, existingLinks: map[string]domain.LinkID{}, points: map[string]spec.PointSettings{},
		holding: map[string]bool{},
	}
	for _, s := range d.Points {
		work.holding[s.Name()] = s.HoldKeys != nil && *s.HoldKeys
	}
	for _, s := range slices.Concat(d.Points, to.Points) {
		work.points[s.Name()] = s
	}
	for _, s := range to.Links {
		work.desiredLinks[d.linkName(to, s)] = s
	}
	for i, s := range d.Configuration.Links {
		work.existingLinks[d.linkName(spec.Configuration{}, s)] = d.LinkIDs[i]
	}
	return work
}

// appliersByKind says how to carry out a change of each kind. Things are created in this order, and deleted in the reverse order.
var appliersByKind = []struct {
	kind  string
	apply func(c *planExecutor, ctx context.Context, action string, change *spec.Change) error
}{
	{kindChannel, (*planExecutor).applyChannel},
	{kindLink, (*planExecutor).applyLink},
	{kindPoint, (*planExecutor).applyPoint},
	{kindRelay, (*planExecutor).applyRelay},
	{kindMirror, (*planExecutor).applyMirror},
	{kindSchedule, (*planExecutor).applySchedule},
	{kindUser, (*planExecutor).applyUser},
	{kindVHost, (*planExecutor).applyVHost},
}

func kindIndex(kind string) int {
	for i, k := range appliersByKind {
		if k.kind == kind {
			return i
		}
	}
	return -1
}

// step is a change of a plan, or a part of it.
type step struct {
	action string
	change *spec.Change
}

// actionDetach is a step that precedes the deletion of a queue, and clears its deadLetterTo. Channels can then be deleted
// in any order, even if they take each other's dead letters. It also frees a queue in which a point stops holding keys, so that
// the same file can change the queue, or give it to another point.
const actionDetach = "detach"

// sortKey is a step's sort key. Links and dead-letter routes that go away are removed first, because they may conflict
// with new ones. New administrators are created before old ones are deleted.
func (s step) sortKey() int {
	kind := kindIndex(s.change.Kind)
	switch {
	case slices.ContainsFunc(s.change.Settings, func(c spec.SettingChange) bool { return c.Setting == "role" && string(c.To) == `"admin"` }):
		return 2 * kind
	case s.action == spec.ActionDelete && s.change.Kind == kindLink, s.action == actionDetach:
		return -1
	case s.action == spec.ActionDelete:
		return 3*len(appliersByKind) - kind
	case s.action == spec.ActionChange:
		return 2*kind + 1
	default:
		return 2 * kind
	}
}

// applyChanges applies every change that it can, and records the error on each of the others.
func (c *planExecutor) applyChanges(ctx context.Context, changes []spec.Change) error {
	var steps []step
	for i := range changes {
		change := &changes[i]
		if change.Action == spec.ActionKeep {
			continue
		}
		steps = append(steps, step{change.Action, change})
		switch {
		case change.Kind == kindPoint && c.leavesHoldingQueue(change):
			steps = append(steps, step{actionDetach, change})
		case change.Kind != kindChannel:
		case change.Action == spec.ActionCreate && c.desired.Channels[change.Name].Policy.DeadLetterTo != nil:
			steps = append(steps, step{spec.ActionChange, change})
		case change.Action == spec.ActionDelete && c.current.Channels[change.Name].Policy.DeadLetterTo != nil:
			steps = append(steps, step{actionDetach, change})
		}
	}
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.sortKey(), b.sortKey()) })
	for _, s := range steps {
		err := appliersByKind[kindIndex(s.change.Kind)].apply(c, ctx, s.action, s.change)
		refusal, ok := errors.AsType[*domain.Error](err)
		if err != nil && (!ok || refusal.Code.Temporary()) {
			return err
		}
		if ok && s.change.Refused == nil {
			markRejected(s.change, refusal)
		}
	}
	return nil
}

// markRejected records why a change cannot be applied.
func markRejected(change *spec.Change, refusal *domain.Error) {
	faults := refusal.Errors
	if len(faults) == 0 {
		faults = []domain.Error{*refusal}
	}
	for _, fault := range faults {
		field := strings.TrimSuffix(change.Kind+"s."+change.Name+"."+fault.Field, ".")
		change.Refused = append(change.Refused, spec.ProblemItem{Field: field, Code: fault.Code, Detail: fault.Message})
	}
}

// rejectedChangesError returns the error for a plan with impossible changes, or nil.
func rejectedChangesError(changes []spec.Change) error {
	var faults []domain.Error
	for _, change := range changes {
		for _, r := range change.Refused {
			faults = append(faults, domain.Error{Code: r.Code, Field: r.Field, Message: r.Detail, Index: -1})
		}
	}
	if len(faults) == 0 {
		return nil
	}
	refusal := faults[0]
	refusal.Code = domain.ConfigRefused
	refusal.Errors = faults
	return &refusal
}

// recordApplied records the applied configuration in the log, if anything has changed.
func (c *planExecutor) recordApplied(ctx context.Context, before, after appliedConfig, changes []spec.Change) (domain.Position, error) {
	same := before.currentFileDigest() == after.currentFileDigest() && before.AppliedBy == after.AppliedBy && slices.Equal(before.Unlisted, after.Unlisted)
	if same && !slices.ContainsFunc(changes, func(c spec.Change) bool { return c.Action != spec.ActionKeep }) {
		return 0, nil
	}
	data, err := json.Marshal(after)
	if err != nil {
		return 0, err
	}
	return c.NoteConfiguration(ctx, c.actor, data)
}

func (c *planExecutor) applyChannel(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	s := c.desired.Channels[name]
	change.Warning = rabbitmq.Warning(s)
	switch action {
	case actionDetach:
		_, err := c.AlterChannel(ctx, c.actor, name, policy.Patch{DeadLetterTo: new("")})
		return err
	case spec.ActionDelete:
		return c.deleteChannel(ctx, change)
	case spec.ActionCreate:
		s.Policy.DeadLetterTo = nil // the dead-letter channel may not be declared yet
		channel, err := ChannelSpec(name, s)
		if err == nil {
			_, _, err = c.DeclareChannel(ctx, c.actor, channel)
		}
		return InPolicy(err)
	}
	// Redeclare the existing channel as a check: this fails if its kind, mode or type differs from the configuration.
	if _, _, err := c.DeclareChannel(ctx, c.actor, catalog.ChannelSpec{Name: name, Kind: s.Kind, Mode: s.Mode, Type: s.Type}); err != nil {
		return err
	}
	alter, err := c.policyChange(name)
	if err != nil {
		return err
	}
	if err := c.applyDestructive(ctx, change, alter); err != nil {
		return err
	}
	return c.updateAMQPAttributes(ctx, name)
}

// applyDestructive applies a change that may drop messages, and records how many. Without force, dropping any makes the
// configuration fail.
func (c *planExecutor) applyDestructive(ctx context.Context, change *spec.Change, command catalog.Change) error {
	changed, err := c.Change(ctx, c.actor, command)
	if err != nil {
		return InPolicy(err)
	}
	change.Warning = strings.TrimSpace(change.Warning + " " + changed[0].Warning)
	if change.Dropped = changed[0].Messages; change.Dropped == 0 || c.force {
		return nil
	}
	refusal := domain.NewError(domain.ChannelNotEmpty, "would remove %d messages at once, which needs --force.", change.Dropped)
	for _, s := range slices.Backward(change.Settings) {
		if strings.HasPrefix(s.Setting, "policy.limit.") || strings.HasPrefix(s.Setting, "policy.retention.") || s.Setting == "policy.deadLetterRetention" {
			refusal.Field = s.Setting
		}
	}
	return refusal
}

func (c *planExecutor) applyLink(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	s := c.desiredLinks[name]
	change.Warning = patternWarning(s.Match)
	switch action {
	case spec.ActionDelete:
		return c.deleteLink(ctx, name)
	case spec.ActionCreate:
		_, _, err := c.DeclareLink(ctx, c.actor, s)
		return err
	}
	enabled := s.Enabled == nil || *s.Enabled
	_, err := c.AlterLink(ctx, c.actor, c.existingLinks[name], catalog.LinkPatch{
		RewriteKey: s.RewriteKey, KeepKey: s.RewriteKey == nil, Enabled: &enabled,
	})
	return err
}

// patternWarning points out characters that YAML keeps in a pattern, but that probably came from pasting it.
func patternWarning(m spec.Match) string {
	pattern := *cmp.Or(m.Pattern, new(""))
	found := literal.UnusualSpace(pattern)
	if strings.ContainsAny(pattern, "“”„") {
		found = "a typographic quote"
	}
	if found == "" {
		return ""
	}
	return "The pattern has " + found + ", so it matches only routing keys that have it too."
}

// applyRelay applies a planned change to a relay. Like DeclareRelay, it rejects new settings for an existing one.
func (c *planExecutor) applyRelay(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	if action == spec.ActionDelete {
		return c.DeleteRelay(ctx, c.actor, name)
	}
	s, err := RelaySpec(name, c.desired.Relays[name])
	if err == nil {
		_, err = c.DeclareRelay(ctx, c.actor, s)
	}
	return err
}

func (c *planExecutor) applyMirror(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	if action == spec.ActionDelete {
		return c.DeleteMirror(ctx, c.actor, name)
	}
	s, err := MirrorSpec(name, c.desired.Mirrors[name])
	if err == nil {
		_, err = c.DeclareMirror(ctx, c.actor, s)
	}
	if err == nil && s.Stream != "" {
		err = c.warnOfStart(ctx, change, s.Stream, !s.Latest)
	}
	return err
}

func (c *planExecutor) applySchedule(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	if action == spec.ActionDelete {
		return c.DeleteSchedule(ctx, c.actor, name)
	}
	s, err := ScheduleSpec(name, c.desired.Schedules[name])
	if err != nil {
		return err
	}
	// Declaring it would change the actor of its messages if the file only formats the payload differently.
	if len(change.Settings) == 1 && change.Settings[0].Setting == schedulePausedSetting {
		return c.PauseSchedule(ctx, c.actor, name, *s.Paused)
	}
	_, err = c.DeclareSchedule(ctx, c.actor, s)
	return err
}

func (c *planExecutor) applyUser(ctx context.Context, action string, change *spec.Change) error {
	name := change.Name
	s := c.desired.Users[name]
	role := cmp.Or(s.Role, spec.RoleApplication)
	permissions := s.Permissions
	claims := append([]string{}, s.Claims...)
	switch action {
	case spec.ActionDelete:
		return c.DeleteUser(ctx, c.actor, name)
	case spec.ActionCreate:
		_, err := c.CreateUser(ctx, c.actor, catalog.UserSpec{
			Name: name, Role: role, Permissions: permissions, Claims: claims, Disabled: s.Disabled != nil && *s.Disabled,
		})
		return err
	}
	return c.AlterUser(ctx, c.actor, name, catalog.UserPatch{Role: &role, Permissions: &permissions, Claims: &claims, Disabled: s.Disabled})
}
