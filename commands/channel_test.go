package commands_test

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// A service declares its queues at each start. This must still work after an operator has
// altered a queue.
func TestDeclareAgain(t *testing.T) {
	t.Parallel()
	b := setup(t)
	again := func(spec commands.ChannelSpec) (commands.Channel, error) {
		spec.Name = "q"
		channel, created, err := b.DeclareChannel(ctx, "", spec)
		require.False(t, created)
		return channel, err
	}
	minute := time.Minute
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, err := b.AlterChannel(ctx, "", "q", commands.PolicyPatch{Lease: &minute})
	require.NoError(t, err)

	channel, err := again(commands.ChannelSpec{})
	require.NoError(t, err)
	require.Equal(t, minute, channel.Policy.Lease)
	_, err = again(commands.ChannelSpec{Policy: commands.PolicyPatch{Lease: &minute}})
	require.NoError(t, err)

	hour := time.Hour
	_, err = again(commands.ChannelSpec{Policy: commands.PolicyPatch{Lease: &hour}})
	require.Equal(t, domain.ChannelConflict, refusal(t, err).Code)
	require.Equal(t, "lease", refusal(t, err).Field)
	_, err = again(commands.ChannelSpec{Mode: spec.FIFO})
	require.Equal(t, "mode", refusal(t, err).Field)
}

func TestExchanges(t *testing.T) {
	t.Parallel()
	b := setup(t)
	e := b.exchange("e", spec.Topic)
	require.Equal(t, spec.Exchange, e.Kind)
	require.Equal(t, spec.Topic, e.Type)
	require.Empty(t, e.Mode)
	require.Equal(t, []string{`{"kind": "exchange", "mode": "topic", "name": "e", "audited": false, "expected_alerts": []}`}, texts(t, b.pool, `
		select (e.data - '{version,id,declared_at,dedup_window,producers,publish_rate}'::text[])::text from leat.events e where e.kind = 'channel.declared'`))

	minute := time.Minute
	for field, spec := range map[string]commands.ChannelSpec{
		"kind":  {Kind: "topic"},
		"type":  {Kind: spec.Exchange, Type: "regex"},
		"mode":  {Kind: spec.Exchange, Type: spec.Topic, Mode: spec.FIFO},
		"lease": {Kind: spec.Exchange, Type: spec.Topic, Policy: commands.PolicyPatch{Lease: &minute}},
	} {
		spec.Name = "x"
		_, _, err := b.DeclareChannel(ctx, "", spec)
		require.Equal(t, domain.InvalidField, refusal(t, err).Code)
		require.Equal(t, field, refusal(t, err).Field)
	}
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "x", Type: spec.Topic})
	require.Equal(t, "type", refusal(t, err).Field, "of a queue")
	for field, spec := range map[string]commands.ChannelSpec{
		"kind": {},
		"type": {Kind: spec.Exchange, Type: spec.Direct},
	} {
		spec.Name = "e"
		_, _, err := b.DeclareChannel(ctx, "", spec)
		require.Equal(t, domain.ChannelConflict, refusal(t, err).Code)
		require.Equal(t, field, refusal(t, err).Field)
	}
	_, err = b.AlterChannel(ctx, "", "e", commands.PolicyPatch{Lease: &minute})
	require.Equal(t, "lease", refusal(t, err).Field)

	_, err = b.Poll(ctx, commands.PollRequest{Queue: "e", Max: 1})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Contains(t, refusal(t, err).Message, "exchange")
	_, err = b.Purge(ctx, commands.PurgeRequest{Queue: "e"})
	require.Contains(t, refusal(t, err).Message, "exchange")
	_, err = b.Ack(ctx, commands.SettleRequest{Queue: "e", Receipts: []string{"1:1"}})
	require.Contains(t, refusal(t, err).Message, "exchange")
	require.NoError(t, b.DeleteChannel(ctx, "", "e", false))
}

func TestFailurePolicy(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("dead", spec.Fanout)
	hour, dead, none := time.Hour, "dead", ""
	circuit := commands.CircuitPatch{Enabled: new(false), CoolDown: &hour, Threshold: new(3)}
	q := b.declare("q", spec.FIFO, commands.PolicyPatch{DeadLetterTo: &dead, DeadLetterRetention: &hour, Circuit: circuit})
	require.Equal(t, "dead", q.Policy.DeadLetterTo)
	require.Equal(t, hour, q.Policy.DeadLetterRetention)
	require.Equal(t, commands.Circuit{CoolDown: hour, Threshold: 3}, q.Policy.Circuit)
	same, created, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "q", Mode: spec.FIFO, Policy: q.Policy.Patch()})
	require.NoError(t, err)
	require.False(t, created)
	require.Equal(t, q, same)
	for field, patch := range map[string]commands.PolicyPatch{
		"deadLetterTo":        {DeadLetterTo: &none},
		"deadLetterRetention": {DeadLetterRetention: new(time.Minute)},
		"circuit.enabled":     {Circuit: commands.CircuitPatch{Enabled: new(true)}},
		"circuit.threshold":   {Circuit: commands.CircuitPatch{Threshold: new(1)}},
		"circuit.coolDown":    {Circuit: commands.CircuitPatch{CoolDown: new(time.Minute)}},
	} {
		_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "q", Mode: spec.FIFO, Policy: patch})
		require.Equal(t, domain.ChannelConflict, refusal(t, err).Code, field)
		require.Equal(t, field, refusal(t, err).Field)
	}
	q, err = b.AlterChannel(ctx, "", "q", commands.PolicyPatch{DeadLetterTo: &none, Circuit: commands.CircuitPatch{Enabled: new(true)}})
	require.NoError(t, err)
	require.Empty(t, q.Policy.DeadLetterTo)
	require.Equal(t, commands.Circuit{Enabled: true, CoolDown: hour, Threshold: 3}, q.Policy.Circuit)

	missing := commands.PolicyPatch{DeadLetterTo: new("nope")}
	_, err = b.AlterChannel(ctx, "", "q", missing)
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Equal(t, "deadLetterTo", refusal(t, err).Field)
	_, _, err = b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "s", Policy: missing})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Equal(t, "deadLetterTo", refusal(t, err).Field)

	// A standard queue has no circuits.
	s := b.declare("s", spec.Standard, commands.PolicyPatch{})
	require.Zero(t, s.Policy.Circuit)
	require.Equal(t, commands.PolicyPatch{}.Circuit, s.Policy.Patch().Circuit)
	_, _, err = b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "t", Policy: commands.PolicyPatch{Circuit: circuit}})
	require.Equal(t, domain.InvalidField, refusal(t, err).Code)
	require.Equal(t, "circuit.enabled", refusal(t, err).Field)
	_, err = b.AlterChannel(ctx, "", "s", commands.PolicyPatch{Circuit: commands.CircuitPatch{Threshold: new(2)}})
	require.Equal(t, domain.InvalidField, refusal(t, err).Code)
	require.Equal(t, "circuit.threshold", refusal(t, err).Field)
	for field, patch := range map[string]commands.PolicyPatch{
		"circuit.threshold":   {Circuit: commands.CircuitPatch{Threshold: new(0)}},
		"circuit.coolDown":    {Circuit: commands.CircuitPatch{CoolDown: new(-time.Second)}},
		"deadLetterRetention": {DeadLetterRetention: new(-time.Second)},
		"deadLetterTo":        {DeadLetterTo: new("no/name")},
	} {
		_, err = b.AlterChannel(ctx, "", "q", patch)
		require.Equal(t, field, refusal(t, err).Field)
	}
}

// AlterChannel stores each field of the policy. A new field fails this test until it has a value
// here, and until leat_core.alter_channel stores it.
func TestAlterEveryField(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("dead", spec.Fanout)
	policies := map[string]commands.Policy{
		spec.FIFO: {
			Lease: time.Hour, ProcessingTimeout: 2 * time.Hour, MaxDeliveries: 9, Retry: commands.Retry{Strategy: "fixed", BaseDelay: time.Minute, MaxDelay: time.Hour, Jitter: 0.7},
			NonRetryable: []string{"bad"}, DeadLetterExpired: true, DedupWindow: time.Hour, DeadLetterTo: "dead", DeadLetterRetention: time.Hour,
			Circuit: commands.Circuit{Enabled: true, CoolDown: time.Hour, Threshold: 7, SkipExpired: true}, Audited: true, Paused: "repair",
			Limit: commands.Limit{Messages: 9, Bytes: 99, Overflow: commands.Reject}, Producers: []string{"shop"}, PublishRate: 0.5, DeliveryRate: 5,
			DeadLetterKey: "died", MessageTTL: time.Hour, DeleteAfter: time.Hour,
		},
		spec.Standard: {
			Lease: time.Minute, MaxDeliveries: 8, Retry: commands.Retry{Strategy: "fixed", BaseDelay: time.Minute, MaxDelay: time.Hour, Jitter: 0.6},
			NonRetryable: []string{}, DedupWindow: time.Minute, PriorityAgeing: time.Hour, DeadLetterRetention: time.Minute,
			Limit: commands.Limit{Overflow: commands.DropOldest}, Producers: []string{}, KeyConcurrency: 3,
			DeadLetterKeep: true, MaxPriority: 3, ExpectedAlerts: []string{"LeatNoConsumers"}, ExpectedWait: time.Hour,
		},
	}
	covered := map[string]bool{}
	for mode, policy := range policies {
		b.declare(mode, mode, commands.PolicyPatch{})
		_, err := b.AlterChannel(ctx, "", mode, policy.Patch())
		require.NoError(t, err)
		stored, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: mode, Mode: mode})
		require.NoError(t, err)
		require.Equal(t, policy, stored.Policy)
		setFields(reflect.ValueOf(policy), "", covered)
	}
	stream := commands.Policy{Versioned: true, DedupWindow: time.Hour, Retention: commands.Retention{Age: time.Hour, Bytes: 7, Messages: 8}}
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "s", Kind: spec.Stream})
	require.NoError(t, err)
	_, err = b.AlterChannel(ctx, "", "s", commands.PolicyPatch{DedupWindow: &stream.DedupWindow, Versioned: &stream.Versioned, Retention: commands.RetentionPatch{
		Age: &stream.Retention.Age, Bytes: &stream.Retention.Bytes, Messages: &stream.Retention.Messages,
	}})
	require.NoError(t, err)
	stored, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "s", Kind: spec.Stream})
	require.NoError(t, err)
	require.True(t, stored.Policy.Versioned)
	require.Equal(t, stream.Retention, stored.Policy.Retention)
	require.Equal(t, stream.DedupWindow, stored.Policy.DedupWindow)
	setFields(reflect.ValueOf(stream), "", covered)
	for name, set := range covered {
		require.True(t, set, "no policy of this test sets %s", name)
	}
}

// A channel keeps its AMQP attributes, even if it is declared again.
func TestDeclaredByAMQP(t *testing.T) {
	t.Parallel()
	b := setup(t)
	amqp := json.RawMessage(`{"durable": true}`)
	for _, spec := range []commands.ChannelSpec{
		{Name: "q", AMQP: amqp}, {Name: "e", Kind: spec.Exchange, Type: spec.Fanout, AMQP: amqp}, {Name: "s", Kind: spec.Stream, AMQP: amqp},
	} {
		first, _, err := b.DeclareChannel(ctx, "", spec)
		require.NoError(t, err)
		require.JSONEq(t, string(amqp), string(first.AMQP))
		_, err = b.AlterChannel(ctx, "", spec.Name, commands.PolicyPatch{Audited: new(true)})
		require.NoError(t, err)
		spec.AMQP = nil
		again, created, err := b.DeclareChannel(ctx, "", spec)
		require.NoError(t, err)
		require.False(t, created)
		require.JSONEq(t, string(amqp), string(again.AMQP))
	}
	require.Nil(t, b.declare("other", spec.Standard, commands.PolicyPatch{}).AMQP)
	require.Equal(t, []string{"6 1"}, texts(t, b.pool, `
		select concat_ws(' ', count(data -> 'amqp' -> 'durable'), count(*) filter (where not data ? 'amqp')) from leat.events where kind in ('channel.declared', 'channel.altered')`))
}

// setFields notes which fields of a policy are not zero.
func setFields(policy reflect.Value, path string, set map[string]bool) {
	for field, value := range policy.Fields() {
		name := path + field.Name
		if value.Kind() == reflect.Struct {
			setFields(value, name+".", set)
		} else {
			set[name] = set[name] || !value.IsZero()
		}
	}
}

// Deleting a channel deletes its links, circuits and topics. If a queue sends its dead
// letters there, force is needed. A channel that is declared again is another channel.
func TestDeleteChannel(t *testing.T) {
	t.Parallel()
	b := setup(t)
	first := b.exchange("e", spec.Topic)
	b.exchange("up", spec.Fanout)
	b.declare("t", spec.Standard, commands.PolicyPatch{})
	b.link("up", "e", spec.Match{})
	for _, q := range []string{"q", "r"} {
		b.declare(q, spec.Standard, commands.PolicyPatch{DeadLetterTo: new("e")})
		b.link("e", "t", topic("a."+q))
	}
	_, err := b.pool.Exec(ctx, `insert into leat.circuits (channel_id, routing_key, state, changed_at) values ($1, 'k', 'open', now())`, first.ID)
	require.NoError(t, err)
	err = b.DeleteChannel(ctx, "", "e", false)
	require.Equal(t, domain.ChannelInUse, refusal(t, err).Code)
	require.Contains(t, refusal(t, err).Message, "q, r")
	require.NoError(t, b.DeleteChannel(ctx, "me", "e", true))
	require.Equal(t, []string{
		"channel.altered q me", "channel.altered r me", "link.deleted up me", "link.deleted e me", "link.deleted e me", "channel.deleted e me",
	}, texts(t, b.pool, `
		select concat_ws(' ', e.kind, c.name, e.actor) from leat.events e join leat.channels c on c.id = e.channel_id
		where e.kind not in ('channel.declared', 'link.declared') order by e.position`))
	require.Equal(t, []string{"0 0 0"}, texts(t, b.pool, `
		select concat_ws(' ', (select count(*) from leat.links), (select count(*) from leat.circuits),
			(select count(*) from leat.channels where (linked or dead_letter_to is not null) and deleted_at is null))`))

	second := b.exchange("e", spec.Topic)
	require.NotEqual(t, first.Epoch, second.Epoch)
	require.NotEqual(t, first.ID, second.ID)
	b.link("e", "t", topic("#"))
	require.NoError(t, b.DeleteChannel(ctx, "", "t", false))
	require.Nil(t, b.routes(letter{"e", "a", ""})[0])
	require.NoError(t, b.DeleteChannel(ctx, "", "e", false))
}

// A channel cannot be deleted while an uncommitted publish may route copies to it.
func TestDeleteTargetWhilePublishing(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("s", spec.Standard, commands.PolicyPatch{})
	b.exchange("e", spec.Fanout)
	b.declare("t", spec.Standard, commands.PolicyPatch{})
	b.link("s", "e", spec.Match{})
	b.link("e", "t", spec.Match{})
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "s", Messages: []commands.Message{{Payload: []byte("1")}}})
	require.NoError(t, err)
	err = b.DeleteChannel(ctx, "", "t", true)
	require.Equal(t, domain.Busy, refusal(t, err).Code)
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, b.DeleteChannel(ctx, "", "t", true))
}
