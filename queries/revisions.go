package queries

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strings"
	"time"

	"leat/eventstore/spec"
	"leat/queries/internal/record"
	"leat/queries/internal/revisions"
	"leat/queries/internal/stmt"
)

// Revisions returns who changed what in the catalog, newest first.
func (q *Queries) Revisions(ctx context.Context, f RevisionsFilter) (spec.RevisionPage, error) {
	events, page, err := revisions.Read(ctx, q.log, f)
	if err != nil {
		return page, err
	}
	page.Revisions, err = q.revisionsOf(ctx, events)
	return page, stmt.Wrap(err, "read the history of the catalog")
}

// revisionsOf describes events in the terms of a configuration file.
func (q *Queries) revisionsOf(ctx context.Context, events []revisions.Change) ([]spec.Revision, error) {
	channels, err := q.channelStates(ctx, events)
	if err != nil {
		return nil, err
	}
	list := make([]spec.Revision, len(events))
	for i, e := range events {
		r := e.Revision
		r.At = r.At.UTC()
		r.Action = e.Outcome()
		r.Name = e.After.Channel
		r.Kind, _, _ = strings.Cut(e.EventKind, ".")
		switch {
		case e.HasChannelState():
			r.Settings = channelChanges(&e, &channels[0], &channels[1])
			channels = channels[2:]
		case r.Kind == "point":
			if r.Name, r.Settings, err = pointChanges(&e); err != nil {
				return nil, fmt.Errorf("event %d: %w", e.Position, err)
			}
		case r.Kind != "channel":
			_, from, bad := objectSettings(e.Before, r.Kind)
			name, to, err := objectSettings(e.After, r.Kind)
			if err = cmp.Or(err, bad); err != nil {
				return nil, fmt.Errorf("event %d: %w", e.Position, err)
			}
			delete(from, "newPassword") // this flag describes one event, not the user's state
			r.Name = name
			if r.Action != spec.ActionDelete {
				r.Settings = from.Until(to)
			}
		}
		list[i] = r
	}
	return list, nil
}

const channelStatesSQL = `-- queries.channelStates
select ` + channelColumnsSQL + `
from (
    select u.n, coalesce(nullif(u.state, 'null'), -- FIFO, because other modes zero the defaults of circuits
        leat_core.declaration_defaults('queue', lead(u.state) over (order by u.n) -> 'amqp') || '{"mode": "fifo"}') as state
    from unnest($1::text[]::jsonb[]) with ordinality u (state, n)
) s
cross join lateral jsonb_populate_record(null::leat.channels,
    leat_core.channel_defaults() || s.state || '{"id": 0, "name": "", "kind": "", "mode": "", "epoch": 0, "declared_at": "epoch"}'
    || jsonb_strip_nulls(jsonb_build_object('kind', s.state -> 'kind', 'mode', s.state -> 'mode'))) c
left join leat.channels d on d.id = c.dead_letter_to
order by s.n`

// channelStates returns two entries for each event that stores a channel's settings: the channel before the event, and
// after it. If there is no previous state, it is a new channel with today's defaults, which an export omits too.
func (q *Queries) channelStates(ctx context.Context, events []revisions.Change) ([]Channel, error) {
	var states []string
	for _, e := range events {
		if e.HasChannelState() {
			states = append(states, cmp.Or(string(e.Before.Data), "null"), string(e.After.Data))
		}
	}
	return stmt.Collect(ctx, q.pool, scanDeclaredChannel, channelStatesSQL, states)
}

func channelChanges(e *revisions.Change, before, after *Channel) []spec.SettingChange {
	before.Kind = after.Kind
	before.Mode = after.Mode
	from, to := spec.ChannelSpec{Policy: before.completePatch()}, spec.ChannelSpec{Policy: after.completePatch()}
	if e.Before.Data == nil {
		to = spec.ChannelSpec{Kind: after.Kind, Mode: omitDefault(after.Mode, spec.Standard), Type: after.Type, Policy: to.Policy.Without(from.Policy)}
		from = spec.ChannelSpec{}
	}
	return spec.SettingsOf(from).Until(spec.SettingsOf(to))
}

// pointPayload is the data of a point's event. Each event has the pause, but may lack the failure policy, and has the
// filter and the partitions only if it changes them.
type pointPayload struct {
	Point, Paused        string
	Match, PreviousMatch *spec.Match
	Partitions           int
	SingleActive         bool
	Positions            map[string]int64 // of the new partitions
	Failures             struct {
		MaxAttempts int
		ParkIn      string
		HoldKeys    bool
		Retry       struct {
			Strategy                    *string
			BaseDelay, MaxDelay, Jitter *float64
		}
		ExpectedWait float64
	}
}

func (p *pointPayload) settings() spec.Settings {
	delay := func(seconds *float64) *spec.Duration {
		if seconds == nil {
			return nil
		}
		return new(durationOfSeconds(*seconds))
	}
	retry := p.Failures.Retry
	maxDelay := cmp.Or(delay(retry.MaxDelay), spec.PointSettings{}.Complete().Retry.MaxDelay) // an event has it if it was raised
	all := spec.PointSettings{
		Match: p.Match, Partitions: p.Partitions, SingleActive: &p.SingleActive, MaxAttempts: p.Failures.MaxAttempts, ParkIn: p.Failures.ParkIn,
		Retry:        &spec.RetryPatch{Strategy: retry.Strategy, BaseDelay: delay(retry.BaseDelay), MaxDelay: maxDelay, Jitter: retry.Jitter},
		ExpectedWait: durationOfSeconds(p.Failures.ExpectedWait), HoldKeys: &p.Failures.HoldKeys,
	}.Settings()
	maps.Copy(all, spec.SettingsOf(map[string]string{"paused": p.Paused}))
	return all
}

func pointChanges(e *revisions.Change) (name string, changes []spec.SettingChange, err error) {
	var before, after pointPayload
	if err = json.Unmarshal(e.After.Data, &after); err == nil && e.Before.Data != nil {
		err = json.Unmarshal(e.Before.Data, &before)
	}
	if record.ParseJSONBObject(e.After.Data)["failures"] == nil {
		after.Failures = before.Failures
	}
	if e.Alters() {
		before.Match = after.PreviousMatch
		before.Partitions = after.Partitions - len(after.Positions)
		// An event that names the partitions, and adds none, has switched singleActive.
		before.SingleActive = after.Partitions > 0 && len(after.Positions) == 0 && !after.SingleActive
	}
	changes = before.settings().Until(after.settings())
	for i := 0; e.Before.Data == nil && i < len(changes); i++ {
		changes[i].From = nil
	}
	return spec.PointSettings{Stream: e.After.Channel, Point: after.Point}.Name(), changes, err
}

// catalogPayload holds the JSON data of any catalog event other than a channel event. Fields without a tag use their
// name as the JSON key.
type catalogPayload struct {
	Relay, Mirror, Schedule, User, Token string
	Source, Target, Match, Table, Key    string
	Cron, Zone, Role, Label              string
	Overlap, Paused                      string
	Pattern                              *string
	Headers                              json.RawMessage
	Payload                              []byte
	Priority, EveryMicros                int
	Enabled, Delete, Disabled, Password  bool
	Claims, Files                        []string
	Permissions                          []spec.Permission

	HeaderMode  string     `json:"header_mode"`
	RewriteKey  *string    `json:"rewrite_key"`
	RoutingKey  string     `json:"routing_key"`
	ContentType string     `json:"content_type"`
	NewPassword bool       `json:"new_password"`
	ExpiresAt   *time.Time `json:"expires_at"`
}

// accessSettings holds all settings of a user or token, including those that a configuration file cannot express.
type accessSettings struct {
	spec.UserSettings
	Password    bool       `json:"password,omitempty"`
	NewPassword bool       `json:"newPassword,omitempty"`
	User        string     `json:"user,omitempty"`
	Label       string     `json:"label,omitempty"`
	ExpiresAt   *time.Time `json:"expiresAt,omitempty"`
}

func objectSettings(o revisions.ObjectState, kind string) (name string, s spec.Settings, err error) {
	var p catalogPayload
	if o.Data == nil {
		return "", nil, nil
	}
	if kind == "vhost" {
		return vhostSettings(o.Data)
	}
	if err := json.Unmarshal(o.Data, &p); err != nil {
		return "", nil, err
	}
	switch kind {
	case "link":
		match := spec.Match{Type: p.Match, Pattern: p.Pattern, Headers: p.Headers, Mode: p.HeaderMode}
		link := spec.LinkSpec{Source: p.Source, Target: p.Target, Match: match, RewriteKey: p.RewriteKey, Enabled: &p.Enabled}
		return link.Name(), link.Settings(), nil
	case "relay":
		every := spec.Duration(time.Duration(p.EveryMicros) * time.Microsecond)
		return p.Relay, spec.SettingsOf(spec.RelaySpec{Table: p.Table, Channel: o.Channel, Key: p.Key, Delete: p.Delete, Every: every}), nil
	case "mirror":
		return p.Mirror, spec.SettingsOf(spec.MirrorSpec{Stream: o.Channel, Log: o.Channel == "", Target: p.Target}), nil
	case "schedule":
		_, schedule := scheduleSpec(Schedule{
			Channel: o.Channel, Cron: p.Cron, Zone: p.Zone, RoutingKey: p.RoutingKey, Payload: p.Payload, ContentType: p.ContentType,
			Headers: p.Headers, Priority: p.Priority, TTL: o.TTL, Overlap: p.Overlap, Paused: p.Paused,
		})
		return p.Schedule, schedule.Settings(), nil
	case "user":
		user := spec.UserSettings{Role: p.Role, Permissions: p.Permissions, Claims: p.Claims}
		if p.Disabled {
			user.Disabled = new(true)
		}
		return p.User, spec.SettingsOf(accessSettings{UserSettings: user, Password: p.Password, NewPassword: p.NewPassword}), nil
	case "token":
		return p.Token, spec.SettingsOf(accessSettings{User: p.User, Label: p.Label, ExpiresAt: p.ExpiresAt}), nil
	}
	if len(p.Files) > 0 {
		name = fmt.Sprintf("%.12s", p.Files[len(p.Files)-1])
	}
	return name, nil, nil
}
