package commands

import (
	"context"
	"time"
)

// Ack settles messages as done, and returns after the commit. It is idempotent. Concurrent acks share transactions.
//
// A request has 1 to 10,000 receipts. Its errors are channel_not_found, batch_empty, batch_too_large and
// receipt_malformed. A receipt that is no longer valid fails alone, without an error: the result lists it in Failed,
// as lease_lost, already_settled (in another way) or receipt_unknown.
func (b Broker) Ack(ctx context.Context, req SettleRequest) (SettleResult, error) {
	return b.deliverer.Ack(ctx, req)
}

// Nack settles messages as failed, and returns after the commit. It is idempotent.
//
// The default action is RetryAction, after req.Delay or else the backoff of the queue's policy. A retry dead-letters a
// message that has no attempts left, or whose ErrorClass the policy lists as NonRetryable. Limits and errors are those
// of [Broker.Ack], and invalid_field for an unknown action or a Delay without a retry.
func (b Broker) Nack(ctx context.Context, req NackRequest) (SettleResult, error) {
	return b.deliverer.Nack(ctx, req)
}

// Release gives messages back, for a consumer that stops. They can be delivered again at once, and the attempt does
// not count. Limits and errors are those of [Broker.Ack].
func (b Broker) Release(ctx context.Context, req SettleRequest) (SettleResult, error) {
	return b.deliverer.Release(ctx, req, 0)
}

// Snooze releases messages, and keeps them from being delivered until the delay is over. The attempt does not count.
// In a FIFO queue, the later messages of their keys wait too. Their TTL still applies. Limits and errors are those of
// [Broker.Ack], and invalid_field for a delay that is not from 0 to 10 years.
func (b Broker) Snooze(ctx context.Context, req SettleRequest, delay time.Duration) (SettleResult, error) {
	return b.deliverer.Release(ctx, req, delay)
}

// Extend makes leases end req.Lease from now, and returns that time, which may be earlier than the old end. Lease is
// from 100 ms to 24 h, and defaults to the queue's. No lease lasts beyond the queue's processing timeout; if that
// shortens some, Extend returns the earliest end. Settled counts the extended receipts. Limits and errors are those
// of [Broker.Ack], and invalid_field for a Lease out of range.
func (b Broker) Extend(ctx context.Context, req ExtendRequest) (result SettleResult, until time.Time, err error) {
	return b.deliverer.Extend(ctx, req)
}

// Hold is [Broker.Extend] for a server whose protocol has no leases, and that knows that its client still has the messages.
// It also restarts leases that have expired, as in an outage of the database, unless a sweep has already ended them or
// they have reached the processing timeout. See [Config.OutageGrace].
func (b Broker) Hold(ctx context.Context, req ExtendRequest) (SettleResult, error) {
	return b.deliverer.Hold(ctx, req)
}
