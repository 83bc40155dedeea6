package queries

import (
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/spec"
	"leat/eventstore/wire"
)

// CatalogTx returns everything that is declared, as a transaction sees it.
func (*Queries) CatalogTx(ctx context.Context, tx pgx.Tx) (spec.Catalog, error) {
	d, err := declaredIn(ctx, tx)
	return d.Catalog(), err
}

// Catalog returns the declarations in the form of a configuration, without the settings that have their defaults.
func (d Declared) Catalog() spec.Catalog {
	c := spec.Catalog{Defaults: map[spec.ChannelClass]spec.PolicyPatch{}, Exclusive: map[string]bool{}}
	for _, n := range d.New {
		c.Defaults[spec.ChannelClass{Kind: n.Kind, Mode: n.Mode, AMQP: n.AMQP != nil}] = n.completePatch()
	}
	c.Channels = make(map[string]spec.ChannelSpec, len(d.Channels))
	for _, ch := range d.Channels {
		var flags struct{ Exclusive bool }
		if ch.AMQP != nil && json.Unmarshal(ch.AMQP, &flags) == nil && flags.Exclusive {
			c.Exclusive[ch.Name] = true
		}
		s := spec.ChannelSpec{
			Kind: omitDefault(ch.Kind, spec.Queue), Mode: omitDefault(ch.Mode, spec.Standard), Type: ch.Type,
			Policy: ch.Policy().Patch(), AMQP: amqpSpec(ch.AMQP),
		}
		s.Policy = c.WithoutDefaults(s)
		c.Channels[ch.Name] = s
	}
	for _, l := range d.Links {
		s := spec.LinkSpec{Source: l.Source, Target: l.Target, Match: l.Match, RewriteKey: l.RewriteKey}
		s.Match.Type = omitDefault(s.Match.Type, spec.DefaultMatch(c.Channels[l.Source].Type))
		s.Match.Mode = omitDefault(s.Match.Mode, spec.AllHeaders)
		if !l.Enabled {
			s.Enabled = &l.Enabled
		}
		c.Links = append(c.Links, s)
		c.LinkIDs = append(c.LinkIDs, l.ID)
	}
	c.Relays = specsByName(d.Relays, relaySpec)
	c.Mirrors = specsByName(d.Mirrors, mirrorSpec)
	c.Schedules = specsByName(d.Schedules, scheduleSpec)
	c.Users = specsByName(d.Users, userSpec)
	c.VHosts = specsByName(d.VHosts, vhostSpec)
	c.Points = d.Points
	if a := d.Applied; a != nil {
		c.Applied = &spec.Applied{Position: a.Position, At: a.At.UTC(), Actor: a.Actor}
		c.AppliedData = a.Data
	}
	return c
}

// completePatch also has the settings that Policy.Patch omits while they are unset, so that a change can lead from or to that value.
func (p *Channel) completePatch() spec.PolicyPatch {
	unset := spec.PolicyPatch{ExpectedAlerts: &[]string{}}
	if p.Kind != spec.Exchange {
		unset.ExpectedWait = new(spec.Duration)
	}
	return p.Policy().Patch().Or(unset)
}

// omitDefault returns the zero value in place of the default.
func omitDefault[T comparable](value, byDefault T) (zero T) {
	if value == byDefault {
		return zero
	}
	return value
}

// specsByName returns nil for no rows, so that a configuration does not mention the kind.
func specsByName[R, S any](rows []R, convert func(R) (string, S)) map[string]S {
	if len(rows) == 0 {
		return nil
	}
	specs := make(map[string]S, len(rows))
	for _, row := range rows {
		name, s := convert(row)
		specs[name] = s
	}
	return specs
}

func amqpSpec(stored json.RawMessage) (a *spec.AMQPSpec) {
	if stored == nil || json.Unmarshal(stored, &a) != nil || a == nil {
		return nil
	}
	if a.Durable != nil && *a.Durable {
		a.Durable = nil
	}
	if reflect.ValueOf(*a).IsZero() {
		return nil
	}
	return a
}

func relaySpec(r DeclaredRelay) (string, spec.RelaySpec) {
	s := spec.RelaySpec{
		Table: r.Table, Schema: r.Schema, Channel: r.Channel, Key: r.Key, Delete: r.Remove, Every: spec.Duration(omitDefault(r.Every, time.Second)),
	}
	if topic, ok := strings.CutPrefix(r.Table, spec.WatermillPrefix); ok {
		s.Topic = topic
		s.Table = ""
	}
	return r.Name, s
}

func mirrorSpec(m Mirror) (string, spec.MirrorSpec) {
	return m.Name, spec.MirrorSpec{Stream: m.Stream, Log: m.Stream == "", Target: m.Target}
}

func scheduleSpec(r Schedule) (string, spec.ScheduleSpec) {
	s := spec.ScheduleSpec{
		Cron: r.Cron, Zone: omitDefault(r.Zone, "UTC"), Channel: r.Channel, RoutingKey: r.RoutingKey, Priority: r.Priority, TTL: spec.Duration(r.TTL),
		Overlap: omitDefault(r.Overlap, "allow"),
	}
	if r.Paused != "" {
		s.Paused = &r.Paused
	}
	if wire.NewContent(r.Payload, r.ContentType, nil).Payload != nil {
		s.Payload = r.Payload
		s.ContentType = omitDefault(r.ContentType, spec.ContentJSON)
	} else {
		s.PayloadBase64 = r.Payload
		s.ContentType = omitDefault(r.ContentType, spec.ContentBytes)
	}
	if string(r.Headers) != "{}" {
		s.Headers = r.Headers
	}
	return r.Name, s
}

func userSpec(u User) (string, spec.UserSettings) {
	s := spec.UserSettings{Role: omitDefault(u.Role, spec.RoleApplication), Claims: u.Claims}
	s.Permissions = append(s.Permissions, u.Permissions...) // nil if there are none
	if u.Disabled {
		s.Disabled = new(true)
	}
	return u.Name, s
}
