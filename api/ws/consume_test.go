package ws_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

func TestConsume(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour)})
	p := &puller{client: (&site{t: t, url: f.url}).dial("/q?prefetch=3&consumer=me")}
	first := p.expect(api.FrameConsuming)
	require.Equal(t, pulled{Type: "consuming", Queue: "q", Mode: "fifo", Prefetch: 3, Lease: "1h0m0s", Consumer: "me"}, first)

	// Payloads that are not JSON, and numbers that no float can represent, do not change.
	all := []string{`{"n":1234567890123456789, "a":"<&>"}`, "\xff\x00", "", "3", "4", "5", "6"}
	f.publish("q", all...)
	got := p.take(3)
	require.Equal(t, all[:3], payloads(got))
	require.Equal(t, 1, got[0].Attempt)
	require.Equal(t, "q", got[0].Channel)

	// All messages of a key must be settled before the next ones of the key come.
	extended := p.settle("extend", `,"lease":"2h"`, got...)
	require.Equal(t, 3, extended.Settled)
	require.WithinRange(t, *extended.LeaseUntil, time.Now().Add(119*time.Minute), time.Now().Add(121*time.Minute))
	require.Equal(t, 1, p.settle("ack", "", got[0]).Settled)
	require.Equal(t, 1, p.settle("nack", `,"action":"discard","reason":"`+strings.Repeat("x", 100_000)+`"`, got[1]).Settled)
	require.Equal(t, 1, p.settle("release", "", got[2]).Settled)
	again := p.expect(api.FrameDeliveries).Deliveries // as many messages as the prefetch window had room for
	require.Equal(t, all[2], string(again[0].Bytes()))
	require.Equal(t, 1, again[0].Attempt)
	result := p.settle("ack", "", append(again, got[0])...)
	require.Equal(t, []int{len(again), 1, 0}, []int{result.Settled, result.AlreadySettled, len(result.Failed)})
	for seen := 2 + len(again); seen < len(all); {
		last := p.expect(api.FrameDeliveries).Deliveries
		require.Equal(t, all[seen:seen+len(last)], payloads(last))
		p.settle("ack", "", last...)
		seen += len(last)
	}
	require.Empty(t, f.states())
}

// Frames of one type that arrive while an earlier one waits for the database share a commit. Of two that repeat a receipt, the
// later one runs later.
func TestPipelinedSettlementsShareCommits(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	const frames = 30
	for _, c := range []struct{ frame, fields, event string }{
		{"nack", `"delay":"1h","reason":"%d"`, "message.retried"},
		{"release", `"delay":"1h%ds"`, "message.released"},
		{"extend", `"lease":"2h%ds"`, "message.extended"},
	} {
		f.publish("q", numbered(frames)...)
		p := f.consume("/q?prefetch=100")
		got := p.take(frames)
		locking, err := f.pool.Begin(t.Context())
		require.NoError(t, err)
		_, err = locking.Exec(t.Context(), `select from leat.queue_runs for update`)
		require.NoError(t, err)
		for i, d := range append(got, got[frames-1]) {
			p.send(fmt.Sprintf(`{"type":%q,"id":%d,"receipts":[%q],`+c.fields+`}`, c.frame, i, d.Receipt, i))
			if i == 0 { // only this frame may meet the lock: a batch that times out on one is split
				f.waitForLock()
			}
		}
		p.send(`{"type":"ack","id":99,"receipts":["malformed"]}`)
		p.expect(api.FrameError) // so the broker has read all frames
		require.NoError(t, locking.Rollback(t.Context()))
		for i := range frames + 1 {
			response := p.expect(api.FrameSettled)
			require.EqualValues(t, i, *response.ID)
			require.Equal(t, i < frames || c.frame == "extend", response.Settled == 1, "%s %d", c.frame, i)
		}
		var commits int
		require.NoError(t, f.pool.QueryRow(t.Context(), `select count(distinct xmin::text) from leat.events where kind::text = $1`, c.event).Scan(&commits))
		require.Less(t, commits, frames/2, c.frame)
		require.NoError(t, p.conn.CloseNow())
		require.Eventually(t, func() bool { return f.closed.CompareAndSwap(1, 0) }, timeout, time.Millisecond)
	}
}

// With prefetch 1, a consumer has at most one message. Pipelined frames get their responses in order.
func TestPrefetchOverWebSocket(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{Heartbeat: 100 * time.Millisecond})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", numbered(10)...)
	p := f.consume("/q?prefetch=1")
	for i := range 10 {
		got := p.take(1)
		if i < 2 {
			p.expect(api.FrameHeartbeat) // the next frame is a heartbeat, so no further message was delivered
		}
		require.Equal(t, 1, strings.Count(f.states(), "in_flight:1"))
		p.settle("ack", "", got...)
	}

	// Many single acks get their responses in order.
	f.publish("q", "held")
	held := p.take(1)
	many := f.consume("/q?prefetch=1000")
	f.publish("q", numbered(299)...)
	got := many.take(299)
	for i, d := range got {
		many.send(fmt.Sprintf(`{"type":"ack","id":%d,"receipts":[%q]}`, i, d.Receipt))
	}
	for i := range got {
		response := many.expect(api.FrameSettled)
		require.Equal(t, []int64{int64(i), 1}, []int64{*response.ID, int64(response.Settled)})
	}
	p.settle("ack", "", held...)
	require.Empty(t, f.states())
}

// G8: an invalid frame ends the connection, but not the broker.
func TestBadConsumerFrames(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", "x")
	for text, code := range map[string]domain.Code{
		`{`:                               domain.InvalidRequest,
		`[]`:                              domain.InvalidRequest,
		`7`:                               domain.InvalidRequest,
		`{}`:                              domain.InvalidField,
		`{"type":7}`:                      domain.InvalidField,
		`{"type":"commit"}`:               domain.InvalidField,
		`{"type":"ack","ids":1}`:          domain.UnknownField,
		`{"type":"ack","receipts":"1:1"}`: domain.InvalidField,
		`{"type":"ack","receipts":[1]}`:   domain.InvalidField,
		`{"type":"ack","id":"x"}`:         domain.InvalidField,
		`{"type":"nack","delay":5}`:       domain.InvalidField,
		`{"type":"ack","receipts":["` + strings.Repeat("1", 1_100_000) + `"]}`: domain.PayloadTooLarge,
	} {
		p := f.consume("/q")
		p.take(1)
		p.send(text)
		p.closed(api.CloseBadRequest, code)
		f.waitStates("ready:1")
	}
}

// The response to a refused settlement has its id, and the connection continues. The broker's
// log has the refusal, too.
func TestRefusedSettlements(t *testing.T) {
	t.Parallel()
	out := &log{}
	f := newFarm(t, dbtest.Borrow(t), ws.Config{Logger: slog.New(slog.NewTextHandler(out, nil))})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.declare("other", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	f.publish("q", "x")
	f.publish("other", "y")
	p, other := f.consume("/q"), f.consume("/other")
	got, foreign := p.take(1), other.take(1)
	for text, code := range map[string]domain.Code{
		`{"type":"ack","id":5,"receipts":[]}`:                            domain.BatchEmpty,
		`{"type":"release","id":5}`:                                      domain.BatchEmpty,
		`{"type":"ack","id":5,"receipts":["x"]}`:                         domain.ReceiptMalformed,
		`{"type":"nack","id":5,"receipts":["1:1"],"action":"eat"}`:       domain.InvalidField,
		`{"type":"nack","id":5,"receipts":["1:1"],"delay":"-5s"}`:        domain.InvalidField,
		`{"type":"extend","id":5,"receipts":["1:1"],"lease":"0s"}`:       domain.InvalidField,
		`{"type":"extend","id":5,"receipts":["1:1"],"lease":"1000000h"}`: domain.InvalidField,
	} {
		p.send(text)
		response := p.expect(api.FrameError)
		require.Equal(t, code, response.Problem.Code, text)
		require.Equal(t, int64(5), *response.ID)
		require.Zero(t, response.Close)
		require.Contains(t, out.String(), fmt.Sprintf(`msg="request refused" request=the-id path=/q code=%s detail=%q`, code, response.Problem.Detail))
	}
	for _, kind := range []string{"ack", "nack", "extend", "release"} {
		result := p.settle(kind, "", foreign...)
		require.Zero(t, result.Settled)
		require.Equal(t, domain.ReceiptUnknown, result.Failed[0].Code)
		require.Contains(t, out.String(), "code=receipt_unknown")
	}
	require.Equal(t, 1, p.settle("ack", "", got...).Settled)
	require.Equal(t, domain.AlreadySettled, p.settle("nack", "", got...).Failed[0].Code)
	require.Equal(t, 1, other.settle("ack", "", foreign...).Settled)
}

// If a queue cannot be consumed, the close code says whether to try again.
func TestConsumeRefusals(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{})
	f.declare("gone", spec.Standard, commands.PolicyPatch{})
	dial := func(path string) *client { return (&site{t: t, url: f.url}).dial(path) }
	dial("/nope").closed(api.CloseNotFound, domain.ChannelNotFound)
	dial("/q?prefetch=0").closed(api.CloseBadRequest, domain.InvalidField)
	dial("/q?prefetch=65536").closed(api.CloseBadRequest, domain.InvalidField)
	dial("/q?lease=1ns").closed(api.CloseBadRequest, domain.InvalidField)

	// Deleting a queue disconnects its consumer, even if the queue is declared again right away.
	p := f.consume("/gone")
	require.NoError(t, f.broker.DeleteChannel(t.Context(), "", "gone", true))
	f.declare("gone", spec.Standard, commands.PolicyPatch{})
	p.closed(api.CloseNotFound, domain.ChannelNotFound)
	f.publish("gone", "x")
	f.consume("/gone").take(1)
}

// An ack after the end of the lease has no effect, and the consumer continues to
// get messages.
func TestLateAckOverWebSocket(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{Retry: commands.RetryPatch{BaseDelay: new(time.Hour), MaxDelay: new(time.Hour)}})
	f.publish("q", "1", "2")
	p := f.consume("/q?prefetch=1&lease=1h")
	first := p.take(1)
	p.shortenLeases("100ms", first...)
	second := p.take(1)
	require.Equal(t, []string{"1", "2"}, payloads(append(first, second...)))
	f.waitStates("delayed:1 in_flight:1")
	require.Equal(t, domain.LeaseLost, p.settle("ack", "", first...).Failed[0].Code)
	f.waitStates("delayed:1 in_flight:1")
}

// A consumer that has let a lease expire gets nothing until it gives a sign of life.
func TestSilentConsumer(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{})
	f.declare("q", spec.Standard, commands.PolicyPatch{MaxDeliveries: new(2), Retry: commands.RetryPatch{BaseDelay: new(time.Millisecond)}})
	p := f.consume("/q?prefetch=1&lease=1h") // the window stays full until the broker, too, sees the lease end
	f.publish("q", "x")
	// The consumer goes silent after it has shortened its lease: it responds to pings only while reading.
	p.send(`{"type":"extend","lease":"100ms","receipts":` + receipts(p.take(1)) + `}`)
	f.waitStates("ready:1")
	require.Never(t, func() bool { return f.states() != "ready:1" }, time.Second, 50*time.Millisecond)
	p.expect(api.FrameSettled)
	require.Equal(t, 2, p.take(1)[0].Attempt)
}

// When a queue's lease duration is reduced, a client that can reconnect is asked to do so. Other connections keep the
// duration that was announced when they connected.
func TestShorterLeaseOfTheQueue(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{Heartbeat: 20 * time.Millisecond})
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	plain, flowing := f.consume("/q"), f.consume("/q")
	flowing.send(`{"type":"flow","paused":true}`)
	_, err := f.broker.AlterChannel(t.Context(), "", "q", commands.PolicyPatch{Lease: new(time.Minute)})
	require.NoError(t, err)
	require.Equal(t, domain.Busy, flowing.expect(api.FrameError).Problem.Code)
	f.publish("q", "x")
	got := plain.take(1)
	require.Greater(t, time.Until(got[0].LeaseUntil), 50*time.Minute)
	require.Greater(t, time.Until(*plain.settle("extend", "", got...).LeaseUntil), 50*time.Minute)
}

// Retries say whether further attempts follow, also if maxDeliveries was lowered after the consumer connected.
func TestMoreAttemptsFollowsThePolicy(t *testing.T) {
	t.Parallel()
	f := newFarm(t, dbtest.Borrow(t), ws.Config{Heartbeat: 20 * time.Millisecond})
	retry := commands.RetryPatch{BaseDelay: new(time.Millisecond)}
	f.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour), MaxDeliveries: new(10), Retry: retry})
	worker := f.consume("/q")
	witness := f.consume("/q") // the shorter lease closes its connection once the broker has read the new policy
	witness.send(`{"type":"flow","paused":true}`)
	_, err := f.broker.AlterChannel(t.Context(), "", "q", commands.PolicyPatch{Lease: new(time.Minute), MaxDeliveries: new(3)})
	require.NoError(t, err)
	witness.expect(api.FrameError)

	f.publish("q", "x")
	for _, want := range []bool{false, true, false} {
		got := worker.take(1)[0]
		require.Equal(t, want, got.MoreAttempts, "attempt %d", got.Attempt)
		worker.settle("nack", "", got)
	}
}
