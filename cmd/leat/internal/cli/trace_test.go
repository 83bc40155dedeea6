package cli

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// G6: trace prints a lineage as a tree. Each event has a line with its time, kind, channel,
// client and reason.
func TestG6Trace(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.Local)
	event := func(kind domain.Kind, data string) api.Event {
		return api.Event{At: at, Kind: string(kind), Actor: "someone", Data: json.RawMessage(data), DueAt: &at}
	}
	family := api.Lineage{MessageID: 7, OriginMessageID: 1, Messages: []api.LineageMessage{
		{MessageID: 1, Channel: "orders", RoutingKey: "a key", Events: []api.Event{
			{At: at, Kind: string(eventstore.MessagePublished)},
			event(eventstore.MessageRouted, `{"cause":"link"}`),
		}},
		{MessageID: 3, ParentMessageID: 1, Depth: 1, Cause: "link", Channel: "jobs", RoutingKey: "k", NextCopies: "x", Events: []api.Event{
			{At: at, Kind: string(eventstore.MessageCopied), Actor: "someone", Data: json.RawMessage(`{"from":2}`)},
			event(eventstore.MessageDelivered, ""),
			event(eventstore.MessageDeadLettered, `{"reason":"rejected","detail":"no\nway","errorClass":"Bad"}`),
			event(eventstore.MessageRouted, `{"cause":"dead_letter"}`),
			event(eventstore.CircuitOpened, `{"reason":"rejected"}`),
			{At: at, Kind: string(eventstore.MessageRecovered), Data: json.RawMessage(`{"admitted":true}`)},
			{At: at, Kind: string(eventstore.MessageRecovered)},
			{At: at, Kind: string(eventstore.MessageRedriven), Data: json.RawMessage(`{"to":"else"}`)},
		}},
		{MessageID: 7, ParentMessageID: 3, Depth: 2, Cause: "redrive", Channel: "else", NextEvents: "y", Events: []api.Event{
			{At: at, Kind: string(eventstore.MessageCopied), Data: json.RawMessage(`{"from":2}`)},
		}},
	}}
	var text bytes.Buffer
	require.NoError(t, printer{out: &text}.show(family, func(t *table) { lineageTable(t, family) }))
	when := cellText(at)
	var lines []string
	for line := range strings.Lines(text.String()) {
		lines = append(lines, strings.Join(strings.Fields(strings.ReplaceAll(line, when, "T")), " "))
	}
	require.Equal(t, []string{
		"MESSAGE TIME EVENT CHANNEL CLIENT REASON",
		"1 T published orders, key a key - -",
		"1 T routed along links orders someone -",
		"3 T copied from 1 jobs, key k someone -",
		"3 T delivered until T jobs someone -",
		`3 T dead-lettered jobs someone rejected: "no\nway" [Bad]`,
		"3 T copied to the dead-letter channel of its queue jobs someone -",
		"3 T opened the circuit of its key jobs someone rejected",
		"3 T recovered, while its circuit is not closed jobs - -",
		"3 T recovered jobs - -",
		"3 T redriven to else jobs - -",
		"7 T redriven from 3 else - -",
		"there are more copies: leat trace 3 --cursor x",
		"there are more events: leat log --message 7 --cursor y",
	}, lines)
	require.Contains(t, text.String(), "\n  3 ")
	require.Contains(t, text.String(), "\n    7 ")
}

// checkTrace checks that each message of a lineage leads to the same output.
func checkTrace(t *testing.T, p *clitest.Process) {
	p.Leat("channel", "declare", "post", "--kind", "exchange", "--type", "fanout")
	p.Leat("channel", "declare", "graves")
	for _, name := range []string{"letters", "copies"} {
		p.Leat("channel", "declare", name, "--dead-letter-to", "graves")
		p.Leat("link", "declare", "post", name)
	}
	published := clitest.Value[api.PublishResult](p, "publish", "post", "x", "--key", "k").Messages[0]
	receipt := clitest.Value[api.PollResult](p, "poll", "letters", "--wait", "30s").Deliveries[0].Receipt
	p.Leat("nack", "letters", receipt, "--action", "deadLetter", "--reason", "torn")
	family := clitest.Value[api.Lineage](p, "trace", published.MessageID.String())
	require.Len(t, family.Messages, 4)
	tree := p.Leat("trace", receipt)
	for _, m := range family.Messages {
		require.Equal(t, tree, p.Leat("trace", m.MessageID.String()))
		require.Equal(t, published.MessageID, m.OriginMessageID)
	}
	require.Contains(t, tree, "rejected: torn")
	require.Regexp(t, `\n    \d+ .* copied from dead letter \d+ +graves, key k`, tree)
	require.Contains(t, p.Leat("trace", receipt, "-n", "1"), "leat trace")
}

func TestParkingIsDescribed(t *testing.T) {
	t.Parallel()
	routed := api.Event{Kind: string(eventstore.MessageRouted), Data: json.RawMessage(`{"cause":"dead_letter"}`)}
	require.Equal(t, "parked by a replication point", describeEvent(api.LineageMessage{State: "streamed"}, routed))
}

func TestAboutRanges(t *testing.T) {
	t.Parallel()
	e := api.Event{Channel: "q", Ranges: [][2]domain.MessageID{{1, 100}, {205, 300}}, Data: json.RawMessage(`{"reason":"circuit_open"}`)}
	require.Equal(t, "q 1-100 205-300 (circuit_open)", eventSummary(e))
	require.Equal(t, "q", eventSummary(api.Event{Channel: "q", Data: json.RawMessage(`{"cause":"link","to":[1,2]}`)}))
}

// G6: trace also shows the end of a message that was deleted with its channel.
func TestG6TraceOfADeletedChannel_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders")
	id := clitest.Value[api.PublishResult](broker, "publish", "orders", "1").Messages[0].MessageID.String()
	require.NotContains(t, broker.Leat("trace", id), "gone")
	broker.Leat("channel", "delete", "orders", "--force")
	require.Contains(t, broker.Leat("trace", id), "gone with its channel")
}

// G6: the trace of a long job reaches its end, and has one line for a run of lease extensions.
func TestG6TraceOfALongJob_Long(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	broker.Leat("channel", "declare", "orders", "--lease", "5m")
	id := clitest.Value[api.PublishResult](broker, "publish", "orders", "1").Messages[0].MessageID.String()
	receipt := broker.Take("orders").Receipt
	_, err := pool.Exec(t.Context(), `select leat.extend('orders', array[$1], '5 min'::interval + n * '1 s'::interval) from generate_series(1, 250) n`, receipt)
	require.NoError(t, err)
	require.Contains(t, broker.Exits(0, "", "pause", "orders").Errs, "still in flight: 1 message")
	broker.Leat("nack", "orders", receipt, "--action", "deadLetter", "--reason", "no such codec")

	require.Regexp(t, `^MESSAGE.*\n.* published[ ,].*\n.* delivered .*\n.* lease extended 250 times, until .*\n.* queue paused .*\n.* dead-lettered .*no such codec\n$`,
		broker.Leat("trace", id))
	family := clitest.Value[api.Lineage](broker, "trace", id)
	require.Len(t, family.Messages[0].Events, 254)
	require.False(t, family.Truncated)
}
