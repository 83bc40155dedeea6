package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/policy"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// streamMode is the mode of a stream in leat.channels.
const streamMode = "stream"

// Channel is a declared channel.
type Channel struct {
	ID         domain.ChannelID
	Name       string
	Kind       string        // Queue, Stream or Exchange
	Mode       string        // queues only: Standard or FIFO
	Type       string        // exchanges only: Direct, Fanout, Topic or Headers
	Policy     policy.Policy // a stream and an exchange have only some of the settings
	DeclaredAt time.Time
	Epoch      domain.Position // differs if a channel was deleted and declared again
	AMQP       json.RawMessage // how an AMQP client declared the channel; nil: no AMQP client did
}

// ChannelSpec declares a channel. Settings that Policy leaves out have their defaults.
type ChannelSpec struct {
	Name    string
	Kind    string // default Queue
	Mode    string // queues only; default Standard
	Type    string // exchange type
	Policy  policy.Patch
	AMQP    json.RawMessage           // used only when the channel is created
	Durable *eventstore.DurableStream // used only when the stream is created
}

// channelColumns is the SELECT list that channelScanTargets scans. The last column looks up the dead-letter channel's name
// again, because policy.SelectList cannot see a channel that was declared by the same statement.
const channelColumns = `c.id, c.name, c.kind,
    case when c.kind = 'queue' then c.mode else '' end, case when c.kind = 'exchange' then c.mode else '' end,
    ` + policy.SelectList + `,
    c.declared_at, leat_core.epoch_of(c.id, c.epoch), c.amqp, coalesce(leat_core.current_name(c.dead_letter_to), '')`

func channelScanTargets(c *Channel) []any {
	return slices.Concat([]any{&c.ID, &c.Name, &c.Kind, &c.Mode, &c.Type}, policy.Targets(&c.Policy),
		[]any{&c.DeclaredAt, &c.Epoch, &c.AMQP, &c.Policy.DeadLetterTo})
}

// DeclareChannel makes a channel, by default a standard queue, or finds it with the same settings. Settings that
// spec.Policy leaves out have their defaults. If the channel exists with other settings, the error is channel_conflict,
// and its Field names the first one that differs. spec.AMQP and spec.Durable are not compared.
func (d Declarations) DeclareChannel(ctx context.Context, actor string, spec ChannelSpec) (c Channel, created bool, err error) {
	r, err := firstResult(d.Change(ctx, actor, DeclareChannel{Spec: spec}))
	return r.Channel, r.Created, err
}

// DeclareChannel is a Change that declares a channel, like Declarations.DeclareChannel.
type DeclareChannel struct {
	Spec ChannelSpec
	// With MustExist, a channel that would be new is not made, and the error is channel_not_found.
	MustExist bool
}

// encode validates the declaration, and converts it to a request for the database. Whether the channel's kind allows
// each setting is checked later, by leat_core.check_policy.
func (c DeclareChannel) encode(f *check.Faults) changeRequest {
	declared := c.Spec
	declared.Kind = cmp.Or(declared.Kind, spec.Queue)
	if declared.Kind == spec.Queue {
		declared.Mode = cmp.Or(declared.Mode, spec.Standard)
	}
	f.Name("name", declared.Name)
	switch declared.Kind {
	case spec.Queue:
		if declared.Mode != spec.Standard && declared.Mode != spec.FIFO {
			f.Invalid(-1, "mode", "must be %s or %s", spec.Standard, spec.FIFO)
		}
	case spec.Exchange:
		if !slices.Contains([]string{spec.Direct, spec.Fanout, spec.Topic, spec.Headers}, declared.Type) {
			f.Invalid(-1, "type", "must be %s, %s, %s or %s", spec.Direct, spec.Fanout, spec.Topic, spec.Headers)
		}
	case spec.Stream:
	default:
		f.Invalid(-1, "kind", "must be %s, %s or %s; %s is the mode of a queue", spec.Queue, spec.Stream, spec.Exchange, spec.FIFO)
	}
	if declared.Kind != spec.Queue && declared.Mode != "" {
		f.Invalid(-1, "mode", "is for queues only: an exchange has a type, and a stream neither")
	}
	if declared.Kind != spec.Exchange && declared.Type != "" {
		f.Invalid(-1, "type", "is for exchanges only: a queue has a mode")
	}
	return changeRequest{
		"op": "declare_channel", "must_exist": c.MustExist, "name": declared.Name, "kind": declared.Kind, "mode": cmp.Or(declared.Mode, declared.Type, streamMode),
		"policy": encodePolicy(f, declared.Policy), "client": changeRequest{"amqp": rawJSONOrNull(declared.AMQP), "durable_stream": declared.Durable},
	}
}

func encodePolicy(f *check.Faults, patch policy.Patch) json.RawMessage {
	policy.Check(f, patch)
	columns, err := policy.Columns(patch)
	if err != nil && f.Err() == nil {
		f.Invalid(-1, "policy", "%v", err)
	}
	return json.RawMessage(columns)
}

// Precondition lists conditions that a channel must meet. They are checked under the channel's lock, after uncommitted
// publishes have finished. The zero value always passes.
type Precondition struct {
	ID       domain.ChannelID `json:"id,omitempty"`       // the name still belongs to this channel; else channel_not_found
	Empty    bool             `json:"empty,omitempty"`    // requires no messages, ignoring AMQP dead letters; else channel_not_empty
	Unused   bool             `json:"unused,omitempty"`   // requires no consumer, mirror or other actor's lease; else channel_in_use
	Idle     bool             `json:"idle,omitempty"`     // requires that the idle timeout has expired; else channel_in_use
	Unlinked bool             `json:"unlinked,omitempty"` // requires no outgoing link except MatchUnmatched; else channel_in_use
	Unheld   bool             `json:"unheld,omitempty"`   // requires that no replication point holds keys in it; else channel_in_use
}

func (p Precondition) newRequest(f *check.Faults, op, name string) changeRequest {
	r := objectChange{op: op, name: name, notFoundCode: domain.ChannelNotFound}.encode(f)
	r["if"] = p
	return r
}

// AlterChannel is a Change that alters a channel's policy, like Declarations.AlterChannel.
type AlterChannel struct {
	Name  string
	Patch policy.Patch
	If    Precondition
}

func (c AlterChannel) encode(f *check.Faults) changeRequest {
	r := c.If.newRequest(f, "alter_channel", c.Name)
	r["policy"] = encodePolicy(f, c.Patch)
	return r
}

// DeleteChannel is a Change that deletes a channel, like Declarations.DeleteChannel.
type DeleteChannel struct {
	Name  string
	Force bool
	If    Precondition
}

func (c DeleteChannel) encode(f *check.Faults) changeRequest {
	r := c.If.newRequest(f, "delete_channel", c.Name)
	r["force"] = c.Force
	return r
}

// AlterChannel changes settings of a channel's policy. Delayed messages keep their due times, and in-flight messages
// their lease deadlines.
func (d Declarations) AlterChannel(ctx context.Context, actor, name string, patch policy.Patch) (c Channel, err error) {
	r, err := firstResult(d.Change(ctx, actor, AlterChannel{Name: name, Patch: patch}))
	return r.Channel, err
}

// DeleteChannel deletes a channel and its links. The log keeps the channel's history. Unless force is true, it fails
// with channel_not_empty if the channel holds messages, and with channel_in_use if a queue sends its dead letters
// there.
func (d Declarations) DeleteChannel(ctx context.Context, actor, name string, force bool) error {
	_, err := d.Change(ctx, actor, DeleteChannel{Name: name, Force: force})
	return err
}
