package configure

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/policy"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// ChannelSpec converts the JSON form of a channel.
func ChannelSpec(name string, s spec.ChannelSpec) (c catalog.ChannelSpec, err error) {
	c = catalog.ChannelSpec{Name: name, Kind: s.Kind, Mode: s.Mode, Type: s.Type, Policy: policy.PatchOf(s.Policy)}
	if s.AMQP == nil {
		return c, nil
	}
	a, err := checkAMQP(name, s)
	if err != nil {
		return c, err
	}
	c.AMQP, err = json.Marshal(struct {
		spec.AMQPSpec
		Keyed bool `json:"keyed,omitempty"` // this headers exchange stores its bindings' routing keys (rabbitmq.Keyed)
	}{a, a.VHost != "" && s.Type == spec.Headers})
	return c, err
}

// checkAMQP validates a channel's AMQP attributes, and returns them with defaults filled in.
func checkAMQP(name string, s spec.ChannelSpec) (spec.AMQPSpec, error) {
	a := *s.AMQP
	a.Durable = cmp.Or(a.Durable, new(true))
	a.Arguments = nilIfJSONNull(a.Arguments)
	a.PolicyArguments = nilIfJSONNull(a.PolicyArguments)
	switch err := check.Headers(a.Arguments); {
	case err != nil:
		return a, invalidFieldError("amqp.arguments", "%v", err)
	case len(a.Arguments) > check.MaxHeaders:
		return a, invalidFieldError("amqp.arguments", "are more than %d bytes", check.MaxHeaders)
	case len(a.PolicyArguments) > check.MaxLabel || check.Headers(a.PolicyArguments) != nil:
		return a, invalidFieldError("amqp.policyArguments", "must be an object of at most %d bytes", check.MaxLabel)
	case a.VHost != "" && (!eventstore.IsName(a.VHost) || !strings.HasPrefix(name, rabbitmq.Prefix(a.VHost))):
		return a, invalidFieldError("amqp.vhost", "must be / or a part of the channel's name up to a dot")
	case a.Fallback != "" && !eventstore.IsName(a.Fallback):
		return a, invalidFieldError("amqp.fallback", eventstore.NameRule)
	case a.Fallback != "" && s.Kind == spec.Stream:
		return a, invalidFieldError("amqp.fallback", "is for queues and exchanges only")
	}
	return a, nil
}

// ScheduleSpec converts the JSON form of a schedule.
func ScheduleSpec(name string, s spec.ScheduleSpec) (catalog.ScheduleSpec, error) {
	payload, contentType, err := spec.Payload(s.Payload, s.PayloadBase64, s.ContentType)
	return catalog.ScheduleSpec{
		Name: name, Cron: s.Cron, Zone: s.Zone, Channel: s.Channel, RoutingKey: s.RoutingKey, Payload: payload,
		ContentType: contentType, Headers: nilIfJSONNull(s.Headers), Priority: s.Priority, TTL: time.Duration(s.TTL),
		Overlap: s.Overlap, Paused: s.Paused,
	}, err
}

// RelaySpec converts the JSON form of a relay.
func RelaySpec(name string, s spec.RelaySpec) (catalog.RelaySpec, error) {
	if (s.Topic == "") == (s.Table == "") {
		return catalog.RelaySpec{}, invalidFieldError("topic", "must be given, or table instead")
	}
	if s.From != "" && s.From != "earliest" && s.From != "latest" && s.From != "acked" {
		return catalog.RelaySpec{}, invalidFieldError("from", "must be earliest, latest or acked")
	}
	return catalog.RelaySpec{
		Name: name, Schema: s.Schema, Table: relayTable(s), Channel: s.Channel, Key: s.Key, Remove: s.Delete,
		Every: time.Duration(s.Every), Earliest: s.From == "earliest", Latest: s.From == "latest", Acked: s.From == "acked",
	}, nil
}

func relayTable(s spec.RelaySpec) string {
	if s.Topic != "" {
		return spec.WatermillPrefix + s.Topic
	}
	return s.Table
}

// MirrorSpec converts the JSON form of a mirror.
func MirrorSpec(name string, s spec.MirrorSpec) (catalog.MirrorSpec, error) {
	if s.Log == (s.Stream != "") {
		return catalog.MirrorSpec{}, invalidFieldError("stream", "must be given, or log instead")
	}
	if s.From != "" && s.From != "earliest" && s.From != "latest" {
		return catalog.MirrorSpec{}, invalidFieldError("from", "must be earliest or latest")
	}
	return catalog.MirrorSpec{Name: name, Stream: s.Stream, Target: s.Target, Latest: s.From == "latest", Earliest: s.From == "earliest"}, nil
}

// InPolicy rewrites the policy field names in an error as JSON paths in the request body, such as policy.lease.
func InPolicy(err error) error { return renameFields(err, withPolicyPrefix) }

func renameFields(err error, rename func(field string) string) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok {
		return err
	}
	renamed := *e
	renamed.Field = rename(e.Field)
	renamed.Errors = slices.Clone(e.Errors)
	for i := range renamed.Errors {
		renamed.Errors[i].Field = rename(renamed.Errors[i].Field)
	}
	return &renamed
}

func withPolicyPrefix(field string) string {
	if slices.Contains(slices.Collect(maps.Values(policy.FieldOf)), field) {
		return "policy." + field
	}
	return field
}

func nilIfJSONNull(raw []byte) []byte {
	if string(raw) == "null" {
		return nil
	}
	return raw
}

func invalidFieldError(field, format string, args ...any) error {
	var f check.Faults
	f.Invalid(-1, field, format, args...)
	return f.Err()
}
