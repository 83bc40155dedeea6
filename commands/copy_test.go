package commands_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// A queue may name a channel for its dead letters. Copies go there, with headers that say
// where, why, when and how often the message failed.
func TestDeadLetterToAQueue(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("dead", spec.Standard, commands.PolicyPatch{})
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, err := b.pool.Exec(ctx, `update leat.channels set dead_letter_to = (select id from leat.channels where name = 'dead') where name = 'q'`)
	require.NoError(t, err)
	b.publish("q", commands.Message{RoutingKey: "k", Payload: []byte("1"), Headers: json.RawMessage(`{"a":1}`), Priority: 3, TTL: 3600e9})
	got := b.receive("q", 1)
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Action: "deadLetter", Reason: "no"})
	require.NoError(t, err)
	require.Equal(t, "dead:1", b.states("q"))
	copies := b.receive("dead", 1)
	c := copies[0]
	require.Equal(t, got[0].MessageID, c.OriginMessageID)
	require.NotEqual(t, c.OriginMessageID, c.MessageID)
	require.Equal(t, "1", string(c.Payload))
	require.Equal(t, "k", c.RoutingKey)
	require.Equal(t, 3, c.Priority)
	require.Equal(t, []string{"q rejected 1 dead [k]"}, deathsOf(t, c))
	require.InDelta(t, 1, headers(t, c.Headers)["a"], 0)
	b.verify()
	b.ack("dead", copies...)
	b.verify()
}

// deathsOf returns the history in the header leat-deaths.
func deathsOf(t *testing.T, d commands.Delivery) []string {
	t.Helper()
	var header struct {
		Deaths []struct {
			Queue, Reason, To string
			Count             int
			Keys              []string
			At                time.Time
		} `json:"leat-deaths"`
	}
	require.NoError(t, json.Unmarshal(d.Headers, &header))
	var deaths []string
	for _, d := range header.Deaths {
		require.WithinDuration(t, time.Now(), d.At, time.Hour)
		deaths = append(deaths, fmt.Sprint(d.Queue, " ", d.Reason, " ", d.Count, " ", d.To, " ", d.Keys))
	}
	return deaths
}

// RabbitMQ applications retry with a dead-letter cycle: a rejected message waits in another queue until it expires, and
// then comes back. This can go on forever, and leaves nothing behind.
func TestRetryByACircle_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("work", spec.Standard, commands.PolicyPatch{DeadLetterKeep: new(false), DeadLetterKey: new("later")})
	b.declare("wait", spec.Standard, commands.PolicyPatch{
		DeadLetterTo: new("work"), DeadLetterKeep: new(false), DeadLetterExpired: new(true), MessageTTL: new(time.Millisecond),
	})
	_, err := b.AlterChannel(ctx, "", "work", commands.PolicyPatch{DeadLetterTo: new("wait")})
	require.NoError(t, err)
	b.publishTexts("work", "k", "1")
	const rounds = 20
	for range rounds {
		got := b.receive("work", 1)
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("work", got...), Action: commands.DeadLetterAction})
		require.NoError(t, err)
	}
	last := b.receive("work", 1)[0]
	require.Equal(t, []string{"wait expired 20 work [later]", "work rejected 20 wait [k]"}, deathsOf(t, last))
	require.Equal(t, "later", last.RoutingKey)
	require.Equal(t, "in_flight:1", b.states("work"))
	require.Empty(t, b.states("wait"))
	b.verify()
	_, err = b.pool.Exec(ctx, `select leat_core.lose_views(); select leat_core.rebuild_views()`)
	require.NoError(t, err)
	require.Equal(t, "in_flight:1", b.states("work"))
	b.verify()
}

// Messages expire in two queues that dead-letter to each other. No consumer is involved, so they stop as dead
// letters instead of cycling again.
func TestDeadLettersInACircle(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	for _, queue := range []string{"a", "b", "alone"} {
		b.declare(queue, spec.Standard, commands.PolicyPatch{
			DeadLetterKeep: new(false), DeadLetterExpired: new(true), MessageTTL: new(time.Millisecond),
		})
	}
	for queue, to := range map[string]string{"a": "b", "b": "a", "alone": "alone"} {
		_, err := b.AlterChannel(ctx, "", queue, commands.PolicyPatch{DeadLetterTo: &to})
		require.NoError(t, err)
	}
	b.publishTexts("a", "k", "1", "2")
	b.publishTexts("alone", "k", "3")
	b.waitStates("b", "dead:2")
	b.waitStates("alone", "dead:1")
	require.Empty(t, b.states("a"))
	require.Equal(t, []string{"true", "true"}, texts(t, b.pool, `select data ->> 'cycle' from leat.events where data ? 'cycle'`))
	b.verify()
}

// If no link of the dead-letter channel matches a dead letter, it stays in its own queue, whatever the policy says.
func TestDeadLetterWithoutARoute(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Direct)
	b.declare("dead", spec.Standard, commands.PolicyPatch{})
	b.link("x", "dead", spec.Match{Pattern: new("k")})
	b.declare("q", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("x"), DeadLetterKeep: new(false)})
	b.publish("q", commands.Message{RoutingKey: "k"}, commands.Message{RoutingKey: "other"}, commands.Message{RoutingKey: "k"})
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", b.receive("q", 3)...), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	require.Equal(t, "ready:2", b.states("dead"))
	require.Equal(t, []string{"other"}, texts(t, b.pool, `select routing_key from leat.dead_letters where queue = 'q'`))
	b.verify()
}

// G5: a message that is published under a key with an open circuit is dead at once. The
// response says so.
func TestG5PublishIntoAnOpenCircuit(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.open_circuit('f', 'k')`)
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: "f", Messages: []commands.Message{
		{RoutingKey: "k"}, {RoutingKey: "other"}, {RoutingKey: "k"},
	}})
	require.NoError(t, err)
	var dead []bool
	for _, m := range res.Messages {
		dead = append(dead, m.DeadLettered)
	}
	require.Equal(t, []bool{true, false, true}, dead)
	require.Equal(t, "dead:2 ready:1", b.states("f"))
	require.Equal(t, []string{"circuit_open"}, texts(t, b.pool, `select distinct reason from leat.dead_letters`))
	b.verify()
}

// A message for an exchange is copied to the queues of its links, and all copies share one
// payload. A message for a queue with links also stays in the queue.
func TestPublishAlongLinks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, sql := range []string{
		`select leat_core.declare_channel('all', 'exchange', 'fanout', '{}', 't')`,
		`select leat_core.declare_channel('some', 'exchange', 'topic', '{}', 't')`,
		`select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 't')`,
		`select leat_core.declare_channel('s', 'queue', 'standard', '{}', 't')`,
		`select leat_core.declare_channel('deep', 'queue', 'standard', '{}', 't')`,
		`select leat.declare_link('all', 'f')`,
		`select leat.declare_link('all', 's', rewrite_key => 'rewritten')`,
		`select leat.declare_link('all', 'some')`,
		`select leat.declare_link('some', 'deep', pattern => 'a.#')`,
		`select leat.declare_link('some', 's', pattern => '#')`, // a second route to the same target
		`select leat.declare_link('s', 'deep', match => 'exact', pattern => 'never')`,
	} {
		_, err := b.pool.Exec(ctx, sql)
		require.NoError(t, err, sql)
	}
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: "all", Actor: "p", Messages: []commands.Message{
		{RoutingKey: "a.b", Payload: []byte("1"), Priority: 4}, {RoutingKey: "b", Payload: []byte("2")}, {RoutingKey: "a", Payload: []byte("3"), DedupID: "x"},
	}})
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"f", "s", "deep"}, res.Messages[0].RoutedTo)
	require.ElementsMatch(t, []string{"f", "s"}, res.Messages[1].RoutedTo)
	b.verify()

	origins := map[string]string{}
	for i, m := range res.Messages {
		origins[m.MessageID.String()] = string(rune('1' + i))
	}
	check := func(queue string, want ...string) {
		t.Helper()
		got := b.receive(queue, len(want))
		require.ElementsMatch(t, want, payloads(got))
		for _, d := range got {
			require.Equal(t, string(d.Payload), origins[d.OriginMessageID.String()])
			require.Equal(t, queue == "s", d.RoutingKey == "rewritten")
		}
		b.ack(queue, got...)
	}
	check("f", "1", "2", "3")
	check("s", "1", "2", "3")
	check("deep", "1", "3")
	b.verify()

	// Repeating a dedupId makes no copies, and returns the original response. A message that matches no link is not
	// copied either.
	first := res.Messages[2].RoutedTo
	res, err = b.Publish(ctx, commands.PublishRequest{Channel: "all", Messages: []commands.Message{{RoutingKey: "a", Payload: []byte("3"), DedupID: "x"}}})
	require.NoError(t, err)
	require.True(t, res.Messages[0].Duplicate)
	require.Len(t, first, 3)
	require.Equal(t, first, res.Messages[0].RoutedTo)
	require.Empty(t, b.states("deep"))
	res, err = b.Publish(ctx, commands.PublishRequest{Channel: "some", Messages: []commands.Message{{RoutingKey: "a"}}})
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"deep", "s"}, res.Messages[0].RoutedTo)

	// While the queue views await a rebuild, copies are stored only in the log, like any other message.
	_, err = b.pool.Exec(ctx, `select leat_core.lose_views()`)
	require.NoError(t, err)
	_, err = b.Publish(ctx, commands.PublishRequest{Channel: "all", Messages: []commands.Message{{RoutingKey: "z", Payload: []byte("4")}}})
	require.NoError(t, err)
	_, err = b.pool.Exec(ctx, `select leat_core.rebuild_views()`)
	require.NoError(t, err)
	b.verify()
	require.Equal(t, []string{"4"}, payloads(b.receive("f", 1)))
	require.Equal(t, []string{"", "4"}, payloads(b.receive("s", 2)))
	b.verify()
}

// Messages that differ only in their payloads are copied along links in bulk, a run at a time.
func TestPublishAlikeAlongLinks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, sql := range []string{
		`select leat_core.declare_channel('all', 'exchange', 'fanout', '{}', 't')`,
		`select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 't')`,
		`select leat_core.declare_channel('s', 'queue', 'standard', '{}', 't')`,
		`select leat.declare_link('all', 'f')`,
		`select leat.declare_link('all', 's')`,
	} {
		_, err := b.pool.Exec(ctx, sql)
		require.NoError(t, err, sql)
	}
	want := numbered(450)
	b.publishTexts("all", "k", want...)
	b.publishTexts("all", "k", "last")
	b.verify()
	require.Equal(t, append(want, "last"), payloads(b.receive("f", 451)))
	got := b.receive("s", 451)
	require.Equal(t, append(want, "last"), payloads(got))
	b.verify()
	b.ack("s", got...)
	_, err := b.pool.Exec(ctx, `select leat_core.lose_views(); select leat_core.rebuild_views()`)
	require.NoError(t, err)
	require.Equal(t, "in_flight:451", b.states("f"))
	b.verify()
}

// A publish reports which of its copies an open circuit dead-lettered, whether or not its messages differ in more than
// their payloads.
func TestG5CopiesIntoAnOpenCircuit(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, sql := range []string{
		`select leat_core.declare_channel('all', 'exchange', 'fanout', '{}', 't')`,
		`select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 't')`,
		`select leat_core.declare_channel('s', 'queue', 'standard', '{}', 't')`,
		`select leat.declare_link('all', 's')`,
		`select leat.declare_link('all', 'f')`,
		`select leat.open_circuit('f', 'shut')`,
	} {
		_, err := b.pool.Exec(ctx, sql)
		require.NoError(t, err, sql)
	}
	for _, keys := range [][]string{{"shut"}, {"shut", "shut"}, {"fine", "shut", "fine"}} {
		req := commands.PublishRequest{Channel: "all"}
		for _, key := range keys {
			req.Messages = append(req.Messages, commands.Message{RoutingKey: key})
		}
		res, err := b.Publish(ctx, req)
		require.NoError(t, err)
		for i, key := range keys {
			m := res.Messages[i]
			require.False(t, m.DeadLettered)
			require.ElementsMatch(t, []string{"f", "s"}, m.RoutedTo)
			if key == "shut" {
				require.Equal(t, []string{"f"}, m.DeadLetteredIn)
			} else {
				require.Empty(t, m.DeadLetteredIn)
			}
		}
	}
	b.verify()
}

// A dedupId that is published again gets the first response, whatever the state of the
// circuits is now.
func TestDuplicateHasTheFirstAnswer(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("all", spec.Fanout)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	b.declare("s", spec.Standard, commands.PolicyPatch{})
	b.link("all", "f", spec.Match{})
	b.link("all", "s", spec.Match{})
	_, err := b.OpenCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "shut"})
	require.NoError(t, err)
	publish := func(channel string) []commands.Published {
		res, err := b.Publish(ctx, commands.PublishRequest{Channel: channel, Messages: []commands.Message{
			{RoutingKey: "shut", DedupID: "1"}, {RoutingKey: "fine", DedupID: "2"},
		}})
		require.NoError(t, err)
		return res.Messages
	}
	first := map[string][]commands.Published{"all": publish("all"), "f": publish("f")}
	require.Equal(t, []string{"f"}, first["all"][0].DeadLetteredIn)
	require.True(t, first["f"][0].DeadLettered)
	b.shut("shut", true)
	b.drain("f", "shut", 2)
	for channel, want := range first {
		for i := range want {
			want[i].Duplicate = true
		}
		require.Equal(t, want, publish(channel))
	}
}

// A link cannot be deleted while an open publish uses it. Otherwise its target could be
// deleted next, and get a copy that no view shows.
func TestDeleteALinkBehindAPublish(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	_, _, err = b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "x", Target: "q"})
	require.NoError(t, err)
	open := begin(t, b.pool, `select leat.publish('x', '1')`)
	_, err = b.pool.Exec(ctx, `select leat.delete_link(l.id) from leat.links l`)
	require.ErrorContains(t, err, "55P03")
	require.NoError(t, open.Commit(ctx))
	_, err = b.pool.Exec(ctx, `select leat.delete_link(l.id) from leat.links l`)
	require.NoError(t, err)
	require.NoError(t, b.DeleteChannel(ctx, "me", "q", true))
	b.verify()
}

// The copies of a batch are stored together in each queue. They need no more rows than the
// batch itself.
func TestCopiesLieTogether(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Fanout)
	for _, queue := range []string{"a", "b", "c"} {
		b.declare(queue, spec.Standard, commands.PolicyPatch{})
		b.link("x", queue, spec.Match{})
	}
	b.publishTexts("x", "", numbered(100)...)
	require.Equal(t, []string{"100", "100", "100"}, texts(t, b.pool, `select cardinality(ids)::text from leat.queue_runs`))
}
