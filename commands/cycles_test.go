package commands_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// beyondTheStack is a limit at which evicting a whole queue in nested calls would exceed PostgreSQL's stack.
const beyondTheStack = 300

// fullQueue declares a queue as an AMQP client would, which evicts for forwarded dead letters too, and fills it.
func (b broker) fullQueue(name string, size int) {
	b.t.Helper()
	policy := evicting(int64(size))
	policy.DeadLetterKeep = new(false)
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: name, Policy: policy, AMQP: []byte(`{"vhost": "/"}`)})
	require.NoError(b.t, err)
	b.publishTexts(name, name, numbered(size)...)
}

// forward gives queues a dead-letter target.
func (b broker) forward(target string, queues ...string) {
	b.t.Helper()
	for _, queue := range queues {
		b.setPolicy(queue, commands.PolicyPatch{DeadLetterTo: &target})
	}
}

// fanOut declares an exchange that leads to all of the targets.
func (b broker) fanOut(name string, targets ...string) {
	b.t.Helper()
	b.exchange(name, spec.Fanout)
	for _, target := range targets {
		b.link(name, target, spec.Match{})
	}
}

// deaths lists the queue of each message that has died, in order. A * marks those whose forward was stopped.
func (b broker) deaths() []string {
	b.t.Helper()
	return texts(b.t, b.pool, `
		select c.name || case when e.data ? 'cycle' then '*' else '' end
		from leat.events e join leat.channels c on c.id = e.channel_id, unnest(e.message_ids)
		where e.kind = 'message.dead_lettered' order by e.position`)
}

// One publish evicts only what it has to, however the dead-letter targets of full queues are connected.
func TestEvictionsEndInCycles(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		connect func(b broker)
		deaths  []string
	}{
		{"an error queue that is its own target", func(b broker) {
			b.fanOut("x", "b")
			b.forward("x", "a", "b")
		}, []string{"a", "b*"}},
		{"two error queues behind two exchanges", func(b broker) {
			b.fanOut("y", "b", "c")
			b.fanOut("x", "y")
			b.forward("x", "a")
			b.publishTexts("a", "a", numbered(beyondTheStack)...) // leaves only forwarded messages in b and c
			b.forward("x", "b", "c")
		}, []string{"a", "b*", "c*"}},
		{"a ring of queues", func(b broker) {
			b.forward("b", "a")
			b.forward("c", "b")
			b.forward("a", "c")
		}, []string{"a", "b", "c*"}},
		{"a ring through exchanges", func(b broker) {
			b.fanOut("x", "b")
			b.fanOut("y", "a")
			b.forward("x", "a")
			b.forward("y", "b")
		}, []string{"a", "b*"}},
		{"a link of the target queue", func(b broker) {
			b.declare("open", spec.Standard, commands.PolicyPatch{})
			b.link("open", "a", spec.Match{})
			b.forward("open", "a")
		}, []string{"a*"}},
		{"a queue that is bound to its own target, beside an error queue", func(b broker) {
			b.fanOut("x", "a", "b")
			b.forward("x", "a", "b")
		}, []string{"a*", "b*"}},
		{"a link back that does not match", func(b broker) {
			b.declare("open", spec.Standard, commands.PolicyPatch{})
			b.exchange("x", spec.Topic)
			b.link("x", "b", topic("a"))
			b.link("x", "open", topic("b"))
			b.forward("x", "a", "b")
		}, []string{"a", "b"}},
		{"a link back that matches only the dead-letter key", func(b broker) {
			b.exchange("x", spec.Topic)
			b.link("x", "a", topic("failed"))
			b.setPolicy("a", commands.PolicyPatch{DeadLetterTo: new("x"), DeadLetterKey: new("failed")})
		}, []string{"a*"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			for _, queue := range []string{"a", "b", "c"} {
				b.fullQueue(queue, beyondTheStack)
			}
			test.connect(b)
			before := len(b.deaths())
			b.publishTexts("a", "a", "one more")
			require.Equal(t, test.deaths, b.deaths()[before:])
			for _, queue := range []string{"a", "b", "c"} {
				require.Contains(t, b.states(queue), fmt.Sprint("ready:", beyondTheStack))
			}
			b.verify()
		})
	}
}

// A chain of full queues ends before PostgreSQL's stack does, and a later eviction in the same transaction starts afresh.
func TestChainOfEvictionsHasALimit_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for i := 52; i >= 0; i-- {
		b.fullQueue(fmt.Sprint("q", i), 1)
		if i < 52 {
			b.forward(fmt.Sprint("q", i+1), fmt.Sprint("q", i))
		}
	}
	exec(t, b.pool, `select leat.publish('q0', '1'), leat.publish('q51', '2')`)
	require.Equal(t, []string{"q49", "q50*", "q51"}, b.deaths()[49:])
	b.verify()
}

// What overflows an error queue stays there, so all of its messages still return to the queue in which they failed.
func TestOverflowKeepsWhereMessagesFailed(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.fullQueue("failed", 3)
	b.ack("failed", b.receive("failed", 3)...)
	b.fanOut("x", "failed")
	b.declare("work", spec.Standard, commands.PolicyPatch{DeadLetterKeep: new(false)})
	b.forward("x", "work", "failed")
	b.publishTexts("work", "k", numbered(4)...)
	b.rejectIn("work", b.receive("work", 4)...)
	require.Equal(t, "dead:1 ready:3", b.states("failed"))
	require.Equal(t, map[string]int64{"work": 3}, b.giveBack(commands.ReturnRequest{}).Returned)

	exec(t, b.pool, `select leat.recover_all('failed')`)
	require.Equal(t, map[string]int64{"work": 1}, b.giveBack(commands.ReturnRequest{}).Returned)
	b.verify()
}

func TestExpiriesEndInCycles(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		connect func(b broker)
		deaths  []string
		open    string // the messages in a queue that forwards nothing
	}{
		{"an error queue that is its own target", func(b broker) {
			b.fanOut("x", "b", "open")
			b.forward("x", "a", "b")
		}, []string{"a", "b*"}, "ready:1"},
		{"a ring through exchanges", func(b broker) {
			b.fanOut("x", "b")
			b.fanOut("y", "a", "open")
			b.forward("x", "a")
			b.forward("y", "b")
		}, []string{"a", "b*"}, "ready:1"},
		{"an exchange that leads only back", func(b broker) {
			b.fanOut("x", "a")
			b.forward("x", "a")
		}, []string{"a*"}, ""},
		{"a delay queue that is bound to every key", func(b broker) {
			b.exchange("x", spec.Topic)
			b.link("x", "b", topic("#"))
			b.link("x", "open", topic("job"))
			b.forward("x", "a")
			b.setPolicy("b", commands.PolicyPatch{DeadLetterTo: new("x"), DeadLetterKey: new("job")})
		}, []string{"a", "b*"}, "ready:1"},
		{"an exchange whose other queue has yet to get the message", func(b broker) {
			b.fanOut("x", "a", "open")
			b.forward("x", "a")
		}, []string{"a*"}, "ready:1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			expiring := commands.PolicyPatch{DeadLetterKeep: new(false), DeadLetterExpired: new(true), MessageTTL: new(time.Hour)}
			b.declare("a", spec.Standard, expiring)
			b.declare("b", spec.Standard, expiring)
			b.declare("open", spec.Standard, commands.PolicyPatch{})
			test.connect(b)
			b.publishTexts("a", "k", "1")
			for range 3 {
				endTTL(t, b.pool)
				exec(t, b.pool, `select leat.sweep(null)`)
			}
			require.Equal(t, test.deaths, b.deaths())
			require.Equal(t, test.open, b.states("open"))
			require.Equal(t, "dead:1", b.states(strings.TrimSuffix(test.deaths[len(test.deaths)-1], "*")))
		})
	}
}

// The copy of an expired message can evict one that the same sweep was about to expire.
func TestSweepEvictsWhatItHasPicked(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.fullQueue("work", 1)
	b.fullQueue("failed", 1)
	b.fanOut("x", "failed")
	for _, queue := range []string{"work", "failed"} {
		b.ack(queue, b.receive(queue, 1)...)
		b.setPolicy(queue, commands.PolicyPatch{DeadLetterTo: new("x"), DeadLetterExpired: new(true)})
		b.publish(queue, commands.Message{TTL: time.Millisecond})
	}
	exec(t, b.pool, `select pg_sleep(0.002); select leat.sweep(null)`)
	require.Equal(t, []string{"work", "failed*"}, b.deaths())
	b.verify()
}

// BenchmarkEviction publishes to a full queue that forwards what it evicts.
func BenchmarkEviction(b *testing.B) {
	for _, target := range []string{"failed", "x"} {
		b.Run("to="+target, func(b *testing.B) {
			x := setup(b)
			x.fullQueue("q", 100)
			x.declare("failed", spec.Standard, commands.PolicyPatch{})
			x.fanOut("x", "failed")
			x.forward(target, "q")
			for b.Loop() {
				x.publishTexts("q", "k", "1")
			}
		})
	}
}
