package commands_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/spec"
	"leat/queries"
)

// Erasing from a versioned stream leaves the versions of the key's other messages unchanged, and no version is reused.
// The routing key itself is erased with its last message.
func TestEraseKeepsVersions_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{Versioned: new(true)})
	const key = "Lovelace"
	var ids []domain.MessageID
	publish := func() { ids = append(ids, b.publish("s", message(key, "1"))...) }
	expect := func(head int64, versions ...int64) {
		t.Helper()
		b.verify()
		require.Empty(t, texts(t, b.pool, `select v::text from leat_core.verify_keys() v`))
		var got []int64
		for filter := (queries.KeyFilter{From: 1, Limit: 1}); filter.From > 0; {
			page, err := queries.New(b.pool).Key(ctx, "s", key, filter)
			require.NoError(t, err)
			require.Equal(t, head, page.Version)
			for _, m := range page.Messages {
				got = append(got, m.Version)
			}
			filter.From = page.Next
		}
		require.Equal(t, versions, got)
	}
	for range 5 {
		publish()
	}
	b.erase(commands.EraseRequest{IDs: ids[1:3]})
	expect(5, 1, 4, 5)
	b.erase(commands.EraseRequest{IDs: ids[4:]})
	expect(5, 1, 4)
	exec(t, b.pool, `select leat_core.alter_channel('s', '{"retention_messages": 4}', 'test'), leat_core.trim_streams(100)`)
	expect(5, 4)
	publish()
	exec(t, b.pool, `select leat_core.trim_streams(100)`)
	expect(6, 4, 6)
	b.erase(commands.EraseRequest{IDs: []domain.MessageID{ids[3], ids[5]}})
	expect(6) // the key stays at version 6, because its first message is still in the log
	b.erase(commands.EraseRequest{IDs: ids[:1]})
	expect(7) // erasing a key's last remaining message increments its version
	require.Empty(t, b.traces(key))
}

// An open circuit keeps blocking its key until the key's last message is erased. Dead letters that shared a failure
// reason with an erased one lose that reason.
func TestEraseKeepsCircuit_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	ids := b.publish("q", message("Lovelace", "1"), message("other", "2"))
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", b.receive("q", 2)...), Action: commands.DeadLetterAction, Reason: "Ada"})
	require.NoError(t, err)
	later := b.publish("q", message("Lovelace", "3"))
	exec(t, b.pool, `select leat_core.checkpoint(0)`)
	circuits := func() []string {
		return texts(t, b.pool, `select routing_key from leat.circuits where state = 'open' order by routing_key collate "C"`)
	}

	// Residues select no message, and leave a circuit that still has one.
	residues := []erasure.Residue{{Kind: "key", Channel: "q", Name: "other"}, {Kind: "offset", Channel: "unknown"}}
	require.Zero(t, b.erase(commands.EraseRequest{Residues: residues}).Messages)
	for _, bad := range []commands.EraseRequest{
		{Residues: residues, IDs: ids}, {Residues: []erasure.Residue{{Kind: "key"}}}, {Residues: []erasure.Residue{{Kind: "other", Name: "x"}}},
	} {
		_, err := b.Erase(ctx, bad)
		require.ErrorContains(t, err, "residues")
	}

	b.erase(commands.EraseRequest{IDs: ids[:1]})
	require.Empty(t, b.traces("Ada"))
	require.Equal(t, []string{"Lovelace", "other"}, circuits())
	require.Equal(t, "dead:2", b.states("q"))
	b.verify()
	b.erase(commands.EraseRequest{IDs: later})
	require.Equal(t, []string{"other"}, circuits())
	require.Empty(t, b.traces("Lovelace"))
	b.verify()
	b.publish("q", message("Lovelace", "4"))
	require.Equal(t, []string{"4"}, payloads(b.receive("q", 1)))
}

// With keyConcurrency, delivery events record a routing key, which erasure must remove too. All events from one claim
// record the same key.
func TestEraseKeysOfDeliveries_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	keys := func() []string {
		return texts(t, b.pool, `select coalesce(routing_key, '-') from leat.events where kind = 'message.delivered' order by position`)
	}
	deliver := func(key string) []domain.MessageID {
		ids := b.publish("q", message(key, "1"))
		b.ack("q", b.receive("q", 1)...)
		return ids
	}
	ids := b.publish("q", message("Babbage", "1"), message("Lovelace", "2"))
	exec(t, b.pool, `select leat_core.claim(id, '{1,1}', null, '{a,b}', null, null, 1, false) from leat.channels where name = 'q'`)
	first := deliver("Menabrea")
	deliver("Menabrea")
	earlier := deliver("Somerville")
	require.Equal(t, []string{"Lovelace", "Lovelace", "Menabrea", "Menabrea", "Somerville"}, keys())

	b.erase(commands.EraseRequest{IDs: []domain.MessageID{ids[1], first[0]}})
	require.Equal(t, []string{"-", "-", "-", "Menabrea", "Somerville"}, keys())
	require.Empty(t, b.traces("Lovelace"))

	// Simulate release 1.3.0, which erased a routing key from the message but left it in the delivery event. A new
	// erasure must remove it, even if keyConcurrency has since been turned off.
	exec(t, b.pool, fmt.Sprintf(`select leat_core.erase_contents('{%[1]d}', 'test', null, '[{"events": [%[1]d], "op": "routingKey", "value": ""}]')`, earlier[0]))
	b.alter(commands.PolicyPatch{KeyConcurrency: new(0)})
	b.erase(commands.EraseRequest{RoutingKey: new("Somerville")})
	require.Empty(t, b.traces("Somerville"))
	b.verify()
}

func TestEraseByHeaderInEitherSpelling(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	for _, headers := range []string{`{"c":4711,"ok":true}`, `{"c":"4711","ok":"true"}`, `{"c":4711.0}`, `{"c":47110}`, `{"c":"04711"}`, `{"d":4711}`} {
		b.publish("q", commands.Message{Payload: []byte("1"), Headers: []byte(headers)})
	}
	for headers, want := range map[string]int64{`{"c":4711}`: 3, `{"c":"4711"}`: 3, `{"c":"04711"}`: 1, `{"c":4711,"ok":"true"}`: 2, `{"c":"x"}`: 0} {
		require.Equal(t, want, b.erase(commands.EraseRequest{Headers: []byte(headers), DryRun: true}).Messages, headers)
	}
}

// An erasure reports where data may remain, and does not change a schedule that is in use.
func TestEraseNamesWhatRemains(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{})
	b.stream("elsewhere", commands.PolicyPatch{})
	exec(t, b.pool, `create table public.outbox ("offset" bigserial, uuid varchar(36), payload json, metadata json, transaction_id xid8);
		select leat_core.declare_relay('to-' || c, 'public', 'outbox', c, '', false, '1h', false, 'test') from unnest('{s,elsewhere}'::text[]) c`)
	err := b.DeleteChannel(ctx, "test", "s", true) // the relay continues with the next channel of that name
	require.NoError(t, err)
	b.stream("s", commands.PolicyPatch{})
	for _, stream := range []string{"s", "elsewhere"} {
		_, err := b.DeclareMirror(ctx, "test", commands.MirrorSpec{Name: "of-" + stream, Stream: stream, Target: "nats://127.0.0.1:1/" + stream})
		require.NoError(t, err)
	}
	_, err = b.DeclareSchedule(ctx, "test", commands.ScheduleSpec{Name: "yearly", Cron: "0 3 1 1 *", Channel: "s", RoutingKey: "k", Payload: []byte(`"Ada"`)})
	require.NoError(t, err)
	exec(t, b.pool, `select leat.declare_link('elsewhere', 's', rewrite_key => 'k')`)
	b.publish("s", message("k", "1"))
	var places []string
	for _, place := range b.erase(commands.EraseRequest{RoutingKey: new("k")}).Remains.Places {
		places = append(places, place.Kind+" "+place.Name)
	}
	require.Equal(t, []string{"schedule yearly", "declaration 1", "mirror of-s", "relay to-s", "backup "}, places)
	require.NotEmpty(t, b.traces("Ada"))
	b.verify()
}
