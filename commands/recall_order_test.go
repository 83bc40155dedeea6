package commands_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// parcels is a broker with the FIFO queue parcels. The first letter of each payload is its routing key.
type parcels struct{ broker }

func setupParcels(t *testing.T) parcels {
	t.Helper()
	p := parcels{setup(t)}
	p.declare("parcels", spec.FIFO, commands.PolicyPatch{})
	return p
}

func (p parcels) send(channel, event string) domain.MessageID {
	p.t.Helper()
	return p.publish(channel, message(event[:1], event))[0]
}

// track publishes each event, and lets the actor ack it.
func (p parcels) track(actor, channel string, events ...string) (ids []domain.MessageID) {
	p.t.Helper()
	for _, event := range events {
		p.send(channel, event)
		d := p.receive("parcels", 1)[0]
		_, err := p.Ack(ctx, commands.SettleRequest{Queue: "parcels", Actor: actor, Receipts: []string{d.Receipt.String()}})
		require.NoError(p.t, err)
		ids = append(ids, d.MessageID)
	}
	return ids
}

// drain acks all messages, and returns their payloads by key, in the order of delivery.
func (p parcels) drain() string {
	p.t.Helper()
	var all []string
	for p.states("parcels") != "" {
		d := p.receive("parcels", 1)
		p.ack("parcels", d...)
		all = append(all, payloads(d)...)
	}
	slices.SortStableFunc(all, func(a, b string) int { return strings.Compare(a[:1], b[:1]) })
	return strings.Join(all, " ")
}

func recallOfParcels(ackedBy, newer string) commands.RepublishRequest {
	return commands.RepublishRequest{Source: "parcels", Target: "parcels", AckedBy: ackedBy, Newer: newer}
}

// A recall ends no key on a stale message, unless the operator chooses that.
func TestRecallKeepsFIFOOrder(t *testing.T) {
	t.Parallel()
	p := setupParcels(t)
	p.exchange("depot", "fanout")
	p.link("depot", "parcels", spec.Match{})
	p.track("v6", "parcels", "a0")
	first := p.track("v7", "parcels", "a1", "b1", "c1")
	p.track("v8", "depot", "a2", "d1")
	p.track("v7", "depot", "a3")
	erased := p.track("v8", "parcels", "a4", "c2")[1]
	p.erase(commands.EraseRequest{IDs: []domain.MessageID{erased}})
	require.NoError(t, p.CancelMessage(ctx, "test", "parcels", p.send("parcels", "c3")))
	p.send("parcels", "b2")
	inFlight := p.receive("parcels", 1)
	p.send("parcels", "b3")

	req := recallOfParcels("v7", "")
	_, err := p.Republish(ctx, req)
	require.Equal(t, "newer", refusal(t, err).Field)
	req.DryRun = true
	dry := p.republish(req)
	require.Equal(t, [2]int64{4, 4}, [2]int64{dry.Messages, dry.NewerMessages})

	done := p.republish(recallOfParcels("v7", commands.NewerInclude))
	require.Equal(t, [2]int64{8, 4}, [2]int64{done.Messages, done.NewerMessages})
	p.ack("parcels", inFlight...)
	require.Equal(t, "a1 a2 a3 a4 b3 b1 b2 b3 c1", p.drain())
	require.Zero(t, p.republish(recallOfParcels("v7", "")).Messages, "what is left out needs no choice")

	// The copy of a1 is now the last one acked, but it is not newer than a3.
	only := commands.RepublishRequest{Source: "parcels", Target: "parcels", IDs: first[:1], SkipRecalled: new(false), Newer: commands.NewerSkip}
	require.EqualValues(t, 3, p.republish(only).NewerMessages)
	require.Equal(t, "a1", p.drain())
	key, err := eventstore.ParsePattern("a")
	require.NoError(t, err)
	req = recallOfParcels("*", "")
	req.Pattern = key
	p.republish(req)
	require.Equal(t, "a0 a1 a2 a3 a4", p.drain())
	p.verify()
}

// A dead letter that blocks its key is newer too, and its correction takes its place. A skipped one is not.
func TestRecallBehindDeadLetters(t *testing.T) {
	t.Parallel()
	p := setupParcels(t)
	p.track("v7", "parcels", "a1", "b1")
	failed := p.send("parcels", "a2")
	p.send("parcels", "b2")
	_, err := p.Nack(ctx, commands.NackRequest{SettleRequest: settle("parcels", p.receive("parcels", 2)...), Action: "deadLetter"})
	require.NoError(t, err)
	p.send("parcels", "a3")
	_, err = p.CloseCircuit(ctx, commands.CircuitRequest{Queue: "parcels", RoutingKey: "b"}, false)
	require.NoError(t, err)
	req := recallOfParcels("v7", "")
	req.DryRun = true
	require.EqualValues(t, 2, p.republish(req).NewerMessages)

	_, err = p.PurgeDeadLetters(ctx, commands.DeadLetters{Queue: "parcels", Filter: &commands.DeadLettersFilter{RoutingKey: new("b")}})
	require.NoError(t, err)
	_, err = p.Correct(ctx, commands.CorrectRequest{Queue: "parcels", ID: failed, Payload: []byte("a2*")})
	require.NoError(t, err)
	_, err = p.CloseCircuit(ctx, commands.CircuitRequest{Queue: "parcels", RoutingKey: "a"}, true)
	require.NoError(t, err)
	require.Equal(t, "a2* a3", p.drain())
	p.republish(recallOfParcels("v7", commands.NewerInclude))
	require.Equal(t, "a1 a2* a3 b1", p.drain())
}

// Publishers go on while a recall runs, and while it is interrupted.
func TestRecallCatchesUp(t *testing.T) {
	t.Parallel()
	p := setupParcels(t)
	p.track("v7", "parcels", "a1", "b1")
	p.track("v8", "parcels", "a2", "b2")
	interrupt := func(req commands.RepublishRequest) commands.ResumeRequest {
		interrupted, stop := context.WithCancel(ctx)
		defer stop()
		req.Rate, req.Progress = 19, func(r eventstore.Republish) { // one message in each page
			if r.Messages > 0 {
				stop()
			}
		}
		r, err := p.Republish(interrupted, req)
		require.ErrorIs(t, err, context.Canceled)
		return commands.ResumeRequest{ID: r.ID}
	}
	resume := interrupt(recallOfParcels("v7", commands.NewerInclude))
	open := begin(t, p.pool, `select leat.publish('parcels', 'b3', 'b')`) // the plan lacks it, but has a later message
	p.send("parcels", "a3")
	publish := sync.OnceFunc(func() { require.NoError(t, open.Commit(ctx)) })
	resume.Progress = func(eventstore.Republish) { publish() }
	done, err := p.ResumeRepublish(ctx, resume)
	require.NoError(t, err)
	require.Equal(t, [2]int64{6, 4}, [2]int64{done.Messages, done.NewerMessages})
	require.Equal(t, "a1 a3 a2 a3 b3 b1 b2 b3", p.drain())

	// This key gets a message before each page, so no round catches up with it.
	p.track("v11", "parcels", "f-", "f-")
	hot, sent := recallOfParcels("v11", commands.NewerInclude), 0
	hot.Rate, hot.Progress = 19, func(r eventstore.Republish) {
		if !r.Finished {
			sent++
			p.send("parcels", fmt.Sprint("f", sent))
		}
	}
	p.republish(hot)
	require.Regexp(t, fmt.Sprintf(" f%d f%d$", sent-1, sent), p.drain())

	// Without a choice, a resume is refused, and a run counts what it has overtaken.
	p.track("v9", "parcels", "c1", "d1")
	resume = interrupt(recallOfParcels("v9", ""))
	p.send("parcels", "d2")
	_, err = p.ResumeRepublish(ctx, resume)
	require.Equal(t, "newer", refusal(t, err).Field)
	require.Equal(t, "c1 d2", p.drain())

	p.track("v10", "parcels", "e1")
	publish = sync.OnceFunc(func() { p.send("parcels", "e2") })
	req := recallOfParcels("v10", "")
	req.Progress = func(eventstore.Republish) { publish() }
	done = p.republish(req)
	require.Equal(t, [2]int64{1, 1}, [2]int64{done.Messages, done.NewerMessages})
	p.verify()
}
