package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestProcessingTimeout(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	slowRetry := commands.RetryPatch{BaseDelay: new(time.Hour), MaxDelay: new(time.Hour)}
	extend := func(queue string, lease time.Duration, deliveries ...commands.Delivery) (commands.SettleResult, time.Time) {
		result, until, err := b.Extend(ctx, commands.ExtendRequest{SettleRequest: settle(queue, deliveries...), Lease: lease})
		require.NoError(t, err)
		return result, until
	}
	backdate := func(d commands.Delivery) {
		exec(t, b.pool, `set local session_replication_role = replica;
			update leat.events set at = at - interval '2 hours' where position = `+d.Receipt.Delivery.String())
	}
	failures := func(queue string) []string {
		return texts(t, b.pool, `
			select concat_ws(' ', e.kind, e.data ->> 'reason', e.data ->> 'errorClass')
			from leat.events e join leat.channels c on c.id = e.channel_id
			where c.name = '`+queue+`' and e.kind in ('message.lease_expired', 'message.dead_lettered', 'message.released')
			order by e.position`)
	}

	t.Run("bounds claims and extensions", func(t *testing.T) {
		b.declare("bound", spec.Standard, commands.PolicyPatch{ProcessingTimeout: new(time.Hour)})
		b.publishTexts("bound", "", "long", "short")
		long := b.poll(commands.PollRequest{Queue: "bound", Max: 1, Lease: 24 * time.Hour})[0]
		require.WithinDuration(t, long.PublishedAt.Add(time.Hour), long.LeaseUntil, timeout)
		short := b.poll(commands.PollRequest{Queue: "bound", Lease: 10 * time.Minute})[0]
		_, until := extend("bound", 20*time.Minute, short)
		require.WithinDuration(t, short.LeaseUntil.Add(10*time.Minute), until, timeout)
		_, until = extend("bound", 24*time.Hour, short)
		require.Equal(t, short.LeaseUntil.Add(50*time.Minute), until)
		result, until := extend("bound", 24*time.Hour, short, long)
		require.Equal(t, 2, result.Settled)
		require.Equal(t, long.LeaseUntil, until, "the earliest end")
		require.Equal(t, []string{"true"}, texts(t, b.pool, `
			select (l.lease_until < clock_timestamp() + interval '1 hour')::text
			from leat.channels c, leat_core.restart_leases(c.id, array[$1::bigint], '{24 hours}', '0') l
			where c.name = 'bound'`, long.Receipt.Delivery), "after a slow commit")
	})

	t.Run("leaves the lease that follows a slow commit", func(t *testing.T) {
		b.declare("slow", spec.Standard, commands.PolicyPatch{ProcessingTimeout: new(time.Hour)})
		b.publishTexts("slow", "", "late")
		d := b.poll(commands.PollRequest{Queue: "slow", Lease: 10 * time.Minute})[0]
		backdate(d)
		var restarted time.Time
		require.NoError(t, b.pool.QueryRow(ctx, `
			select l.lease_until
			from leat.channels c, leat_core.restart_leases(c.id, array[$1::bigint], '{30 minutes}', '0') l
			where c.name = 'slow'`, d.Receipt.Delivery).Scan(&restarted))
		result, until := extend("slow", time.Hour, d)
		require.Equal(t, 1, result.Settled)
		require.WithinDuration(t, restarted, until, 0)
	})

	t.Run("bounds direct deliveries", func(t *testing.T) {
		c := b.consume(commands.ConsumeRequest{Queue: "bound", Prefetch: 100, Lease: 24 * time.Hour})
		require.Equal(t, time.Hour, c.Lease())
		for range 3 {
			nothing(t, c)
			b.publishTexts("bound", "", "direct")
			d := next(t, c)[0]
			require.WithinDuration(t, d.PublishedAt.Add(time.Hour), d.LeaseUntil, timeout)
		}
	})

	t.Run("ends an attempt that began before it was set", func(t *testing.T) {
		b.declare("late", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour), Retry: slowRetry})
		b.publishTexts("late", "", "hung")
		d := b.receive("late", 1)[0]
		_, err := b.AlterChannel(ctx, "test", "late", commands.PolicyPatch{ProcessingTimeout: new(100 * time.Millisecond)})
		require.NoError(t, err)
		var result commands.SettleResult
		for len(result.Failed) == 0 {
			result, _ = extend("late", time.Hour, d)
		}
		require.Equal(t, domain.LeaseLost, result.Failed[0].Code)
		b.waitStates("late", "delayed:1")
		require.Equal(t, []string{"message.lease_expired ProcessingTimeout"}, failures("late"))
	})

	t.Run("is an error class", func(t *testing.T) {
		for queue, policy := range map[string]commands.PolicyPatch{
			"retries_exhausted": {MaxDeliveries: new(1)}, "non_retryable": {NonRetryable: &[]string{"ProcessingTimeout"}},
		} {
			policy.ProcessingTimeout = new(100 * time.Millisecond)
			b.declare(queue, spec.Standard, policy)
			b.publishTexts(queue, "", "hung")
			b.poll(commands.PollRequest{Queue: queue})
			b.waitStates(queue, "dead:1")
			require.Equal(t, []string{"message.lease_expired ProcessingTimeout", "message.dead_lettered " + queue + " ProcessingTimeout"}, failures(queue))
		}
	})

	t.Run("is not the reason of an earlier end", func(t *testing.T) {
		b.declare("early", spec.Standard, commands.PolicyPatch{ProcessingTimeout: new(time.Hour), Retry: slowRetry})
		b.publishTexts("early", "", "lost")
		b.poll(commands.PollRequest{Queue: "early", Lease: 100 * time.Millisecond})
		b.waitStates("early", "delayed:1")
		require.Equal(t, []string{"message.lease_expired"}, failures("early"))
	})

	t.Run("spares prefetched messages, which do not overtake", func(t *testing.T) {
		b.declare("keyed", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour), ProcessingTimeout: new(time.Hour), Retry: slowRetry})
		b.publishTexts("keyed", "a", "hung", "behind")
		b.publishTexts("keyed", "b", "other")
		c := b.consume(commands.ConsumeRequest{Queue: "keyed", Prefetch: 3})
		var revoked []commands.Revocation
		c.OnRevoke(func(r commands.Revocation) { revoked = append(revoked, r) })
		got := next(t, c)
		require.Equal(t, []string{"hung", "behind", "other"}, payloads(got))
		c.Pause(true)
		backdate(got[0])
		running := func(r domain.Receipt) time.Duration {
			if r == got[0].Receipt {
				return 2 * time.Hour
			}
			return 0
		}
		_, until, err := c.ExtendPrefetched(ctx, receipts(got[1:]), 0, running)
		require.NoError(t, err)
		require.True(t, until.After(got[0].LeaseUntil), "those that wait are extended")
		result, until, err := c.ExtendPrefetched(ctx, receipts(got), 0, running)
		require.NoError(t, err)
		require.Equal(t, 3, result.Settled)
		require.WithinDuration(t, got[0].LeaseUntil, until, 0, "the hung one is not")
		extend("keyed", 100*time.Millisecond, got[0]) // shorten the lease instead of waiting for it to expire
		b.waitStates("keyed", "delayed:1 in_flight:1 ready:1")
		require.Equal(t, []string{"message.released", "message.lease_expired ProcessingTimeout"}, failures("keyed"))
		require.Empty(t, b.poll(commands.PollRequest{Queue: "keyed"}), "the key waits for the retry")
		result, _, err = c.ExtendPrefetched(ctx, receipts(got[:1]), 0, running)
		require.NoError(t, err)
		require.Zero(t, result.Settled)
		nothing(t, c)
		require.Equal(t, []commands.Revocation{{Receipts: []domain.Receipt{got[0].Receipt}, TimedOut: true}}, revoked)
	})
	b.verify()
}

func TestConsumerPausedDuringAnEmptyClaim(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	func() {
		defer b.HoldClaims()()
		nothing(t, c)
		require.Eventually(t, func() bool { return b.InLine() == 1 && b.AtRest() == 0 }, timeout, time.Millisecond)
		c.Pause(true)
		nothing(t, c)
	}()
	require.Eventually(t, func() bool { return b.InLine() == 0 }, timeout, time.Millisecond)
	b.publishTexts("q", "", "later")
	nothing(t, c)
	c.Pause(false)
	require.Equal(t, []string{"later"}, payloads(next(t, c)))
}
