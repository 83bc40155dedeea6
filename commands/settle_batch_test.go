package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Acks, nacks, snoozes, releases and extensions share a round. A stale receipt, an invalid request or a deleted queue fails alone,
// and a consumer's nacks keep their order.
func TestSettlementsShareACommitAndFailAlone(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b := setup(t)
		b.KeepSlowClaims()
		b.declare("q", mode, commands.PolicyPatch{})
		b.declare("gone", mode, commands.PolicyPatch{})
		b.publishTexts("gone", "k", "1")
		gone := b.receive("gone", 1)
		exec(t, b.pool, `update leat.channels set deleted_at = now() where name = 'gone'`) // as another broker would: this one has it cached
		b.publishTexts("q", "k", numbered(8)...)
		got := b.receive("q", 8)
		of := func(actor string, n int) commands.SettleRequest {
			return commands.SettleRequest{Queue: "q", Actor: actor, Receipts: receipts(got[n : n+1])}
		}
		one := func(result commands.SettleResult, err error) error {
			if err == nil && result.Settled != 1 {
				return &domain.Error{Code: result.Failed[0].Code}
			}
			return err
		}
		c := b.consume(commands.ConsumeRequest{Queue: "q", Consumer: "consumer", Prefetch: 1})
		var nackErrs []error
		errs := together(t, b.HoldRounds,
			func() error {
				return one(b.Nack(ctx, commands.NackRequest{SettleRequest: of("retry", 1), Delay: new(time.Hour)}))
			},
			func() error { return one(b.Nack(ctx, commands.NackRequest{SettleRequest: settle("gone", gone...)})) },
			func() error { return one(b.Ack(ctx, of("ack", 0))) },
			func() error { return one(b.Release(ctx, of("stale", 1))) },
			func() error { return one(b.Snooze(ctx, of("snooze", 2), time.Hour)) },
			func() error { return one(b.Release(ctx, of("release", 3))) },
			func() error {
				result, _, err := b.Extend(ctx, commands.ExtendRequest{SettleRequest: of("extend", 4), Lease: time.Hour})
				return one(result, err)
			},
			func() error {
				_, nackErrs = c.NackAll(ctx, []commands.NackRequest{
					{SettleRequest: of("", 7), Action: commands.DiscardAction, Reason: "7"},
					{SettleRequest: of("", 6), Action: "unknown"},
					{SettleRequest: of("", 5), Action: commands.DiscardAction, Reason: "5"},
				})
				return nil
			})
		c.Close()
		require.Equal(t, domain.ChannelNotFound, refusal(t, errs[1]).Code)
		require.Equal(t, domain.AlreadySettled, refusal(t, errs[3]).Code)
		require.Equal(t, []error{nil, errs[1], nil, errs[3], nil, nil, nil, nil}, errs)
		require.Equal(t, domain.InvalidField, refusal(t, nackErrs[1]).Code)
		require.Equal(t, []error{nil, nackErrs[1], nil}, nackErrs)
		const actors = "^(ack|retry|snooze|release|extend|consumer|stale)$"
		require.Equal(t, 1, b.commitsBy(actors))
		require.Equal(t, []string{
			"ack message.acked", "retry message.retried", "snooze message.released", "snooze message.altered", "release message.released",
			"extend message.extended", "consumer message.discarded 7", "consumer message.discarded 5",
		}, texts(t, b.pool, `select concat_ws(' ', actor, kind, data ->> 'detail') from leat.events where actor ~ $1 order by position`, actors))
		exec(t, b.pool, `update leat.channels set deleted_at = null where name = 'gone'`)
		b.verify()
	}
}

// Retries that share a statement have the same events and leave the same queue as the general path, which a queue with a limit takes.
// So do lists of nacks that the shared statement has to refuse.
func TestNackAllEqualsSingleNacks_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	var outcomes [2][]string
	for side, limit := range []int64{0, 1000} {
		queue := fmt.Sprint("q", side)
		b.declare(queue, spec.Standard, commands.PolicyPatch{
			MaxDeliveries: new(3), NonRetryable: new([]string{"Fatal"}), Limit: commands.LimitPatch{Messages: &limit},
			Retry: commands.RetryPatch{BaseDelay: new(time.Hour), MaxDelay: new(10 * time.Hour), Jitter: new(0.0)},
		})
		messages := make([]commands.Message, 12)
		for i := range messages {
			messages[i] = commands.Message{RoutingKey: fmt.Sprint("k", i%3), Payload: []byte("1"), TTL: time.Hour}
		}
		first := b.publish(queue, messages...)[0]
		c := b.consume(commands.ConsumeRequest{Queue: queue, Consumer: "c", Prefetch: 1})
		held := map[int]commands.Delivery{}
		take := func(n int) {
			for _, d := range b.receive(queue, n) {
				held[int(d.MessageID-first)] = d
			}
		}
		nack := func(class string, delay *time.Duration, indexes ...int) commands.NackRequest {
			req := commands.NackRequest{Delay: delay, Reason: fmt.Sprint(indexes), ErrorClass: class, Stack: class}
			for _, i := range indexes {
				req.Receipts = append(req.Receipts, held[i].Receipt.String())
			}
			return req
		}
		nackAll := func(requests ...commands.NackRequest) {
			results, errs := c.NackAll(ctx, requests)
			for i, r := range results {
				require.NoError(t, errs[i])
				outcomes[side] = append(outcomes[side], fmt.Sprint(r.Settled, r.AlreadySettled, len(r.Failed)))
			}
			outcomes[side] = append(outcomes[side], texts(t, b.pool, `
				select row(m.id - $1, coalesce(r.keys[m.n], r.routing_key), r.state, r.deliveries, r.delivery is null, r.owner, r.returned is null,
					r.expires_at is null, r.first_id = r.ids[1])::text
				from leat.queue_runs r, unnest(r.ids) with ordinality m (id, n) where m.id >= $1 order by r.first_id, m.id`, first)...)
			b.verify()
		}
		now := new(time.Duration)
		take(12)
		nackAll(nack("", now, 5, 1), nack("E", nil, 2), nack("E", now, 3))
		take(3)
		nackAll(nack("E", nil, 1, 4, 6), nack("", now, 3, 7)) // two deliveries, and two numbers of attempts
		take(2)
		nackAll(nack("", nil, 3), nack("", nil, 0))       // the last attempt
		nackAll(nack("", nil, 8), nack("", now, 8))       // a repeated receipt
		nackAll(nack("", nil, 9), nack("", nil, 2))       // a stale one
		nackAll(nack("", nil, 10), nack("Fatal", nil, 5)) // no retry for this class
		c.Close()
		outcomes[side] = append(outcomes[side], texts(t, b.pool, `
			select row(kind, actor, delivery is null, due_at - at, data, array(select unnest(message_ids) - $1))::text
			from leat.events where position > $1 and kind in ('message.retried', 'message.dead_lettered') order by position`, first)...)
	}
	require.Equal(t, outcomes[1], outcomes[0])
}
