package commands_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// die makes dead letters of the next n messages.
func (b broker) die(queue string, n int) []commands.Delivery {
	b.t.Helper()
	got := b.receive(queue, n)
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle(queue, got...), Action: commands.DeadLetterAction})
	require.NoError(b.t, err)
	return got
}

// The time to live of a queue counts for all messages, whichever way they come.
func TestMessageTTL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{MessageTTL: new(10 * time.Hour)})
	b.declare("f", spec.FIFO, commands.PolicyPatch{MessageTTL: new(10 * time.Hour)})
	b.declare("other", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("q")})
	b.exchange("x", spec.Fanout)
	b.link("x", "q", spec.Match{})
	b.link("x", "f", spec.Match{})
	// hours returns when the messages of a queue expire, in hours from now.
	hours := func(queue string) []string {
		return texts(t, b.pool, `
			select coalesce(round(extract(epoch from expires_at - clock_timestamp()) / 3600)::text, 'never')
			from leat.queue_messages where channel = '`+queue+`' and state <> 'dead' order by message_id`)
	}

	for _, queue := range []string{"q", "f"} {
		b.publish(queue, commands.Message{}, commands.Message{TTL: time.Hour}, commands.Message{TTL: 20 * time.Hour}, commands.Message{Delay: 5 * time.Hour})
		require.Equal(t, []string{"10", "1", "10", "15"}, hours(queue))
		exec(t, b.pool, `select leat.publish('`+queue+`', 'x'::text)`)
		b.publish("x", commands.Message{}, commands.Message{TTL: time.Hour})
		require.Equal(t, []string{"10", "1", "10", "15", "10", "10", "1"}, hours(queue))
		for _, both := range []string{"q", "f"} {
			_, err := b.Purge(ctx, commands.PurgeRequest{Queue: both, Actor: "test"})
			require.NoError(t, err)
		}
	}

	b.makeDead("other", "", "by deadLetterTo")
	res, err := b.Recover(ctx, commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "other", All: true}, To: "q", TTL: 20 * time.Hour})
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Done)
	b.republish(commands.RepublishRequest{Source: "other", Target: "q"})
	require.Equal(t, []string{"10", "10", "10"}, hours("q"))
	b.die("q", 3)
	ids := b.dead()
	require.Empty(t, failures(b.recover(byID(ids[0]))))
	ttl := byID(ids[1])
	ttl.TTL = 20 * time.Hour
	require.Empty(t, failures(b.recover(ttl)))
	b.recover(everything())
	require.Equal(t, []string{"10", "20", "10"}, hours("q"), "a recovery may give another time to live")
	b.verify()

	// A new TTL applies to later messages, which then expire by themselves.
	b.alter(commands.PolicyPatch{MessageTTL: new(100 * time.Millisecond)})
	b.publish("q", commands.Message{})
	b.waitStates("q", "ready:3")
	b.alter(commands.PolicyPatch{MessageTTL: new(time.Duration(0))})
	b.publish("q", commands.Message{})
	require.Equal(t, []string{"10", "20", "10", "never"}, hours("q"))
}

// A queue caps the priorities of its messages at its maxPriority. When they move on to another queue, their original
// priorities apply again.
func TestMaxPriority(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("dead", spec.Standard, commands.PolicyPatch{})
	b.declare("q", spec.Standard, commands.PolicyPatch{MaxPriority: new(3), DeadLetterTo: new("dead")})
	b.exchange("x", spec.Fanout)
	b.link("x", "q", spec.Match{})
	priorities := func(deliveries []commands.Delivery) (list []int) {
		for _, d := range deliveries {
			list = append(list, d.Priority)
		}
		return list
	}
	messages := []commands.Message{{Priority: 2}, {Priority: 3}, {Priority: 7}, {}, {Priority: 5, DedupID: "5"}}
	for _, channel := range []string{"q", "x"} {
		b.publish(channel, messages...)
		b.verify()
		require.Equal(t, []int{3, 3, 3, 2, 0}, priorities(b.die("q", 5)), channel)
		require.Equal(t, []int{7, 5, 3, 2, 0}, priorities(b.receive("dead", 5)), channel)
	}

	b.alter(commands.PolicyPatch{MaxPriority: new(0)})
	for i, m := range messages {
		m.DedupID, m.Payload = "", []byte(strconv.Itoa(i))
		b.publish("q", m)
	}
	last := b.publish("q", commands.Message{})[0]
	altered, err := b.AlterMessage(ctx, "", "q", last, commands.MessagePatch{Priority: new(9)})
	require.NoError(t, err)
	require.Zero(t, altered.Priority)
	b.verify()
	require.Equal(t, []string{"0", "1", "2", "3", "4", ""}, payloads(b.receive("q", 6)))
}

// With maxDeliveries 0, a message may fail any number of times.
func TestUnlimitedDeliveries(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{MaxDeliveries: new(0)})
	b.publish("q", commands.Message{})
	for attempt := 1; attempt <= 50; attempt++ {
		got := b.receive("q", 1)
		require.Equal(t, attempt, got[0].Attempt)
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Delay: new(time.Duration(0))})
		require.NoError(t, err)
	}
	b.alter(commands.PolicyPatch{MaxDeliveries: new(51)})
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", b.receive("q", 1)...), Delay: new(time.Duration(0))})
	require.NoError(t, err)
	require.Equal(t, "dead:1", b.states("q"))
}

// A queue may drop its oldest messages when it is full. They become dead letters only if it has a dead-letter channel.
func TestDropOldest(t *testing.T) {
	t.Parallel()
	b := setup(t)
	policy := limit(2)
	policy.Limit.Overflow = new(commands.DropOldest)
	b.declare("q", spec.Standard, policy)
	ids := b.publish("q", commands.Message{}, commands.Message{Priority: 9})
	b.publishTexts("q", "", "1")
	require.Equal(t, "ready:2", b.states("q"))
	b.publishTexts("q", "", "2", "3")
	require.Equal(t, "ready:2", b.states("q"))
	require.Equal(t, []string{"queue_full", "queue_full"}, texts(t, b.pool, `select data ->> 'reason' from leat.events where kind = 'message.purged' order by position`))
	b.verify()
	require.Equal(t, []string{"2", "3"}, payloads(b.receive("q", 2)))
	require.Len(t, ids, 2)

	b.declare("dead", spec.Standard, commands.PolicyPatch{})
	b.alter(commands.PolicyPatch{DeadLetterTo: new("dead")})
	b.publishTexts("q", "", "4", "5")
	b.publishTexts("q", "", "6")
	require.Equal(t, []string{"4"}, payloads(b.receive("dead", 1)))
	b.verify()

	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "f", Mode: spec.FIFO, Policy: policy})
	require.Equal(t, domain.InvalidField, refusal(t, err).Code)
	require.Equal(t, "limit.overflow", refusal(t, err).Field)
}
