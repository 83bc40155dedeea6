package commands_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// A SQL caller's publish notifies the brokers in its transaction, unless no broker runs or all of them use fast
// polling. A publish through a broker sends no notification in its transaction.
func TestWakeAtCommit(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.stream("s", commands.PolicyPatch{})
	conn, err := b.pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	_, err = conn.Exec(ctx, `listen leat`)
	require.NoError(t, err)
	notified := func(do func()) bool {
		do()
		_, err := b.pool.Exec(ctx, `select pg_notify('leat', 'end')`)
		require.NoError(t, err)
		found := false
		for {
			n, err := conn.Conn().WaitForNotification(ctx)
			require.NoError(t, err)
			if n.Payload == "end" {
				return found
			}
			found = true
		}
	}
	bySQL := func(sql string, args ...any) func() {
		return func() {
			_, err := b.pool.Exec(ctx, sql, args...)
			require.NoError(t, err)
		}
	}
	byBroker := func(channel string) func() { return func() { b.publishTexts(channel, "", "x") } }
	alive := func(looks ...bool) {
		bySQL(`delete from leat.brokers`)()
		bySQL(`insert into leat.brokers (id, looks, since, until)
			select n::text, u.looks, now(), now() + interval '1 hour' from unnest($1::boolean[]) with ordinality u (looks, n)`, looks)()
	}
	for _, c := range []struct {
		name  string
		looks []bool
		told  bool
	}{
		{"no broker", nil, false},
		{"one that waits to be told", []bool{false}, true},
		{"one that looks", []bool{true}, false},
		{"one of each", []bool{true, false}, true},
	} {
		alive(c.looks...)
		for _, channel := range []string{"q", "s"} {
			require.Equal(t, c.told, notified(bySQL(`select leat.publish($1, 'x')`, channel)), c.name)
			require.False(t, notified(byBroker(channel)), c.name)
		}
	}

	// A settlement from SQL may make messages ready too: the next message of a FIFO key, or
	// the same message again.
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	alive(false)
	for _, sql := range []string{`select leat.ack('f', $1)`, `select leat.nack('f', $1, delay => '0')`, `select leat.release('f', $1)`} {
		b.publishTexts("f", sql, "1", "2")
		require.True(t, notified(bySQL(sql, []string{b.receive("f", 1)[0].Receipt.String()})), sql)
	}

	// The broker wakes the consumers of its transactions itself, whether they share a commit or not. It does not know where
	// links take a correction.
	b.exchange("via", spec.Fanout)
	b.link("via", "q", spec.Match{})
	for _, cancel := range [][]commands.CancelRequest{nil, {{Queue: "f", RoutingKey: "none"}}} {
		tx := forward("a", commands.Delivery{}, commands.Message{}, "via", "s")
		tx.Ack, tx.Cancel = nil, cancel
		require.False(t, notified(func() { require.NoError(t, b.transacting(tx, new(commands.TransactionResult))()) }))
	}
	dead := b.receive("q", 1)[0]
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", dead), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	require.True(t, notified(func() {
		_, err := b.Correct(ctx, commands.CorrectRequest{Queue: "q", ID: dead.MessageID, Payload: []byte("1"), To: "via"})
		require.NoError(t, err)
	}))

	bySQL(`update leat.brokers set until = now() - interval '1 s'`)()
	require.False(t, notified(bySQL(`select leat.publish('q', 'x')`)), "who is silent is gone")
}
